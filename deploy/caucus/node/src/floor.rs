//! Keeps this release apart from the nodes of a cluster below [`FormatLevel::FLOOR`].
//!
//! The placement leader raises the level of such a cluster with only a quorum, and an earlier release would misread the log from
//! then on. A node whose data is below the floor therefore speaks only its own version of the peer protocol, and a new node does not
//! register with such a cluster. Both wait, and log the remedies.

use std::time::Duration;

use caucus_api::placement::FollowMap;
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_node_client::{PlacementClient, PlacementError};
use caucus_ring::{ClusterMap, FormatLevel};
use caucus_sync::Mutex;
use futures::future::join_all;
use tokio::time::{Instant, sleep_until};

/// The time for which a replica without a map waits for its first one.
const MAP_WAIT: Duration = Duration::from_millis(200);
/// The interval between two warnings.
const WARN_EVERY: Duration = Duration::from_secs(30);

/// Whether a cluster at this level may contain nodes of the previous release.
pub(crate) fn admits_previous_release(level: u32) -> bool {
    level == FormatLevel::FLOOR.number()
}

/// Checks that a new node may join its cluster, because a leader of an earlier release would accept it at any level.
///
/// # Errors
///
/// No replica has a suitable map. For a cluster below the floor, the function logs the remedies and waits until `deadline`.
pub(crate) async fn check_cluster(
    client: &PlacementClient,
    warning: &Warning,
    deadline: Instant,
) -> Result<(), PlacementError> {
    let request = PlacementRequestBody::FollowMap(FollowMap {
        wait_ms: MAP_WAIT.as_millis() as u32,
        ..FollowMap::default()
    });
    let mut newest = map_of(client.call(request.clone(), deadline).await?);
    if !newest.as_ref().is_some_and(is_joinable) {
        // That replica may be empty, or the only one that has missed the upgrade.
        let addrs = client.addrs();
        let limit = deadline
            .saturating_duration_since(Instant::now())
            .min(2 * MAP_WAIT);
        let calls = addrs
            .iter()
            .map(|addr| client.call_replica(addr, request.clone(), limit));
        let maps = join_all(calls)
            .await
            .into_iter()
            .flatten()
            .filter_map(map_of);
        newest = maps.chain(newest).max_by_key(ClusterMap::epoch);
    }
    let last = match newest {
        Some(map) if is_joinable(&map) => return Ok(()),
        Some(map) => {
            warning.log(map.pending().level);
            sleep_until(deadline).await;
            format!("the cluster is at format level {}", map.pending().level)
        }
        None => "the cluster has no map yet".to_owned(),
    };
    Err(PlacementError::Unavailable { last })
}

fn map_of(response: PlacementResponseBody) -> Option<ClusterMap> {
    match response {
        PlacementResponseBody::Map(map) if !map.map.is_empty() => ClusterMap::decode(&map.map).ok(),
        _ => None,
    }
}

/// A new cluster has no groups until it has raised its level.
fn is_joinable(map: &ClusterMap) -> bool {
    map.groups().is_empty() || map.pending().supports(FormatLevel::FLOOR)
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
            "the cluster was last seen at format level {level}, and a rolling upgrade requires level {floor}; this node \
             waits until a majority of the placement group runs this release, which raises the level irreversibly. Either start \
             all nodes with this release, or run release {} on all nodes and finalize with `caucus cluster upgrade` first",
            FormatLevel::FLOOR.release()
        );
    }
}
