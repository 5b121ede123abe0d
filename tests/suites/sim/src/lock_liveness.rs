//! The final checks for deadlock and starvation in the lock queues of a healed cluster.
//!
//! Both faults end at the deadline of a request, so the history checkers see only a permitted failure.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_ring::{ClusterMap, GroupId};
use caucus_router::{LeaseError, Router};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Duration, Instant, sleep};

use crate::scene::put;
use crate::world::SimWorld;

/// The number of crossed transactions.
const TXNS: usize = 6;
/// The number of transactions that start to read a key before it is written.
const READS_BEFORE: u32 = 12;
/// The write has starved if this many transactions start before it is applied.
const READS_MAX: u32 = 300;
/// The number of fenced transactions that wait while their lease is revoked. A revocation lasts as long as a few of them.
const FENCED_TXNS: usize = 24;
/// One round without a failure suffices, because a late move or election may fail a transaction too.
const ROUNDS_MAX: u64 = 3;
const TIMEOUT_MS: u64 = 20_000;
/// The number of directories that are searched for keys in two groups.
const DIRECTORIES: usize = 256;

/// Runs the checks through the router of a front.
pub(crate) fn check(world: &mut SimWorld, router: Router) {
    let outcome = Arc::new(OnceLock::new());
    let result = outcome.clone();
    // One round of replication lasts about two of these intervals.
    let interval = Duration::from_millis(2 * world.plan.step + world.plan.sync_max / 4);
    // The readers must not exceed the capacity of the groups, or the write would wait for the sequencer instead of a lock.
    let interval = interval * world.plan.tuning.slowdown();
    world.hosts[world.fronts().start].spawn(async move {
        let mut last = Ok(());
        for _ in 0..ROUNDS_MAX {
            last = round(&router, interval).await;
            if last.is_ok() {
                break;
            }
        }
        result.get_or_init(|| last);
    });
    world.wait((2 * ROUNDS_MAX + 1) * TIMEOUT_MS, |_| {
        outcome.get().is_some()
    });
    match outcome.get() {
        Some(Ok(())) => {}
        Some(Err(why)) => world.fail(why),
        None => world.fail("the transactions of the liveness checks did not end"),
    }
}

async fn round(router: &Router, interval: Duration) -> Result<(), String> {
    let map = router.map().ok_or("the router has no map")?;
    let Some(groups) = two_groups(&map) else {
        // All keys are in one group, whose transactions take no locks.
        return Ok(());
    };
    let deadline = Instant::now() + Duration::from_millis(TIMEOUT_MS);
    cross(router, &groups, deadline).await?;
    write_among_readers(router, &groups, interval, deadline).await?;
    let revoked = revoke_among_writers(router, &groups).await;
    match revoked.map_err(|error| format!("a revocation among transactions failed: {error}"))? {
        FENCED_TXNS => {
            Err("all waiting transactions passed the fence of a revoked lease".to_owned())
        }
        _ => Ok(()),
    }
}

/// Revokes a lease while transactions that it fences wait for one key. Returns how many of them pass the fence.
async fn revoke_among_writers(
    router: &Router,
    [first, second]: &[GroupKeys; 2],
) -> Result<usize, LeaseError> {
    let deadline = Instant::now() + Duration::from_millis(TIMEOUT_MS);
    let lease = router.grant_to(None, None, 3600, None, deadline).await?.id;
    let leased = || Put { lease, ..put(1) };
    let fence = Bytes::from([&second.shared[..], b"-fence"].concat());
    let attach = TxnBuilder::new()
        .put(&first.home, leased())
        .put(&fence, leased());
    router.txn(attach.build(), None, deadline).await?;
    let own = Bytes::from([&first.home[..], b"-data"].concat());
    let fenced = TxnBuilder::new().if_there(&fence).put(&own, put(1));
    let fenced = fenced.put(&second.shared, put(1)).build();
    let mut txns = FuturesUnordered::new();
    for _ in 0..FENCED_TXNS {
        txns.push(router.txn(fenced.clone(), None, deadline));
    }
    let earliest = txns.next().await;
    let (later, revoked) =
        futures::future::join(txns.collect::<Vec<_>>(), router.revoke(lease, deadline)).await;
    revoked?;
    let committed = earliest.into_iter().chain(later).flatten();
    Ok(committed.filter(|it| it.done.path == [true]).count())
}

/// Writes a key while transactions take shared locks on it. They start at a fixed interval, because the requests of closed
/// loops would gather in one batch and leave gaps between their locks.
async fn write_among_readers(
    router: &Router,
    [first, second]: &[GroupKeys; 2],
    interval: Duration,
    deadline: Instant,
) -> Result<(), String> {
    let readers = async {
        for number in 0..READS_MAX {
            // Transactions that write the same key would run one at a time.
            let own = Bytes::from([&first.home, number.to_string().as_bytes()].concat());
            let txn = TxnBuilder::new().if_there(&second.shared).put(&own, put(1));
            let (router, txn) = (router.clone(), txn.build());
            tokio::spawn(async move { router.txn(txn, None, deadline).await });
            sleep(interval).await;
        }
    };
    let writer = async {
        sleep(interval * READS_BEFORE).await;
        let txn = TxnBuilder::new().put(&second.shared, put(2));
        router.txn(txn.build(), None, deadline).await.map(drop)
    };
    tokio::select! {
        biased;
        written = writer => written.map_err(|error| format!("a write to a key with shared locks failed: {error}")),
        () = readers => Err(format!("a write starved while {READS_MAX} transactions read its key")),
    }
}

/// Each transaction writes one shared key in each of two groups. Half of them have their home in either group, and so
/// lock the other group's key first.
async fn cross(
    router: &Router,
    [first, second]: &[GroupKeys; 2],
    deadline: Instant,
) -> Result<(), String> {
    let txns = [first, second].into_iter().cycle().take(TXNS).map(|own| {
        let keys = [&own.home, &first.shared, &second.shared];
        let txn = keys
            .into_iter()
            .fold(TxnBuilder::new(), |txn, key| txn.put(key, put(1)));
        router.txn(txn.build(), None, deadline)
    });
    let failed = join_all(txns).await.into_iter().find_map(Result::err);
    failed.map_or(Ok(()), |error| {
        Err(format!("crossed transactions did not commit: {error}"))
    })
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
