//! Tests of the homes of new leases, and of grants and recorded writes while the placement leader reports a group as unavailable.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caucus_api::shard::{Reply, Request, SessionProgress, TxnDone};
use caucus_api::{Failure, Groups, ReplyBody, ReplyTo, RequestBody};
use caucus_router::{IdempotencyKey, LeaseError, Outcome, Router};
use tokio::time::Instant;

use crate::cancellations::router;
use crate::support::map;

const LOST: u32 = 2;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Groups that accept all requests. The flag tells whether group [`LOST`] is down.
struct GroupsWithOutage(AtomicBool);

impl Groups for GroupsWithOutage {
    fn submit(&self, request: Request, reply: ReplyTo) {
        let is_write = matches!(request.body, Some(RequestBody::Write(_)));
        let body = if request.group == LOST && self.0.load(Ordering::Relaxed) {
            assert!(!is_write, "the outcome of this write could be unknown");
            ReplyBody::Error(Failure::NotLeader { leader: None }.into())
        } else if is_write {
            ReplyBody::Txn(TxnDone {
                revision: 5,
                path: vec![true],
                ..TxnDone::default()
            })
        } else {
            ReplyBody::Listed(Default::default())
        };
        reply(Reply {
            call: request.call,
            body: Some(body),
            ..Reply::default()
        });
    }

    fn progress(&self, _: SessionProgress) {}
}

fn home(lease: u64) -> u32 {
    let map = map(1);
    map.owner(map.ring().lease_vnode(lease)).0
}

async fn grant(router: &Router, key: Option<IdempotencyKey>) -> Result<u64, LeaseError> {
    let granted = router.grant_to(None, None, 60, key, Instant::now() + TIMEOUT);
    granted.await.map(|granted| granted.id)
}

async fn homes(router: &Router) -> BTreeSet<u32> {
    let mut homes = BTreeSet::new();
    for _ in 0..60 {
        homes.insert(home(grant(router, None).await.unwrap()));
    }
    homes
}

#[tokio::test(start_paused = true)]
async fn generated_ids_spread_in_proportion_to_the_arcs() {
    const GRANTS: u64 = 1000;
    let router = router(Arc::new(GroupsWithOutage(false.into())), || ());
    let map = map(1);
    let mean = u64::MAX / u64::from(map.ring().vnodes());
    let long_arcs = map.ring().arcs().iter().filter(|arc| **arc > mean);
    let expected = long_arcs.sum::<u64>() / (u64::MAX / GRANTS);
    let mut on_long_arcs = 0;
    for _ in 0..GRANTS {
        let vnode = map.ring().lease_vnode(grant(&router, None).await.unwrap());
        on_long_arcs += u64::from(map.ring().arc(vnode).unwrap() > mean);
    }
    assert!(
        expected.abs_diff(on_long_arcs) < GRANTS / 10,
        "{on_long_arcs} instead of {expected}"
    );
}

#[tokio::test(start_paused = true)]
async fn generated_ids_avoid_a_group_while_it_is_unavailable() {
    let groups = Arc::new(GroupsWithOutage(true.into()));
    let router = router(groups.clone(), || ());
    router.set_unavailable_groups(&[LOST]);
    assert_eq!(homes(&router).await, BTreeSet::from([1, 3]));

    groups.0.store(false, Ordering::Relaxed);
    for reported in [vec![], vec![1, 2, 3]] {
        router.set_unavailable_groups(&reported);
        assert_eq!(homes(&router).await, BTreeSet::from([1, 2, 3]));
    }
}

#[tokio::test(start_paused = true)]
async fn an_idempotency_key_keeps_its_id_and_fails_early_without_an_effect() {
    let groups = Arc::new(GroupsWithOutage(true.into()));
    let router = router(groups.clone(), || ());
    router.set_unavailable_groups(&[LOST]);
    let id_of = |key: Option<IdempotencyKey>| Router::chosen_lease_id(None, key).unwrap();
    let mut keys = (0..=u8::MAX).map(|name| IdempotencyKey::new(&[], &[name], &[]));
    let key = keys.find(|key| home(id_of(Some(*key))) == LOST);

    // A grant outlasts an election.
    let election = async {
        tokio::time::sleep(TIMEOUT / 2).await;
        groups.0.store(false, Ordering::Relaxed);
    };
    let (granted, ()) = tokio::join!(grant(&router, key), election);
    assert_eq!(granted.unwrap(), id_of(key));

    // A repeated report keeps the start of the outage.
    groups.0.store(true, Ordering::Relaxed);
    tokio::time::sleep(TIMEOUT).await;
    router.set_unavailable_groups(&[LOST]);
    let started = Instant::now();
    let Err(LeaseError::Store(error)) = grant(&router, key).await else {
        panic!("the lost group has granted a lease");
    };
    assert!(error.is_transient(), "{error}");
    assert_eq!(error.outcome, Outcome::NotApplied);
    assert!(started.elapsed() < TIMEOUT / 2);

    // The report is now stale.
    groups.0.store(false, Ordering::Relaxed);
    assert_eq!(grant(&router, key).await.unwrap(), id_of(key));
}

#[tokio::test(start_paused = true)]
async fn a_record_in_an_unavailable_group_fails_early_without_an_effect() {
    let router = router(Arc::new(GroupsWithOutage(true.into())), || ());
    router.set_unavailable_groups(&[LOST]);
    tokio::time::sleep(TIMEOUT).await;
    let mut failures = 0;
    for number in 0..60 {
        let (key, started) = (format!("/@request/{number}/x").into_bytes(), Instant::now());
        let checked = router.check_record_group(&key, started + TIMEOUT).await;
        let is_lost = map(1).locate(&key).1.0 == LOST;
        let outcome = checked.err().map(|error| error.outcome);
        assert_eq!(outcome, is_lost.then_some(Outcome::NotApplied));
        assert!(started.elapsed() < TIMEOUT / 2);
        failures += usize::from(is_lost);
    }
    assert!(failures > 0);
}
