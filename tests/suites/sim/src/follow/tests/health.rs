//! The health, the lag and the blockers of a running cluster.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::health::Kind;
use caucus_api::placement::MoveVnodes;
use caucus_api::placement::operate::Operation;
use caucus_api::standby::PrimaryHead;
use caucus_ring::GroupId;

use super::{FollowCase, follower};
use crate::scene::deadline;

fn has_problem(case: &mut FollowCase, kind: Kind) -> bool {
    let router = case.process().router;
    case.call(|_| async move { router.health(deadline()).await.has(kind) })
}

fn lag_s(case: &mut FollowCase) -> u64 {
    let status = case.call(|follower| async move { follower.status().await.unwrap() });
    status.recovery_lag.unwrap().as_secs()
}

#[test]
fn the_lag_of_a_stalled_follower_survives_a_stop_and_a_restart() {
    let mut case = FollowCase::new();
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
    case.run_for(20_000);
    assert_eq!(lag_s(&mut case), 0);
    assert!(!has_problem(&mut case, Kind::FollowerStalled));

    case.source.lock().is_unreachable = true;
    let cut_at = case.world.now;
    case.run_for(15_000);
    assert!(has_problem(&mut case, Kind::FollowerStalled));

    case.call(|follower| async move { follower.stop().await.unwrap() });
    case.world.hosts[0].restart(false, u64::MAX);
    case.await_service();
    case.run_for(10_000);
    assert!(has_problem(&mut case, Kind::FollowerStopped));
    let (lag, expected) = (lag_s(&mut case), (case.world.now - cut_at) / 1000);
    assert!(lag.abs_diff(expected) <= 3, "{lag} s, not {expected} s");
}

#[test]
fn a_running_move_of_the_primary_blocks_a_promotion() {
    let blockers = |case: &FollowCase| {
        let head = follower(&case.process(), &case.source).complete_head(PrimaryHead::default(), 7);
        head.unwrap().blockers.concat()
    };
    let mut case = FollowCase::new();
    assert_eq!(blockers(&case), "");
    // The slow disk prolongs the move.
    (case.world.hosts[0].sync_min, case.world.hosts[0].sync_max) = (200, 200);
    let router = case.process().router;
    let map = router.map().unwrap();
    let vnode = map.ring().iter().find(|it| map.owner(*it) == GroupId(1));
    let request = Operation::MoveVnodes(MoveVnodes {
        vnodes: vec![vnode.unwrap().0.into()],
        to: 2,
    });
    case.world.hosts[0].spawn(async move {
        router.operate(request, deadline()).await.unwrap();
    });
    case.until(|case| blockers(case).contains("rebalance abort").then_some(()));
    case.until(|case| blockers(case).is_empty().then_some(()));
}

#[test]
fn a_batch_arrives_although_its_transfer_looks_like_a_stall() {
    let mut case = FollowCase::new();
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
    case.source.lock().transfer_time = Some(Duration::from_secs(13));
    case.write(&Bytes::from_static(b"large"));
    case.run_for(23_000);
    case.until(|case| (case.frontier() == 2).then_some(()));
}
