//! Leases that their client abandons just before the fault. Their keys must disappear within the documented bound.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_history::expiry::{AbandonedLease, ExpiryBound};
use caucus_ring::{ClusterMap, Revision};
use caucus_router::Router;
use futures::future::{join_all, try_join_all};
use tokio::time::sleep;

use super::START_LIMIT;
use crate::scene::{deadline, put};
use crate::wire::SimNetwork;
use crate::world::SimWorld;

/// The TTL outlasts the detection of a stall.
const TTL_S: u64 = 5;
/// The TTL on a clock that runs 5 % slow.
const SLOW_TTL_MS: u64 = TTL_S * 1_053;
/// The lease IDs of the other clients of the phase are below this one.
const FIRST_LEASE: u64 = 1 << 41;
/// The number of lease IDs that are searched for one in each group.
const CANDIDATES: u64 = 256;
const PAUSE: Duration = Duration::from_millis(250);

/// Grants a lease in each group, and attaches keys to it.
pub(super) fn grant(world: &mut SimWorld, map: &ClusterMap) -> Option<Vec<AbandonedLease>> {
    let router = world.hosts[world.fronts().start].alive()?.router;
    let ids = (FIRST_LEASE..FIRST_LEASE + CANDIDATES)
        .map(|id| (map.owner(map.ring().lease_vnode(id)), id));
    let ids = BTreeMap::from_iter(ids).into_values();
    let grants = join_all(ids.map(|id| attach(router.clone(), world.wire.clone(), id)));
    let leases = run(world, START_LIMIT, grants);
    if leases.is_none() {
        world.fail("the leases of the liveness phase were not granted");
    }
    leases
}

/// Reads the keys of the leases until they are gone.
pub(super) fn check(
    world: &mut SimWorld,
    leases: &[AbandonedLease],
    bound: ExpiryBound,
) -> Result<(), String> {
    let front = world.hosts[world.fronts().start].alive();
    let router = front.ok_or("the router has stopped")?.router;
    let reads = leases
        .iter()
        .map(|lease| await_end(router.clone(), world.wire.clone(), *lease, bound));
    let reads = try_join_all(reads);
    let ended = run(world, bound.lifetime_ms_max(SLOW_TTL_MS), reads);
    ended
        .ok_or("the keys of an abandoned lease could not be read")?
        .map(drop)
}

/// Runs a task on the first front, for at most `limit` ms.
fn run<T: Clone + Send + Sync + 'static>(
    world: &mut SimWorld,
    limit: u64,
    task: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let outcome = Arc::new(OnceLock::<T>::new());
    let result = outcome.clone();
    world.hosts[world.fronts().start].spawn(async move {
        let value = task.await;
        result.get_or_init(|| value);
    });
    world.wait(limit, |_| outcome.get().is_some());
    outcome.get().cloned()
}

/// The two directories usually belong to different groups.
fn keys(id: u64) -> [Bytes; 2] {
    [0, 1].map(|number| Bytes::from(format!("/abandoned/{id}-{number}/key")))
}

async fn attach(router: Router, wire: SimNetwork, id: u64) -> AbandonedLease {
    loop {
        // The transaction shows whether this grant or an earlier one has succeeded.
        _ = router
            .grant_to(None, Some(id), TTL_S, None, deadline())
            .await;
        let ([one, other], leased) = (
            keys(id),
            Put {
                lease: id,
                ..put(1)
            },
        );
        let txn = TxnBuilder::new()
            .put(&one, leased.clone())
            .put(&other, leased);
        let attached = router.txn(txn.build(), None, deadline()).await;
        if attached.is_ok_and(|it| it.done.problem.is_none()) {
            return AbandonedLease {
                id,
                ttl_ms: SLOW_TTL_MS,
                renewed_at_ms: wire.now(),
            };
        }
        sleep(PAUSE).await;
    }
}

async fn await_end(
    router: Router,
    wire: SimNetwork,
    lease: AbandonedLease,
    bound: ExpiryBound,
) -> Result<(), String> {
    for key in keys(lease.id) {
        loop {
            let sent_at = wire.now();
            match router.get(key.clone(), true, Revision(0), deadline()).await {
                Ok(read) if read.record.is_none() => break,
                Ok(_) => bound.check_key_seen(&lease, sent_at)?,
                // The caller limits the time.
                Err(_) => {}
            }
            sleep(PAUSE).await;
        }
    }
    Ok(())
}
