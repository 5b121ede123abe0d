//! Predicts the automatic changes before they happen.

use std::collections::BTreeMap;
use std::mem::take;

use caucus_ring::{GroupId, GroupState, PlannedMove, Vnode, VnodeSet};

use super::{Constraints, Decision, Health, Policy, Timers, WaitReason, admit, proposals};
use crate::catalog::{
    Catalog, ChangeId, Command, MoveStep, PLAN_STEPS_MAX, PlanCommand, PlanSteps, RetireGroup,
    RulesStep, ScaleGroups,
};
use crate::planner::{self, PlannerLimits};

/// The changes that lead to a balanced cluster, if nothing else changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Forecast {
    /// The changes that have not started.
    pub(crate) steps: PlanSteps,
    /// The reason why the changes are blocked, and the remedy. `None` if they are proceeding.
    pub(crate) waits_for: Option<String>,
}

/// Whether a forecast shows the changes of a policy.
fn is_forecast(policy: Policy, scales_groups: bool) -> bool {
    match policy {
        Policy::Repair
        | Policy::Shrink
        | Policy::PlannedReplicas
        | Policy::Replicas
        | Policy::Ranges
        | Policy::FillGroups
        | Policy::EmptyGroup
        | Policy::PlannedMoves
        | Policy::Balance => true,
        Policy::AddGroups | Policy::RemoveGroup => scales_groups,
        // These depend on future requests.
        Policy::Operator | Policy::Colocation | Policy::Splits => false,
        // These move no data.
        Policy::UnreadableLeader | Policy::OracleZone | Policy::LeaderZone | Policy::Leaders => {
            false
        }
    }
}

#[cfg(test)]
pub(crate) fn forecast(catalog: &Catalog, health: &Health, limits: PlannerLimits) -> Forecast {
    forecast_until(catalog, health, limits, &|| false)
}

/// Simulates repairs and the scheduler without changing the catalog, as if nothing held the proposals back. Every planning
/// step checks `is_cancelled` first, and the result of a cancelled forecast is incomplete.
pub(crate) fn forecast_until(
    catalog: &Catalog,
    health: &Health,
    limits: PlannerLimits,
    is_cancelled: &dyn Fn() -> bool,
) -> Forecast {
    let mut unhindered = Health {
        usable: health.usable.clone(),
        dead: health.dead.clone(),
        silent: health.silent.clone(),
        impaired: health.impaired.clone(),
        overflowed: health.overflowed.clone(),
        reporting: health.reporting.clone(),
        oracle: health.oracle,
        leaders: health.leaders.clone(),
        weights: health.weights.clone(),
        steady_since: health.steady_since,
        timers: health.timers.clone(),
        ..Health::default()
    };
    let (pending, start) = (catalog.pending(), settled(catalog));
    // A plan cannot include a vnode that is moving.
    let mut moving = VnodeSet::new();
    for known in pending.moves.values() {
        moving.union_with(&known.vnodes.homes());
    }
    unhindered.weights.colocated.union_with(&moving);
    // The changes that are due precede those that wait for a timer.
    let (mut future, mut steps) = (start.clone(), PlanSteps::default());
    simulate(&mut future, &unhindered, limits, &mut steps, is_cancelled);
    unhindered.timers = Timers::ignored();
    if let Some(manual) = catalog.manual_placement() {
        future.apply(Command::Plans(PlanCommand::Release(manual.plan)));
    }
    simulate(&mut future, &unhindered, limits, &mut steps, is_cancelled);
    steps.moves = net_moves(&start, &future, &moving);
    steps.has_range_moves = catalog.has_range_moves();
    let kept = Vec::from_iter(planner::receiving_groups(&future));
    let groups = planner::receiving_groups(&start);
    steps.removed_groups = groups.filter(|id| !kept.contains(id)).collect();

    // Groups that are still starting have no proposals yet.
    let constraints = Constraints::new(catalog, health, limits);
    let current = decisions(&start, health, &constraints, limits.is_auto);
    let proceeds = current
        .iter()
        .any(|it| it.wait_reason.is_none_or(WaitReason::is_queued));
    // A blocked change of the number of groups may have no steps, so only this text announces it.
    let is_relevant =
        |it: &&Decision| steps.changes() > 0 || !is_forecast(it.proposal.policy, false);
    let held = current.iter().find(is_relevant).filter(|_| !proceeds);
    let waits_for =
        held.map(Decision::explain)
            .map(|held| match held.remedy.starts_with("caucus ") {
                true => format!("{}: run `{}`", held.why, held.remedy),
                false => held.why,
            });
    Forecast { steps, waits_for }
}

/// Runs the controller until it is idle, and records its new groups and membership changes.
///
/// `health` has no lost quorum, dispute or disk limit, so admission treats all vnode moves of a policy alike. Once it admits one
/// of them, the others complete without further rounds. Replica moves complete one by one. The controller runs them concurrently,
/// and may then choose another of several equally good moves.
fn simulate(
    future: &mut Catalog,
    health: &Health,
    limits: PlannerLimits,
    steps: &mut PlanSteps,
    is_cancelled: &dyn Fn() -> bool,
) {
    let repair = |it: &Catalog| super::repair(it, health, limits);
    for _ in (0..PLAN_STEPS_MAX / 2).take_while(|_| !is_cancelled()) {
        let next = match repair(future) {
            Some(command) => Some((Policy::Repair, command)),
            None => first_admitted(future, health, limits.is_auto),
        };
        match next {
            None => return,
            Some((Policy::PlannedMoves, _)) => {
                let queue = future.pending().planned;
                *future = take(future).with_completed_moves(&queue);
            }
            Some((Policy::EmptyGroup, Command::BeginMove(first))) => {
                empty_group(future, health, first.from, is_cancelled);
            }
            Some((_, command)) => {
                if future.apply(command.clone()).response.is_err() {
                    return;
                }
                record(command, steps);
            }
        }
        // Repairs run concurrently, which affects their destinations.
        if repair(future).is_none() {
            settle(future);
        }
    }
}

/// Returns the scheduler's next command.
fn first_admitted(
    future: &Catalog,
    health: &Health,
    scales_groups: bool,
) -> Option<(Policy, Command)> {
    let mut constraints = Constraints::new(future, health, PlannerLimits::default());
    constraints.adds_groups = scales_groups;
    let stages = proposals::STAGES.into_iter();
    let stages = stages.filter(|(first, _)| is_forecast(*first, scales_groups));
    let mut decisions = stages
        .flat_map(|(_, stage)| admit(stage(future, health, &constraints.slots), &constraints));
    decisions.find_map(|it| Some((it.proposal.policy, it.command()?.clone())))
}

/// Moves all vnodes out of a group that is being removed.
fn empty_group(
    future: &mut Catalog,
    health: &Health,
    group: GroupId,
    is_cancelled: &dyn Fn() -> bool,
) {
    for _ in (0..future.owners().len()).take_while(|_| !is_cancelled()) {
        let mut moves =
            planner::empty_groups(future, &health.weights, &health.unready, &|_, _| true);
        moves.retain(|it| it.from == group);
        if moves.is_empty() {
            return;
        }
        *future = take(future).with_completed_moves(&moves);
    }
}

fn record(command: Command, steps: &mut PlanSteps) {
    if let Command::ChangeReplicas(change) = command {
        steps.replicas.push(change);
    } else if let Command::ScaleGroups(ScaleGroups::Add(groups)) = command {
        for group in groups {
            let nodes = group.replicas.iter().map(|it| it.node).collect();
            steps.new_groups.push((group.id, nodes));
        }
    }
}

/// Returns the moves that take each vnode directly to its last owner.
fn net_moves(start: &Catalog, end: &Catalog, except: &VnodeSet) -> Vec<PlannedMove> {
    let mut moves = BTreeMap::<(GroupId, GroupId), VnodeSet>::new();
    let owners = start.owners().iter().zip(end.owners());
    for (vnode, (from, to)) in (0..=u16::MAX).map(Vnode).zip(owners) {
        if from != to && !except.contains(vnode) {
            moves.entry((*from, *to)).or_default().insert(vnode);
        }
    }
    let moves = moves.into_iter();
    Vec::from_iter(moves.map(|((from, to), vnodes)| PlannedMove { from, to, vnodes }))
}

fn decisions(
    future: &Catalog,
    health: &Health,
    constraints: &Constraints<'_>,
    scales_groups: bool,
) -> Vec<Decision> {
    let mut proposals = proposals::propose(future, health, &constraints.slots);
    proposals.retain(|proposal| is_forecast(proposal.policy, scales_groups));
    admit(proposals, constraints)
}

/// Returns the catalog as it would be with all changes in progress completed and nothing blocking new ones.
pub(super) fn settled(catalog: &Catalog) -> Catalog {
    let mut future = catalog.clone();
    settle(&mut future);
    future
}

fn settle(future: &mut Catalog) {
    let pending = future.pending();
    let replicas = pending.replicas.iter().map(|(group, change)| {
        let number = change.number;
        Command::EndReplicas(ChangeId {
            group: *group,
            number,
        })
    });
    let moves = pending.moves.keys().flat_map(|number| {
        [MoveStep::Flip, MoveStep::End].map(|step| Command::StepMove(*number, step))
    });
    let starting = future.groups().filter(|it| it.state != GroupState::Active);
    let begun = Vec::from_iter(starting.map(|it| Command::ActivateGroup(it.id)));
    future.apply(Command::Pause(false));
    for command in replicas.chain(moves).chain(begun) {
        future.apply(command);
    }
    if let Some(change) = &pending.rules.change {
        future.apply(Command::StepRules(
            change.rules.version(),
            RulesStep::GiveUp,
        ));
    }
    for group in future.pending().emptying {
        let epoch = future.epoch();
        future.apply(Command::RetireGroup(RetireGroup { group, epoch }));
    }
}
