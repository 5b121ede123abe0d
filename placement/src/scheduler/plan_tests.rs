//! Tests plans from the forecast to the outcome, with the real catalog and scheduler.

use std::time::Duration;

use caucus_api::placement::plan_status::PlanState::{
    self, Aborted, Completed, Running, Superseded,
};
use caucus_ring::{GroupId, NodeId, PlannedMove, Ring, Vnode};

use super::forecast::settled;
use super::tests::{healthy, next_of};
use super::{Decision, Health, Policy, Timers, WaitReason, forecast, schedule};
use crate::catalog::{
    Catalog, ChangeReplicas, Command, CommandOutput, MoveStep, NodeChange, PlanCommand, PlanSteps,
};
use crate::planner::scaling_tests::{cluster_of, join};
use crate::planner::{self, PlannerLimits, VnodeLoad, Weights};

const VNODE_BYTES: u64 = 1000;

fn health(catalog: &Catalog) -> Health {
    let ring = Ring::new(256).unwrap();
    let load = VnodeLoad {
        bytes: VNODE_BYTES,
        ..VnodeLoad::default()
    };
    let loads = ring.iter().map(|vnode| (vnode, load)).collect();
    healthy(catalog, &Weights::new(&ring, &loads, &[], 3))
}

/// Applies a command, checks the encodings, and returns the number of the plan or move that has started.
fn apply(catalog: &mut Catalog, command: Command) -> u64 {
    assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
    let before = catalog.encode();
    let outcome = catalog.apply(command);
    assert_eq!(outcome.changed.catalog, before != catalog.encode());
    let stored = Catalog::decode(&catalog.encode(), catalog.ceiling());
    assert_eq!(stored.as_ref(), Ok(&*catalog));
    match outcome.response.unwrap() {
        CommandOutput::Moving(id) => id,
        _ => 0,
    }
}

fn start(catalog: &mut Catalog, steps: PlanSteps) -> u64 {
    let command = PlanCommand::Apply(catalog.epoch(), steps);
    apply(catalog, Command::Plans(command))
}

fn start_move(catalog: &mut Catalog, step: PlannedMove) -> u64 {
    apply(catalog, Command::Plans(PlanCommand::MoveVnodes(step)))
}

fn next(catalog: &Catalog, limits: PlannerLimits) -> Option<Command> {
    let decisions = schedule(catalog, &health(catalog), limits);
    decisions.iter().find_map(Decision::command).cloned()
}

/// Runs the scheduler without delays until it is idle.
fn run(catalog: &mut Catalog, is_auto: bool) {
    let limits = PlannerLimits {
        is_auto,
        ..PlannerLimits::default()
    };
    for _ in 0..100 {
        *catalog = settled(catalog);
        let Some(command) = next(catalog, limits) else {
            return;
        };
        apply(catalog, command);
    }
    panic!("the scheduler does not converge");
}

fn planned(catalog: &Catalog) -> PlanSteps {
    forecast(catalog, &health(catalog), PlannerLimits::default()).steps
}

fn state(catalog: &Catalog, id: u64) -> PlanState {
    catalog.plans().find(|it| it.id == id).unwrap().state
}

fn step(catalog: &Catalog, from: u32, to: u32, count: usize) -> PlannedMove {
    let (from, to) = (GroupId(from), GroupId(to));
    let owned = (0..256_u16).filter(|it| catalog.owners()[usize::from(*it)] == from);
    let vnodes = owned.take(count).map(Vnode).collect();
    PlannedMove { from, to, vnodes }
}

fn cluster() -> Catalog {
    cluster_of(256, 3, 3)
}

#[test]
fn a_plan_lists_and_makes_the_changes_for_a_new_node() {
    let mut catalog = cluster();
    join(&mut catalog, 4, 4);
    let (steps, mut automatic) = (planned(&catalog), catalog.clone());
    assert_eq!(steps.new_groups.len(), 1);
    assert!(steps.replicas.iter().any(|it| it.from.is_some()));
    let id = start(&mut catalog, steps.clone());
    assert_eq!(start(&mut catalog, steps), id, "a retry is the same plan");
    run(&mut catalog, false);
    run(&mut automatic, true);
    assert_eq!(state(&catalog, id), Completed);
    assert_eq!(catalog.owners(), automatic.owners());
    assert_eq!(planned(&catalog), PlanSteps::default());
}

#[test]
fn a_forecast_predicts_the_owners_after_the_removal_of_a_group() {
    let mut catalog = cluster();
    apply(&mut catalog, Command::EmptyGroup(GroupId(3), true));
    let moves = planned(&catalog).moves;
    let predicted = catalog.clone().with_completed_moves(&moves);
    run(&mut catalog, true);
    assert!(!catalog.owners().contains(&GroupId(3)));
    assert_eq!(predicted.owners(), catalog.owners());
}

#[test]
fn a_plan_lists_a_drain_with_its_cost() {
    let mut catalog = cluster();
    join(&mut catalog, 4, 4);
    apply(
        &mut catalog,
        Command::ChangeNode(NodeId(3), NodeChange::Drain),
    );
    let (steps, weights) = (planned(&catalog), health(&catalog).weights);
    let limits = PlannerLimits {
        snapshot_bytes_per_second: VNODE_BYTES,
        ..PlannerLimits::default()
    };
    let estimate = planner::estimate(&catalog, &steps, &weights, 0, limits);
    assert_eq!(
        estimate.replica_bytes.iter().sum::<u64>(),
        256 * VNODE_BYTES
    );
    assert!((256..270).contains(&estimate.seconds), "{estimate:?}");
}

#[test]
fn a_plan_that_needs_a_dead_node_is_aborted() {
    let mut catalog = cluster();
    join(&mut catalog, 4, 4);
    let steps = planned(&catalog);
    let id = start(&mut catalog, steps);
    assert_eq!(catalog.abandon_plan(&[NodeId(5)].into()), None);
    let abandon = catalog.abandon_plan(&[NodeId(4)].into()).unwrap();
    apply(&mut catalog, abandon.clone());
    assert_eq!(state(&catalog, id), Aborted);
    assert!(catalog.pending().planned.is_empty());
    let steps = PlanSteps::of_moves(vec![step(&catalog, 1, 2, 3)]);
    let later = start(&mut catalog, steps);
    apply(&mut catalog, abandon);
    assert_eq!(state(&catalog, later), Running);
}

#[test]
fn a_plan_removes_its_groups_last() {
    let mut catalog = cluster();
    let mut steps = PlanSteps::of_moves(vec![step(&catalog, 3, 1, 256)]);
    steps.removed_groups.push(GroupId(3));
    let id = start(&mut catalog, steps);
    assert!(catalog.pending().emptying.is_empty());
    run(&mut catalog, false);
    assert_eq!(
        (state(&catalog, id), catalog.groups().count()),
        (Completed, 2)
    );
}

#[test]
fn a_plan_that_is_applied_during_a_pause_runs_until_the_next_pause() {
    let (mut catalog, limits) = (cluster(), PlannerLimits::default());
    apply(&mut catalog, Command::Pause(true));
    join(&mut catalog, 4, 4);
    let wanted = step(&catalog, 1, 2, 3);
    start(&mut catalog, PlanSteps::of_moves(vec![wanted.clone()]));
    assert_eq!(next(&catalog, limits), Some(Command::BeginMove(wanted)));
    apply(&mut catalog, Command::Pause(true));
    assert_eq!(next(&catalog, limits), None);
}

fn abort_and_resume(catalog: &mut Catalog) {
    apply(catalog, Command::Plans(PlanCommand::Abort));
    assert!(catalog.pending().is_paused, "one entry aborts and pauses");
    apply(catalog, Command::Pause(false));
}

#[test]
fn every_plan_ends_with_its_outcome() {
    let mut catalog = cluster();
    let [to_second, to_third] = [2, 3].map(|to| step(&catalog, 1, to, 3));
    let first = start(&mut catalog, PlanSteps::of_moves(vec![to_third.clone()]));
    let second = start(&mut catalog, PlanSteps::of_moves(vec![to_second.clone()]));
    abort_and_resume(&mut catalog);
    let restarted = start_move(&mut catalog, to_third.clone());
    apply(&mut catalog, Command::StepMove(restarted, MoveStep::Again));
    assert_eq!(state(&catalog, restarted), Running);
    abort_and_resume(&mut catalog);
    let displaced = start(&mut catalog, PlanSteps::of_moves(vec![to_second]));
    let moved = start_move(&mut catalog, to_third);
    catalog = settled(&catalog);
    let back = step(&catalog, 3, 1, 1);
    let flipped = start_move(&mut catalog, back);
    apply(&mut catalog, Command::StepMove(flipped, MoveStep::Flip));
    abort_and_resume(&mut catalog);
    apply(&mut catalog, Command::StepMove(flipped, MoveStep::End));
    assert_eq!(
        [first, second, restarted, displaced, moved, flipped].map(|id| state(&catalog, id)),
        [
            Superseded, Aborted, Aborted, Superseded, Completed, Completed
        ]
    );
    for count in 0..110 {
        let steps = PlanSteps::of_moves(vec![step(&catalog, 1, 2, 1 + count % 2)]);
        start(&mut catalog, steps);
    }
    assert_eq!(catalog.plans().count(), 101);
}

#[test]
fn an_emptied_group_stays_empty_for_an_hour() {
    let mut catalog = cluster();
    let undo = PlanSteps::of_moves(vec![step(&catalog, 3, 1, 256)]);
    start(&mut catalog, undo);
    run(&mut catalog, true);
    assert!(!catalog.owners().contains(&GroupId(3)));
    let mut timers = Timers::default();
    timers.record(&catalog, &Health::default(), &[]);
    timers.now = Duration::from_secs(3599);
    assert_eq!(timers.expired(&catalog), None);
    timers.now = Duration::from_secs(3600);
    let release = timers.expired(&catalog).unwrap();
    apply(&mut catalog, release);
    run(&mut catalog, true);
    assert!(catalog.owners().contains(&GroupId(3)));
}

#[test]
fn neither_a_resume_nor_a_new_group_reverses_a_manual_move() {
    let mut catalog = cluster();
    let manual = step(&catalog, 1, 2, 40);
    start_move(&mut catalog, manual.clone());
    run(&mut catalog, true);
    let weights = health(&catalog).weights;
    assert!(planner::balance_automatically(&catalog, &weights, |_| false).is_empty());
    join(&mut catalog, 4, 4);
    run(&mut catalog, true);
    assert!(catalog.owners().contains(&GroupId(4)));
    assert!(manual.vnodes.is_subset(&step(&catalog, 2, 1, 256).vnodes));
}

#[test]
fn the_plan_for_a_new_group_keeps_the_share_of_an_earlier_one() {
    let (mut catalog, limits) = (cluster(), PlannerLimits::default());
    let manual = step(&catalog, 1, 2, 4);
    start_move(&mut catalog, manual);
    run(&mut catalog, true);
    let fill = |it: &Catalog| next_of(&[Policy::FillGroups], it, &health(it), limits);
    for _ in 0..2 {
        let groups = planner::more_groups(&catalog, &health(&catalog).usable, None, 1).unwrap();
        apply(&mut catalog, Command::CreateGroups(groups));
        catalog = settled(&catalog);
        let plan = fill(&catalog).unwrap();
        apply(&mut catalog, plan);
        assert_eq!(fill(&catalog), None);
    }
    assert!(catalog.manual_vnodes().is_some());
}

#[test]
fn manual_replica_moves_stay_for_an_hour_but_yield_to_a_drain() {
    let (mut catalog, limits) = (cluster(), PlannerLimits::default());
    join(&mut catalog, 4, 4);
    let (from, to) = (Some(NodeId(3)), Some(NodeId(4)));
    for group in (1..=3).map(GroupId) {
        let command = PlanCommand::MoveReplica(ChangeReplicas { group, to, from });
        apply(&mut catalog, Command::Plans(command));
    }
    let after_an_hour = |catalog: &Catalog| {
        let mut timers = Timers::default();
        timers.record(catalog, &Health::default(), &[]);
        timers.now = Duration::from_secs(3600);
        timers.expired(catalog)
    };
    let is_held = |catalog: &Catalog| {
        let decisions = schedule(catalog, &health(catalog), limits);
        let back = decisions
            .iter()
            .find(|it| it.proposal.policy == Policy::Replicas);
        back.unwrap().wait_reason == Some(WaitReason::ManualPlacement)
    };
    assert_eq!(after_an_hour(&catalog), None, "the copies are running");
    catalog = settled(&catalog);
    assert!(is_held(&catalog));
    assert_eq!(catalog.manual_vnodes(), None);
    let (mut drained, nodes) = (catalog.clone(), health(&catalog));
    apply(
        &mut drained,
        Command::ChangeNode(NodeId(4), NodeChange::Drain),
    );
    assert!(crate::scheduler::repair(&drained, &nodes, limits).is_some());
    let release = after_an_hour(&catalog).unwrap();
    apply(&mut catalog, release);
    assert!(!is_held(&catalog));
}

#[test]
fn a_planned_removal_waits_for_reports_from_the_remaining_replicas() {
    let (mut catalog, limits) = (cluster(), PlannerLimits::default());
    apply(&mut catalog, Command::SetReplication(1));
    let (group, to, from) = (GroupId(1), None, Some(NodeId(3)));
    let replicas = vec![ChangeReplicas { group, to, from }];
    let steps = PlanSteps {
        replicas,
        ..PlanSteps::default()
    };
    start(&mut catalog, steps);
    let mut nodes = health(&catalog);
    for (node, starts) in [(3, false), (2, false), (1, true)] {
        nodes.reporting.insert(NodeId(node));
        let command = next_of(&[Policy::PlannedReplicas], &catalog, &nodes, limits);
        assert_eq!(command.is_some(), starts);
    }
}

#[test]
fn a_plan_adds_no_replica_that_a_repair_has_placed_elsewhere() {
    let mut catalog = cluster();
    (4..=5).for_each(|id| join(&mut catalog, id, id));
    apply(&mut catalog, Command::SetReplication(4));
    let addition = |node| ChangeReplicas {
        group: GroupId(1),
        to: Some(NodeId(node)),
        from: None,
    };
    let steps = PlanSteps {
        replicas: vec![addition(4)],
        ..PlanSteps::default()
    };
    let id = start(&mut catalog, steps);
    apply(&mut catalog, Command::ChangeReplicas(addition(5)));
    run(&mut catalog, false);
    assert_eq!(state(&catalog, id), Completed);
    assert_eq!(catalog.group(GroupId(1)).unwrap().replicas.len(), 4);
}
