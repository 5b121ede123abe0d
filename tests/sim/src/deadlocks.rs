//! A final check: transactions that lock the same keys in opposite orders must all commit on a healed cluster.
//!
//! A deadlock ends at the deadline of a request, so the history checkers see only a permitted failure.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use caucus_api::txn::TxnBuilder;
use caucus_ring::{ClusterMap, GroupId};
use caucus_router::Router;
use futures::future::join_all;
use tokio::time::{Duration, Instant};

use crate::scene::put;
use crate::world::SimWorld;

/// The number of concurrent transactions.
const TXNS: usize = 6;
/// One round without a failure suffices, because a late move or election may fail a transaction too.
const ROUNDS_MAX: u64 = 3;
const TIMEOUT_MS: u64 = 20_000;
/// The number of directories that are searched for keys in two groups.
const DIRECTORIES: usize = 256;

/// Runs the check through the router of a front.
pub(crate) fn check(world: &mut SimWorld, router: Router) {
    let outcome = Arc::new(OnceLock::new());
    let result = outcome.clone();
    world.hosts[world.fronts().start].spawn(async move {
        let mut last = Ok(());
        for _ in 0..ROUNDS_MAX {
            last = round(&router).await;
            if last.is_ok() {
                break;
            }
        }
        result.get_or_init(|| last);
    });
    world.wait((ROUNDS_MAX + 1) * TIMEOUT_MS, |_| outcome.get().is_some());
    match outcome.get() {
        Some(Ok(())) => {}
        Some(Err(why)) => world.fail(format!("crossed transactions did not commit: {why}")),
        None => world.fail("crossed transactions did not end"),
    }
}

/// Each transaction writes one shared key in each of two groups. Half of them have their home in either group, and so
/// lock the other group's key first.
async fn round(router: &Router) -> Result<(), String> {
    let map = router.map().ok_or("the router has no map")?;
    let Some([first, second]) = two_groups(&map) else {
        // All keys are in one group, whose transactions take no locks.
        return Ok(());
    };
    let deadline = Instant::now() + Duration::from_millis(TIMEOUT_MS);
    let txns = [&first, &second].into_iter().cycle().take(TXNS).map(|own| {
        let keys = [&own.home, &first.shared, &second.shared];
        let txn = keys
            .into_iter()
            .fold(TxnBuilder::new(), |txn, key| txn.put(key, put(1)));
        router.txn(txn.build(), None, deadline)
    });
    let failed = join_all(txns).await.into_iter().find_map(Result::err);
    failed.map_or(Ok(()), |error| Err(error.to_string()))
}

/// Two keys of one group. All home keys sort before all shared keys.
struct GroupKeys {
    home: Bytes,
    shared: Bytes,
}

fn two_groups(map: &ClusterMap) -> Option<[GroupKeys; 2]> {
    let key_in = |group: GroupId, prefix: &str| {
        let mut keys = (0..DIRECTORIES).map(|number| Bytes::from(format!("{prefix}/{number}/key")));
        keys.find(|key| map.locate(key).1 == group)
    };
    let mut groups = map.groups().iter().filter_map(|group| {
        Some(GroupKeys {
            home: key_in(group.id, "/crossed-home")?,
            shared: key_in(group.id, "/crossed-shared")?,
        })
    });
    Some([groups.next()?, groups.next()?])
}
