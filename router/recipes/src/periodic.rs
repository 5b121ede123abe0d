//! The schedule of the repairs that cover the whole cluster. Concurrent runs of a repair must be safe.

use std::fmt::Display;
use std::time::Duration;

use caucus_access::Accessor;
use caucus_metrics::BackgroundTask;
use caucus_ring::NodeId;
use caucus_sync::Backoff;
use tokio::time::sleep;

const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Runs `repair` at once, and then at intervals unless the placement leader does. A failed run is retried sooner.
pub(crate) async fn repair_periodically<E: Display, F: Future<Output = Result<(), E>>>(
    system: &Accessor,
    task: BackgroundTask,
    interval: Duration,
    repair: impl Fn() -> F,
) {
    loop {
        // A follower copies the repairs of its source.
        let is_repaired = system.check_primary().is_ok()
            && repair().await.map_err(|error| task.retries(error)).is_ok();
        sleep(if is_repaired {
            interval
        } else {
            Backoff::jitter(RETRY_DELAY)
        })
        .await;
        while is_repaired && is_left_to_leader(system) {
            sleep(interval).await;
        }
    }
}

/// Whether another node leads the placement group and runs the repairs.
fn is_left_to_leader(system: &Accessor) -> bool {
    let leader = NodeId(system.placement_facts().leader as u32);
    let Some(map) = system.map() else {
        return false;
    };
    system.local_node() != Some(leader) && map.node(leader).is_some_and(|node| node.roles.router)
}
