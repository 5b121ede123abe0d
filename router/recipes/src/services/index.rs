//! Removes the index of checked instances, which releases up to 0.5.0 have stored in their data directories and backups.
//!
//! Nothing reads the index: the owner of a group's checks finds its instances in the registry.

use std::time::Duration;

use caucus_access::Accessor;
use caucus_api::txn::TxnBuilder;
use caucus_metrics::BackgroundTask;
use caucus_ring::NodeId;
use caucus_router::Error;
use tokio::time::{Instant, sleep};

use crate::directory;
use crate::mirror::scan_prefix;
use crate::periodic::repair_periodically;

/// The `kind` segment of the index's directory.
const KIND: &str = "checks";
/// The name of the index.
const NAME: &str = "all";
const REMOVAL_INTERVAL: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The number of entries that one transaction removes.
const REMOVAL_BATCH: usize = 100;

/// Removes the index at once, after each promotion or restore, and at intervals, if `node` is a router.
pub(super) async fn remove_periodically(system: &Accessor, node: NodeId) {
    let is_router = || {
        let map = system.map();
        map.is_some_and(|map| map.node(node).is_some_and(|node| node.roles.router))
    };
    poll_until(is_router).await;
    let remove = || remove_all(system);
    let is_copying = || system.check_primary().is_err() || system.unfinished_restore_count() > 0;
    loop {
        tokio::select! {
            biased;
            () = repair_periodically(system, BackgroundTask::HealthCheck, REMOVAL_INTERVAL, &remove) => {}
            () = async {
                poll_until(is_copying).await;
                poll_until(|| !is_copying()).await;
            } => {}
        }
    }
}

async fn poll_until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(POLL_INTERVAL).await;
    }
}

async fn remove_all(system: &Accessor) -> Result<(), Error> {
    let deadline = || Instant::now() + system.options().timeout;
    let (prefix, mut keys) = (directory(KIND, NAME), Vec::new());
    scan_prefix(system, &prefix, deadline(), |item| keys.push(item.key)).await?;
    for keys in keys.chunks(REMOVAL_BATCH) {
        // A restore would take the removal for the write of another client, and fail.
        if system.unfinished_restore_count() > 0 {
            break;
        }
        let steps = keys.iter().fold(TxnBuilder::new(), TxnBuilder::remove);
        system.execute(steps, None, deadline()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use caucus_api::registry::is_index_key;

    use super::*;
    use crate::key_in;
    use crate::services::instance_key;

    #[test]
    fn lease_authorization_recognizes_index_keys() {
        assert!(is_index_key(&key_in(KIND, NAME, &["web\0", "1"])));
        assert!(!is_index_key(&instance_key("web", "1")));
    }
}
