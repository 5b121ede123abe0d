//! Keeps this release apart from the nodes of a cluster below [`FormatLevel::FLOOR`].
//!
//! The placement leader raises the level of such a cluster with only a quorum, and an earlier release would misread the log from
//! then on. A node whose data is below the floor therefore speaks only its own version of the peer protocol, and a new node does not
//! register with such a cluster. Both wait, and log the remedies.

use std::time::Duration;

use caucus_ring::{ClusterMap, FormatLevel};
use caucus_sync::Mutex;
use tokio::time::Instant;

/// The interval between two warnings.
const WARN_EVERY: Duration = Duration::from_secs(30);

/// Whether a cluster at this level may contain nodes of the previous release.
pub(crate) fn admits_previous_release(level: u32) -> bool {
    level == FormatLevel::FLOOR.number()
}

/// Returns the level of an encoded map, if a new node must not join its cluster. A new cluster has no groups until it has raised
/// its level.
pub(crate) fn level_to_avoid(map: &[u8]) -> Option<u32> {
    let map = ClusterMap::decode(map).ok()?;
    let is_old = !map.groups().is_empty() && !map.pending().supports(FormatLevel::FLOOR);
    is_old.then(|| map.pending().level)
}

/// Explains why a node cannot register.
#[derive(Default)]
pub(crate) struct Warning {
    logged: Mutex<Option<Instant>>,
}

impl Warning {
    /// Logs the remedies if `level` is below the floor, unless they were logged recently.
    pub(crate) fn log(&self, level: u32) {
        let floor = FormatLevel::FLOOR.number();
        let mut logged = self.logged.lock().expect("the mutex is not poisoned");
        if level >= floor || logged.is_some_and(|at| at.elapsed() < WARN_EVERY) {
            return;
        }
        *logged = Some(Instant::now());
        tracing::warn!(
            "the cluster is at format level {level}, and a rolling upgrade requires level {floor}; this node waits until a \
             majority of the placement group runs this release, which raises the level irreversibly. Either stop all nodes and \
             start them with this release, or upgrade all nodes to release {} and run `caucus cluster upgrade` first",
            FormatLevel::FLOOR.release()
        );
    }
}
