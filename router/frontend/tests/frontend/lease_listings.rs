//! Tests of lease listings that overlap a move which the router's map does not show.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{
    Attached, AttachedKey, Found, LeaseNow, Leases, Record, Reply, Request, SessionProgress,
};
use caucus_api::{Groups, ReplyBody, ReplyTo, RequestBody};
use caucus_ring::GroupId;
use tokio::time::Instant;

use crate::cancellations::router;
use crate::support::map;

/// A lease whose home is group 1.
const LEASE: u64 = 3;

/// Groups whose move completes after the first response of group 1. The function receives the group, the call, and whether
/// the move is complete.
struct MovingLeaseGroups(fn(u32, Call, bool) -> ReplyBody, AtomicBool);

impl Groups for MovingLeaseGroups {
    fn submit(&self, request: Request, reply: ReplyTo) {
        let has_moved = self.1.fetch_or(request.group == 1, Ordering::Relaxed);
        let body = match request.body {
            Some(RequestBody::Lease(it)) => (self.0)(request.group, it.call.unwrap(), has_moved),
            Some(RequestBody::Get(get)) => ReplyBody::Found(Found {
                record: (get.key != "deleted").then(|| Record {
                    lease: LEASE * u64::from(get.key != "detached"),
                    ..Record::default()
                }),
                ..Found::default()
            }),
            _ => panic!("expected a lease call or a get"),
        };
        reply(Reply {
            call: request.call,
            body: Some(body),
            ..Reply::default()
        });
    }

    fn progress(&self, _: SessionProgress) {}
}

fn lease_in(groups: Vec<u32>) -> LeaseNow {
    LeaseNow {
        id: LEASE,
        groups,
        ..LeaseNow::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_listing_includes_a_lease_whose_home_is_moving() {
    let respond = |group: u32, _: Call, has_moved: bool| {
        let map = map(1);
        let vnode = map.ring().lease_vnode(LEASE);
        let mut homes = map.owned_by(GroupId(group)).homes();
        if !has_moved {
            homes.remove(vnode);
        }
        ReplyBody::Leases(Leases {
            leases: Vec::from_iter(homes.contains(vnode).then(|| lease_in(Vec::new()))),
            homes: Some(homes.to_packed().into()),
        })
    };
    let router = router(Arc::new(MovingLeaseGroups(respond, false.into())), || ());
    let deadline = Instant::now() + Duration::from_secs(10);
    let leases = router.leases(deadline).await.unwrap();
    assert_eq!(Vec::from_iter(leases.iter().map(|it| it.id)), [LEASE]);
}

#[tokio::test(start_paused = true)]
async fn a_listing_includes_a_key_that_moved_after_the_lookup() {
    let respond = |group: u32, call: Call, has_moved: bool| match call {
        Call::Attached(_) if group == 1 => ReplyBody::Attached(Attached {
            left: 7,
            ..Attached::default()
        }),
        Call::Attached(_) => ReplyBody::Attached(Attached {
            keys: vec![AttachedKey {
                key: "key".into(),
                ..AttachedKey::default()
            }],
            ..Attached::default()
        }),
        _ => ReplyBody::Leases(Leases {
            leases: vec![lease_in(if has_moved { vec![1, 2] } else { vec![1] })],
            homes: None,
        }),
    };
    let router = router(Arc::new(MovingLeaseGroups(respond, false.into())), || ());
    let deadline = Instant::now() + Duration::from_secs(10);
    let lease = router.lease(LEASE, deadline).await.unwrap();
    assert_eq!(router.lease_keys(&lease, deadline).await.unwrap(), ["key"]);
}

#[tokio::test(start_paused = true)]
async fn a_listing_confirms_frozen_keys_with_their_owner() {
    let respond = |_: u32, call: Call, _: bool| match call {
        Call::Attached(_) => ReplyBody::Attached(Attached {
            keys: Vec::from_iter(["deleted", "detached", "kept"].map(|key| AttachedKey {
                key: key.into(),
                is_frozen: true,
                ..AttachedKey::default()
            })),
            ..Attached::default()
        }),
        _ => ReplyBody::Leases(Leases {
            leases: vec![lease_in(vec![1])],
            homes: None,
        }),
    };
    let router = router(Arc::new(MovingLeaseGroups(respond, false.into())), || ());
    let deadline = Instant::now() + Duration::from_secs(10);
    let lease = router.lease(LEASE, deadline).await.unwrap();
    assert_eq!(router.lease_keys(&lease, deadline).await.unwrap(), ["kept"]);
}

#[tokio::test(start_paused = true)]
async fn a_long_listing_ends_while_its_group_keeps_losing_vnodes() {
    const KEYS: u8 = 30;
    static PAGES: AtomicU64 = AtomicU64::new(0);
    // Each page has one key, and a departure follows every third page.
    let respond = |_: u32, call: Call, _: bool| match call {
        Call::Attached(request) => {
            let pages = PAGES.fetch_add(1, Ordering::Relaxed);
            assert!(pages < 2 * u64::from(KEYS), "the listing makes no progress");
            let key = request.start.first().map_or(0, |last| last + 1);
            ReplyBody::Attached(Attached {
                keys: vec![AttachedKey {
                    key: vec![key].into(),
                    ..AttachedKey::default()
                }],
                more: key + 1 < KEYS,
                left: pages / 3,
            })
        }
        _ => ReplyBody::Leases(Leases {
            leases: vec![lease_in(vec![1])],
            homes: None,
        }),
    };
    let router = router(Arc::new(MovingLeaseGroups(respond, false.into())), || ());
    let deadline = Instant::now() + Duration::from_secs(10);
    let lease = router.lease(LEASE, deadline).await.unwrap();
    let keys = router.lease_keys(&lease, deadline).await.unwrap();
    assert_eq!(keys.concat(), Vec::from_iter(0..KEYS));
}
