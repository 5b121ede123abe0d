//! Tests that no copy starts unless it fits.

use std::time::Duration;

use caucus_api::placement::{DiskReport, NodeStatus};
use caucus_ring::{GroupId, NodeId, Ring, Vnode};

use super::policy::Condition;
use super::tests::{healthy, vnode_move};
use super::{Constraints, CopyOverruns, DiskReserves, Health, Policy, Proposal, WaitReason, admit};
use crate::catalog::{Catalog, ChangeReplicas, Command, PlanCommand, PlanSteps};
use crate::planner::tests::serving;
use crate::planner::{PlannerLimits, VnodeLoad, Weights};

const MIB: u64 = 1 << 20;
const NODE: NodeId = NodeId(2);

/// Returns the health of a cluster whose 64 vnodes have `bytes` each, and in which only `NODE` reports its disk.
fn sized(catalog: &Catalog, bytes: u64, headroom: u64) -> Health {
    let load = VnodeLoad {
        bytes,
        ..VnodeLoad::default()
    };
    let loads = (0..64).map(|it| (Vnode(it), load)).collect();
    let weights = Weights::new(&Ring::new(64).unwrap(), &loads, &[], 4);
    Health {
        headroom: [(NODE, headroom)].into(),
        ..healthy(catalog, &weights)
    }
}

fn wait_reason(
    catalog: &Catalog,
    health: &Health,
    policy: Policy,
    command: Command,
) -> Option<WaitReason> {
    let limits = PlannerLimits {
        moves: 2,
        ..PlannerLimits::default()
    };
    Constraints::new(catalog, health, limits).wait_reason(&Proposal::new(
        policy,
        String::new(),
        command,
    ))
}

#[test]
fn a_move_needs_space_for_its_data_and_its_log() {
    let catalog = serving(64, 4);
    let too_large = |bytes| Some(WaitReason::CopyTooLarge { node: NODE, bytes });
    for (size, headroom, expected) in [
        (10, 20, None),
        (10, 19, too_large(20 * MIB)),
        (100, 164, None),
        (100, 163, too_large(164 * MIB)),
        (0, 0, None),
    ] {
        let mut health = sized(&catalog, size * MIB, headroom * MIB);
        let of =
            |it: &Health, policy| wait_reason(&catalog, it, policy, vnode_move(&catalog, 1, 2));
        assert_eq!(of(&health, Policy::PlannedMoves), expected);
        assert_eq!(of(&health, Policy::Operator), None);
        health.headroom.clear();
        assert_eq!(of(&health, Policy::PlannedMoves), None);
    }
}

#[test]
fn a_running_copy_to_the_same_node_counts() {
    let mut catalog = serving(64, 4);
    catalog.apply(vnode_move(&catalog, 1, 2)).response.unwrap();
    for (headroom, expected) in [(40, None), (39, Some(WaitReason::Waits(Condition::Move)))] {
        let (health, command) = (sized(&catalog, 10, headroom), vnode_move(&catalog, 3, 4));
        let found = wait_reason(&catalog, &health, Policy::PlannedMoves, command);
        assert_eq!(found, expected);
    }
}

#[test]
fn a_plan_that_waits_for_space_lets_replicas_move() {
    let mut catalog = serving(64, 4);
    let begin = vnode_move(&catalog, 1, 2);
    let Command::BeginMove(step) = begin.clone() else {
        panic!("the command does not start a vnode move");
    };
    let apply = PlanCommand::Apply(catalog.epoch(), PlanSteps::of_moves(vec![step]));
    catalog.apply(Command::Plans(apply)).response.unwrap();
    let applied = Some(WaitReason::AppliedPlan(catalog.applied_plan().unwrap().id));
    // The catalog, rather than admission, validates the node.
    let change = Command::ChangeReplicas(ChangeReplicas {
        group: GroupId(3),
        to: Some(NodeId(4)),
        from: Some(NODE),
    });
    let (roomy, full) = (sized(&catalog, 10, 20), sized(&catalog, 10, 19));
    let of = |health: &Health, policy| wait_reason(&catalog, health, policy, change.clone());
    assert_eq!(of(&roomy, Policy::Replicas), applied);
    assert_eq!(of(&full, Policy::Replicas), None);
    assert_eq!(of(&full, Policy::FillGroups), applied);

    let constraints = Constraints::new(&catalog, &full, PlannerLimits::default());
    let proposal = Proposal::new(Policy::PlannedMoves, String::new(), begin);
    assert_eq!(
        admit(vec![proposal], &constraints)[0].explain().remedy,
        "give node 2 disk space, or run `caucus rebalance abort`"
    );
}

#[test]
fn a_low_disk_reveals_its_reserve_until_the_node_restarts() {
    let (catalog, mut reserves) = (serving(64, 1), DiskReserves::default());
    let recovered = NodeStatus {
        free_bytes: 1000 * MIB,
        ..NodeStatus::default()
    };
    let low = NodeStatus {
        free_bytes: 300 * MIB,
        low_space: true,
        disk: Some(DiskReport {
            is_low: true,
            free_bytes: 300 * MIB,
            needed_bytes: 500 * MIB,
            ..DiskReport::default()
        }),
        ..NodeStatus::default()
    };
    assert_eq!(reserves.headroom(NODE, &NodeStatus::default()), None);
    reserves.record(&catalog, NODE, &low);
    assert_eq!(reserves.headroom(NODE, &low), Some(0));
    assert_eq!(reserves.headroom(NODE, &recovered), Some(500 * MIB));
    reserves.forget(NODE);
    assert_eq!(reserves.headroom(NODE, &recovered), Some(936 * MIB));
}

#[test]
fn a_copy_that_has_exceeded_its_estimate_waits_for_more_space() {
    let (idle, mut moving) = (serving(64, 4), serving(64, 4));
    moving.apply(vnode_move(&idle, 1, 2)).response.unwrap();
    let mut overruns = CopyOverruns::default();
    let mut report = |catalog: &Catalog, (free, stored): (u64, u64), hours: u64| {
        let about = NodeStatus {
            free_bytes: free * MIB,
            disk_bytes: stored * MIB,
            low_space: free < 64,
            ..NodeStatus::default()
        };
        overruns.record(catalog, NODE, &about, Duration::from_secs(hours * 3600));
        let mut health = sized(&idle, 10 * MIB, 50 * MIB);
        health.estimate_factors = overruns.factors();
        let command = vnode_move(&idle, 1, 2);
        wait_reason(&idle, &health, Policy::PlannedMoves, command)
    };
    let (empty, filled_by_others, filled_by_store) = ((114, 0), (60, 5), (60, 54));
    for (catalog, disk) in [
        // These reports show no overrun.
        (&idle, empty),
        (&moving, filled_by_others),
        (&idle, empty),
        (&idle, filled_by_store),
        (&idle, empty),
        // The first overrun counts once, and twice the estimate still fits.
        (&moving, filled_by_store),
        (&moving, filled_by_store),
        (&idle, empty),
        (&moving, empty),
    ] {
        assert_eq!(report(catalog, disk, 0), None);
    }
    // The abort precedes the report of the second overrun.
    let (node, bytes) = (NODE, 80 * MIB);
    let too_large = Some(WaitReason::CopyTooLarge { node, bytes });
    assert_eq!(report(&idle, filled_by_store, 0), too_large);
    assert_eq!(report(&idle, empty, 23), too_large);
    assert_eq!(report(&idle, empty, 24), None);
}
