//! Quarantine of replicas that have lost part of their log.
//!
//! The synced marks detect most losses when a replica starts (`log::mark`), but they lag by a second. A loss within
//! that second is detected on contact with the leader, because a heartbeat names the last entry that the replica
//! acknowledged to that leader. A replica that lacks the entry stops. It is not backfilled: it may have forgotten
//! promises, and a quorum that includes it could lack acknowledged writes. Its mark is raised to the missing entry, so
//! that it stays stopped after a restart.
//!
//! A replica whose state differs from that of a quorum is quarantined in the same way, with the mark [`DIVERGED`].

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use crate::wire::LogId;

/// The mark of a replica with a diverged state. No log reaches it, so earlier releases do not start the replica either.
pub(crate) const DIVERGED: LogId = LogId {
    term: u64::MAX,
    index: u64::MAX,
};

/// The quarantined replicas of a node.
#[derive(Debug, Default)]
pub(crate) struct Quarantine(Mutex<BTreeMap<(u32, u64), Option<LogId>>>);

impl Quarantine {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u32, u64), Option<LogId>>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Quarantines a replica. `missing` is the lost entry, if known. Returns false if the replica was already
    /// quarantined.
    pub(crate) fn note(&self, group: u32, replica: u64, missing: Option<LogId>) -> bool {
        let before = self.lock().insert((group, replica), missing);
        before.is_none()
    }

    /// Returns the lost entry for which a replica was quarantined, if any.
    pub(crate) fn missing(&self, group: u32, replica: u64) -> Option<LogId> {
        self.lock().get(&(group, replica)).copied().flatten()
    }

    pub(crate) fn contains(&self, group: u32, replica: u64) -> bool {
        self.lock().contains_key(&(group, replica))
    }

    pub(crate) fn forget(&self, group: u32, replica: u64) {
        self.lock().remove(&(group, replica));
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }
}
