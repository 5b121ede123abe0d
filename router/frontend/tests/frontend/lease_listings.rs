//! Tests of lease listings that overlap a move which the router's map does not show.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{Attached, AttachedKey, LeaseNow, Leases, Reply, Request, SessionProgress};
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
        let Some(RequestBody::Lease(lease)) = request.body else {
            panic!("expected a lease call");
        };
        let has_moved = self.1.fetch_or(request.group == 1, Ordering::Relaxed);
        reply(Reply {
            call: request.call,
            body: Some((self.0)(request.group, lease.call.unwrap(), has_moved)),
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
