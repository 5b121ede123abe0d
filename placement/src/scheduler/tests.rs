//! Tests of admission, and the helpers with which other tests run the scheduler.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_ring::{
    GroupId, NodeId, PlannedMove, Revision, Ring, Roles, Rule, RuleEntry, Vnode, VnodeSet,
};

use super::policy::Condition;
use super::*;
use crate::catalog::{ChangeReplicas, Command, MoveStep, Plan, PlanCommand, RulesStep, SetRules};
use crate::planner::Weights;
use crate::planner::tests::{registered, serving};

/// Returns the health of a cluster whose nodes are all live, and whose delays have passed.
pub(crate) fn healthy(catalog: &Catalog, weights: &Weights) -> Health {
    Health {
        usable: catalog.nodes().map(|record| record.node.id).collect(),
        weights: weights.clone(),
        timers: Timers::ignored(),
        ..Health::default()
    }
}

/// Returns the admitted command, if only the given policies propose.
pub(crate) fn next_of(
    policies: &[Policy],
    catalog: &Catalog,
    health: &Health,
    limits: PlannerLimits,
) -> Option<Command> {
    let constraints = Constraints::new(catalog, health, limits);
    let mut proposals = proposals::propose(catalog, health, &constraints.slots);
    proposals.retain(|proposal| policies.contains(&proposal.policy));
    let decisions = admit(proposals, &constraints);
    decisions.iter().find_map(Decision::command).cloned()
}

/// Makes the current number of groups the operator's choice, so that replica moves do not wait for new groups.
pub(crate) fn keep_group_count(catalog: &mut Catalog) {
    for is_emptied in [true, false] {
        let command = Command::EmptyGroup(GroupId(1), is_emptied);
        catalog.apply(command).response.unwrap();
    }
}

pub(crate) fn vnode_move(catalog: &Catalog, from: u32, to: u32) -> Command {
    let (from, to) = (GroupId(from), GroupId(to));
    let first = catalog.owners().iter().position(|owner| *owner == from);
    let vnodes = VnodeSet::single(Vnode(first.unwrap() as u16));
    Command::BeginMove(PlannedMove { from, to, vnodes })
}

fn holds<const N: usize>(
    policies: [Policy; N],
    command: &Command,
    constraints: &Constraints<'_>,
) -> [Option<WaitReason>; N] {
    policies.map(|policy| {
        constraints.wait_reason(&Proposal::new(policy, String::new(), command.clone()))
    })
}

const MOVERS: [Policy; 4] = [
    Policy::Operator,
    Policy::EmptyGroup,
    Policy::PlannedMoves,
    Policy::Colocation,
];

#[test]
fn switches_stop_only_their_policies() {
    let mut catalog = serving(64, 4);
    let (health, command) = (
        healthy(&catalog, &Weights::default()),
        vnode_move(&catalog, 1, 2),
    );
    let with = |catalog: &Catalog, is_auto| {
        let limits = PlannerLimits {
            is_auto,
            ..PlannerLimits::default()
        };
        holds(
            MOVERS,
            &command,
            &Constraints::new(catalog, &health, limits),
        )
    };
    assert_eq!(with(&catalog, true), [None; 4]);
    assert_eq!(
        with(&catalog, false),
        [None, None, None, Some(WaitReason::AutoDisabled)]
    );
    catalog.apply(Command::Pause(true)).response.unwrap();
    let paused = Some(WaitReason::Paused);
    assert_eq!(with(&catalog, true), [None, None, paused, paused]);
}

#[test]
fn a_delayed_deposition_holds_back_new_moves() {
    let catalog = serving(64, 4);
    let mut health = healthy(&catalog, &Weights::default());
    health.is_deposing = true;
    let constraints = Constraints::new(&catalog, &health, PlannerLimits::default());
    let found = holds(MOVERS, &vnode_move(&catalog, 1, 2), &constraints);
    // The next attempt of the deposition aborts an operator's move.
    let held = Some(WaitReason::Following);
    assert_eq!(found, [None, held, held, held]);
}

#[test]
fn unfit_groups_and_nodes_hold_back_operators_too() {
    let catalog = serving(64, 4);
    let mut health = healthy(&catalog, &Weights::default());
    health.unready = [GroupId(3), GroupId(4)].into();
    health.without_quorum = [GroupId(4)].into();
    health.silent = [NodeId(2)].into();
    let constraints = Constraints::new(&catalog, &health, PlannerLimits::default());
    let (group, to, from) = (GroupId(1), Some(NodeId(2)), None);
    for (command, expected) in [
        (vnode_move(&catalog, 3, 1), None),
        (
            vnode_move(&catalog, 1, 3),
            Some(WaitReason::NoSpace(GroupId(3))),
        ),
        (
            vnode_move(&catalog, 4, 1),
            Some(WaitReason::NoQuorum(GroupId(4))),
        ),
        (
            Command::ChangeReplicas(ChangeReplicas { group, to, from }),
            Some(WaitReason::UnfitNode(NodeId(2))),
        ),
    ] {
        assert_eq!(holds(MOVERS, &command, &constraints), [expected; 4]);
    }
}

#[test]
fn a_running_move_holds_back_its_groups_and_counts_towards_the_limit() {
    let mut catalog = serving(64, 4);
    catalog.apply(vnode_move(&catalog, 1, 2)).response.unwrap();
    let health = healthy(&catalog, &Weights::default());
    let wait_reason = |policy, (from, to), moves| {
        let limits = PlannerLimits {
            moves,
            ..PlannerLimits::default()
        };
        let constraints = Constraints::new(&catalog, &health, limits);
        holds([policy], &vnode_move(&catalog, from, to), &constraints)[0]
    };
    assert_eq!(wait_reason(Policy::Colocation, (3, 4), 2), None);
    assert_eq!(
        wait_reason(Policy::Colocation, (3, 2), 2),
        Some(WaitReason::BusyGroup(GroupId(2)))
    );
    assert_eq!(
        wait_reason(Policy::Colocation, (3, 4), 1),
        Some(WaitReason::Limit("balance.moves"))
    );
    assert_eq!(
        wait_reason(Policy::Balance, (3, 4), 2),
        Some(WaitReason::Waits(Condition::Move))
    );
}

#[test]
fn the_stuck_changes_of_a_lost_group_hold_back_no_other_group() {
    let mut catalog = serving(64, 4);
    catalog
        .apply(registered(4, Roles::ALL, ""))
        .response
        .unwrap();
    let replica_move = |group| {
        Command::ChangeReplicas(ChangeReplicas {
            group: GroupId(group),
            to: Some(NodeId(4)),
            from: Some(NodeId(3)),
        })
    };
    for command in [vnode_move(&catalog, 1, 2), replica_move(1)] {
        catalog.apply(command).response.unwrap();
    }
    let limits = PlannerLimits {
        moves: 1,
        replica_changes: 1,
        ..PlannerLimits::default()
    };
    let wait_reason = |health: &Health, policy, command: Command| {
        let constraints = Constraints::new(&catalog, health, limits);
        holds([policy], &command, &constraints)[0]
    };
    let unrelated = |health: &Health| {
        [
            wait_reason(health, Policy::PlannedMoves, vnode_move(&catalog, 3, 4)),
            wait_reason(health, Policy::EmptyGroup, vnode_move(&catalog, 3, 4)),
            wait_reason(health, Policy::Replicas, replica_move(3)),
        ]
    };
    let mut health = healthy(&catalog, &Weights::default());
    let waits = Some(WaitReason::Waits(Condition::ReplicaChange));
    let limit = Some(WaitReason::Limit("balance.replica_changes"));
    assert_eq!(unrelated(&health), [waits, waits, limit]);

    health.without_quorum = [GroupId(1)].into();
    assert_eq!(unrelated(&health), [None; 3]);
    assert_eq!(
        wait_reason(&health, Policy::PlannedMoves, vnode_move(&catalog, 3, 2)),
        Some(WaitReason::BusyGroup(GroupId(2)))
    );
    assert_eq!(
        wait_reason(&health, Policy::Replicas, replica_move(1)),
        Some(WaitReason::NoQuorum(GroupId(1)))
    );

    // Only the lost group has a replica on node 4.
    health.silent = [NodeId(4)].into();
    let constraints = Constraints::new(&catalog, &health, limits);
    let found = holds([Policy::Replicas], &Command::Pause(false), &constraints);
    assert_eq!(found, [None]);
}

/// Records a round of the scheduler at a time.
fn record_round(health: &mut Health, catalog: &Catalog, seconds: u64) {
    health.timers.now = Duration::from_secs(seconds);
    let before = health.clone();
    health.timers.record(catalog, &before, &[]);
}

#[test]
fn the_other_groups_balance_and_colocate_beside_the_stuck_plan_of_a_lost_group() {
    let (mut catalog, limits) = (serving(64, 5), PlannerLimits::default());
    // Group 4 receives all vnodes of group 3 except one.
    let owned = (0..).map(Vnode).zip(catalog.owners());
    let owned = owned.filter(|(_, owner)| **owner == GroupId(3));
    let vnodes: VnodeSet = owned.map(|(vnode, _)| vnode).skip(1).collect();
    let (from, to) = (GroupId(3), GroupId(4));
    let skew = Command::BeginMove(PlannedMove { from, to, vnodes });
    catalog.apply(skew).response.unwrap();
    catalog = super::forecast::settled(&catalog);
    catalog.apply(vnode_move(&catalog, 1, 2)).response.unwrap();
    let Command::BeginMove(queued) = vnode_move(&catalog, 5, 1) else {
        panic!("the command begins a move");
    };
    let (epoch, moves) = (catalog.epoch(), vec![queued.clone()]);
    let plan = Command::Plan(Plan { epoch, moves });
    catalog.apply(plan).response.unwrap();

    let ring = Ring::shared(64).unwrap();
    let weights = Weights::new(&ring, &BTreeMap::new(), &[], 5);
    let mut health = healthy(&catalog, &weights);
    let colocation = |health: &Health| {
        let constraints = Constraints::new(&catalog, health, limits);
        holds(
            [Policy::Colocation],
            &vnode_move(&catalog, 4, 5),
            &constraints,
        )[0]
    };
    assert_eq!(
        colocation(&health),
        Some(WaitReason::Waits(Condition::Plan))
    );
    assert_eq!(next_of(&[Policy::Balance], &catalog, &health, limits), None);

    health.without_quorum = [GroupId(1)].into();
    assert_eq!(colocation(&health), None);
    // The stuck work starts no cool-down.
    health.timers = Timers::default();
    for seconds in [0, 600] {
        health.timers.now = Duration::from_secs(seconds);
        let (before, decisions) = (health.clone(), schedule(&catalog, &health, limits));
        health.timers.record(&catalog, &before, &decisions);
    }
    let plan = next_of(&[Policy::Balance], &catalog, &health, limits).unwrap();
    catalog.apply(plan).response.unwrap();
    let mut planned = catalog.pending().planned;
    assert_eq!(planned.pop(), Some(queued));
    assert!(!planned.is_empty());
    assert!(planned.iter().all(|it| it.from.0 > 2 && it.to.0 > 2));
}

#[test]
fn an_overdue_move_frees_its_slot_only_during_an_outage() {
    let mut catalog = serving(64, 5);
    catalog.apply(vnode_move(&catalog, 1, 2)).response.unwrap();
    let mut health = healthy(&catalog, &Weights::default());
    let mut running_at = |lost: &[GroupId], seconds| {
        health.without_quorum = lost.iter().copied().collect();
        record_round(&mut health, &catalog, seconds);
        // A restart keeps the timer.
        for number in catalog.pending().moves.into_keys() {
            let restart = Command::StepMove(number, MoveStep::Again);
            catalog.apply(restart).response.unwrap();
        }
        health.running_moves(&catalog.pending())
    };
    assert_eq!([0, 100].map(|at| running_at(&[], at)), [1, 1]);
    let counts = [200, 259, 260].map(|at| running_at(&[GroupId(5)], at));
    assert_eq!(counts, [1, 1, 0]);
    assert_eq!(running_at(&[], 261), 1);
}

#[test]
fn a_round_admits_one_command_and_one_transfer_per_node() {
    let catalog = serving(64, 4);
    let health = healthy(&catalog, &Weights::default());
    let command = |policy| Proposal::new(policy, String::new(), vnode_move(&catalog, 1, 2));
    let transfer = |policy, from| Proposal {
        action: Action::Transfer {
            group: GroupId(1),
            from: NodeId(from),
            to: NodeId(3),
        },
        ..command(policy)
    };
    let proposals = vec![
        transfer(Policy::Leaders, 1),
        command(Policy::Colocation),
        transfer(Policy::LeaderZone, 1),
        transfer(Policy::LeaderZone, 2),
        command(Policy::EmptyGroup),
    ];
    let constraints = Constraints::new(&catalog, &health, PlannerLimits::default());
    let admitted = admit(proposals, &constraints)
        .into_iter()
        .filter(|it| it.wait_reason.is_none());
    let admitted = Vec::from_iter(admitted.map(|it| it.proposal.policy));
    assert_eq!(
        admitted,
        [Policy::EmptyGroup, Policy::LeaderZone, Policy::LeaderZone]
    );
}

#[test]
fn a_delay_restarts_with_another_proposal_and_a_cooldown_follows_a_change() {
    let (catalog, mut timers) = (serving(64, 4), Timers::default());
    let mut is_due = |policy, delay_key, seconds| {
        timers.now = Duration::from_secs(seconds);
        let proposal = Proposal {
            delay_key,
            ..Proposal::new(policy, String::new(), Command::Pause(false))
        };
        let wait_reason = timers.wait_reason(&proposal);
        timers.record(
            &catalog,
            &Health::default(),
            &[Decision {
                proposal,
                wait_reason,
                refusal: None,
            }],
        );
        if wait_reason.is_none() {
            timers.start_cooldown(policy);
        }
        wait_reason.is_none()
    };
    let samples = [(4, 0), (4, 59), (5, 60), (5, 119), (5, 120)];
    let results = samples.map(|(nodes, at)| is_due(Policy::AddGroups, Some(nodes), at));
    assert_eq!(results, [false, false, false, false, true]);
    let results = [200, 799, 800, 4399, 4400].map(|at| is_due(Policy::Balance, Some(0), at));
    assert_eq!(results, [false, false, true, false, true]);
    assert_eq!(
        [9000, 19000].map(|at| is_due(Policy::Balance, None, at)),
        [false; 2]
    );
}

/// Runs a round at a time, and returns the command that ends an expired change.
fn expired_at(timers: &mut Timers, catalog: &Catalog, seconds: u64) -> Option<Command> {
    timers.now = Duration::from_secs(seconds);
    let expired = timers.expired(catalog);
    timers.record(catalog, &Health::default(), &[]);
    expired
}

#[test]
fn a_rule_change_expires_but_not_while_vnodes_move() {
    let (mut catalog, mut timers) = (serving(64, 4), Timers::default());
    catalog.apply(vnode_move(&catalog, 1, 2)).response.unwrap();
    let entry = RuleEntry {
        prefix: b"/a/".to_vec(),
        rule: Rule::WholeKey,
    };
    let set = SetRules {
        expected_version: 0,
        entries: vec![entry],
    };
    catalog.apply(Command::SetRules(set)).response.unwrap();
    assert_eq!(
        [0, 9].map(|at| expired_at(&mut timers, &catalog, at)),
        [None, None]
    );
    for number in catalog.pending().moves.into_keys() {
        catalog
            .apply(Command::StepMove(number, MoveStep::Abort))
            .response
            .unwrap();
    }
    let results = [10, 12, 13].map(|at| expired_at(&mut timers, &catalog, at));
    assert_eq!(
        results,
        [None, None, Some(Command::StepRules(1, RulesStep::GiveUp))]
    );
}

#[test]
fn the_closing_scan_of_a_rule_change_has_its_own_timeout() {
    let (mut catalog, mut timers) = (serving(64, 1), Timers::default());
    let entry = RuleEntry {
        prefix: b"/a/".to_vec(),
        rule: Rule::WholeKey,
    };
    let set = SetRules {
        expected_version: 0,
        entries: vec![entry],
    };
    catalog.apply(Command::SetRules(set)).response.unwrap();
    assert_eq!(expired_at(&mut timers, &catalog, 0), None);
    let step = RulesStep::Done {
        is_closed: false,
        group: GroupId(1),
        highest: Revision(1),
    };
    catalog.apply(Command::StepRules(1, step)).response.unwrap();
    assert!(catalog.pending().rules.change.unwrap().is_closing);
    assert_eq!(
        [2, 4, 5].map(|at| expired_at(&mut timers, &catalog, at)),
        [None, None, Some(Command::StepRules(1, RulesStep::GiveUp))]
    );
}

#[test]
fn a_stop_reservation_expires_after_its_last_renewal() {
    let (mut catalog, mut timers) = (serving(64, 4), Timers::default());
    for times in [[0, 59], [60, 119]] {
        catalog
            .apply(Command::ReserveStop(NodeId(1), 60))
            .response
            .unwrap();
        assert_eq!(
            times.map(|at| expired_at(&mut timers, &catalog, at)),
            [None, None]
        );
    }
    let release = Command::ReleaseStop(catalog.pending().stop.unwrap().number);
    assert_eq!(expired_at(&mut timers, &catalog, 120), Some(release));
}

#[test]
fn a_dispute_holds_and_aborts_all_key_moves_except_direct_ones() {
    let (mut catalog, limits) = (serving(64, 4), PlannerLimits::default());
    let mut health = healthy(&catalog, &Weights::default());
    health.disputed = [GroupId(1)].into();
    let held = Some(WaitReason::Disputed(GroupId(1)));
    for (from, to) in [(1, 2), (2, 1)] {
        let constraints = Constraints::new(&catalog, &health, limits);
        let found = holds(MOVERS, &vnode_move(&catalog, from, to), &constraints);
        assert_eq!(found, [None, held, held, held]);
    }
    let begin = vnode_move(&catalog, 1, 2);
    catalog.apply(begin.clone()).response.unwrap();
    let (abort, _) = crate::controller::next_change(&catalog, &health, limits);
    catalog.apply(abort.unwrap()).response.unwrap();
    assert!(catalog.pending().moves.is_empty());
    let Command::BeginMove(step) = begin else {
        panic!("not a move");
    };
    let direct = Command::Plans(PlanCommand::MoveVnodes(step));
    catalog.apply(direct).response.unwrap();
    assert_eq!(abort_disputed_move(&catalog, &health), None);
}

#[test]
fn no_leader_moves_without_automatic_balancing() {
    let catalog = serving(64, 4);
    let health = healthy(&catalog, &Weights::default());
    let limits = PlannerLimits {
        is_auto: false,
        ..PlannerLimits::default()
    };
    let constraints = Constraints::new(&catalog, &health, limits);
    let policies = [Policy::OracleZone, Policy::LeaderZone, Policy::Leaders];
    let found = holds(policies, &Command::Pause(false), &constraints);
    assert_eq!(found, [Some(WaitReason::AutoDisabled); 3]);
}
