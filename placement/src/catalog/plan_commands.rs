//! The commands with which an operator starts and aborts plans.

use caucus_api::placement::plan_status::{PlanOrigin, PlanState};
use caucus_ring::{
    Epoch, GroupId, GroupState, NodeId, PlannedMove, Replica, ReplicaId, ReplicaRole, VnodeSet,
};

use super::change::{Change, HandlerResult, bounds};
use super::plan_history::{self, PlanRecord, PlanSteps};
use super::state::CatalogCluster;
use super::{
    ChangeId, ChangeReplicas, CommandOutput, GroupRecord, Refusal, SplitCommand, groups, moves,
    plan, replicas, splits,
};

/// The maximum number of membership changes and group removals in a plan.
pub(crate) const PLAN_STEPS_MAX: usize = 10_000;

/// The operation of a [`Command::Plans`](super::Command::Plans). The number in [`CommandOutput::Moving`] is the plan's ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanCommand {
    /// Starts a plan that was made at this epoch, and supersedes the running one. The plan runs even during a pause.
    Apply(Epoch, PlanSteps),
    /// Starts a manual move, as a plan of its own.
    MoveVnodes(PlannedMove),
    /// Starts a manual membership change. It has no plan record.
    MoveReplica(ChangeReplicas),
    /// Pauses rebalancing, and aborts all plans, all splits and all moves that have not flipped.
    Abort,
    /// Ends the manual placement, unless another plan or move has followed the one with this ID.
    Release(u64),
    /// Aborts the applied plan with this ID, because it needs a dead node. Its running moves continue.
    Abandon(u64),
}

pub(super) fn apply(
    cluster: &mut CatalogCluster,
    command: PlanCommand,
    now: Epoch,
) -> HandlerResult {
    // A step can be rejected after another one has taken effect.
    let mut next = cluster.clone();
    let output = match command {
        PlanCommand::Apply(made, steps) => start(&mut next, steps, made, now)?,
        PlanCommand::MoveVnodes(step) => move_vnodes(&mut next, step)?,
        PlanCommand::MoveReplica(step) => move_replica(&mut next, step)?,
        PlanCommand::Abort => {
            moves::pause(&mut next, true)?;
            abort(&mut next);
            splits::apply(&mut next, SplitCommand::Cancel)?;
            CommandOutput::Done
        }
        PlanCommand::Abandon(id) => {
            if next.plans.applied().is_some_and(|it| it.id == id) {
                next.pending.planned.clear();
                next.plans.end_current(PlanState::Aborted);
            }
            CommandOutput::Done
        }
        PlanCommand::Release(id) => {
            next.plans.manual.take_if(|it| it.plan == id);
            CommandOutput::Done
        }
    };
    plan_history::settle(&mut next);
    let change = if next.pending != cluster.pending
        || next.groups != cluster.groups
        || next.splits != cluster.splits
    {
        Change::Map
    } else if next != *cluster {
        Change::Hidden
    } else {
        Change::Nothing
    };
    *cluster = next;
    Ok((output, change))
}

fn start(
    cluster: &mut CatalogCluster,
    mut steps: PlanSteps,
    made: Epoch,
    now: Epoch,
) -> Result<CommandOutput, Refusal> {
    steps.moves.retain(|step| !step.vnodes.is_empty());
    let is_paused = cluster.pending.is_paused;
    if let Some(known) = cluster.plans.applied()
        && known.remaining == steps
        && known.ignores_pause == is_paused
    {
        return Ok(CommandOutput::Moving(known.id));
    }
    if made != now && steps != PlanSteps::of_moves(cluster.pending.planned.clone()) {
        return Err(Refusal::StalePlan { made, now });
    }
    // An earlier attempt may have created the groups.
    steps.new_groups.retain(|(id, _)| *id >= cluster.next_group);
    if steps.changes() == 0 {
        if !std::mem::take(&mut cluster.pending.planned).is_empty() {
            cluster.plans.end_current(PlanState::Superseded);
        }
        return Ok(CommandOutput::Done);
    }
    for (id, nodes) in &steps.new_groups {
        create_group(cluster, *id, nodes)?;
    }
    rehearse(cluster.clone(), &steps)?;
    let id = cluster.take_change_number();
    protect(cluster, id, &steps.moves);
    cluster.pending.planned.clone_from(&steps.moves);
    // The planned shares assume that the moves in progress complete.
    let running = cluster.pending.moves.values();
    steps.moves.extend(running.map(|known| PlannedMove {
        from: known.from,
        to: known.to,
        vnodes: known.vnodes.homes(),
    }));
    cluster.plans.end_current(PlanState::Superseded);
    cluster.plans.records.push(PlanRecord {
        ignores_pause: is_paused,
        ..PlanRecord::new(id, PlanOrigin::Apply, steps)
    });
    Ok(CommandOutput::Moving(id))
}

fn create_group(
    cluster: &mut CatalogCluster,
    id: GroupId,
    nodes: &[NodeId],
) -> Result<(), Refusal> {
    if id != cluster.next_group {
        return Err(Refusal::UnknownGroup(id));
    }
    let numbered = (cluster.next_replica.0..=u64::MAX).zip(nodes);
    let replicas = numbered.map(|(replica, node)| Replica {
        id: ReplicaId(replica),
        node: *node,
        role: ReplicaRole::Voter,
    });
    let record = GroupRecord {
        id,
        replicas: replicas.collect(),
        vnodes: VnodeSet::new(),
    };
    groups::create(cluster, vec![record]).map(drop)
}

/// Validates the steps on a copy of the cluster.
fn rehearse(mut cluster: CatalogCluster, steps: &PlanSteps) -> Result<(), Refusal> {
    let count = (steps.replicas.len() + steps.removed_groups.len()) as u64;
    bounds("the number of steps", count, 0, PLAN_STEPS_MAX as u64)?;
    for group in cluster.groups.values_mut() {
        group.state = GroupState::Active;
    }
    for step in &steps.replicas {
        let group = step.group;
        if let Some(number) = cluster.pending.replicas.get(&group).map(|it| it.number) {
            replicas::end(&mut cluster, ChangeId { group, number })?;
        }
        if !plan_history::is_in_effect(&cluster, step) {
            replicas::change(&mut cluster, *step)?;
        }
    }
    for group in &steps.removed_groups {
        moves::empty(&mut cluster, *group, true)?;
    }
    plan::check(&cluster, &steps.moves)
}

fn move_vnodes(cluster: &mut CatalogCluster, step: PlannedMove) -> Result<CommandOutput, Refusal> {
    let (CommandOutput::Moving(id), _) = moves::begin(cluster, step.clone())? else {
        return Ok(CommandOutput::Done);
    };
    let steps = PlanSteps::of_moves(vec![step]);
    let is_repeated =
        |it: &&PlanRecord| it.origin == PlanOrigin::VnodeMove && it.remaining == steps;
    if let Some(known) = cluster.plans.records.iter().find(is_repeated) {
        return Ok(CommandOutput::Moving(known.id));
    }
    protect(cluster, id, &steps.moves);
    let record = PlanRecord::new(id, PlanOrigin::VnodeMove, steps);
    cluster.plans.records.push(record);
    Ok(CommandOutput::Moving(id))
}

fn move_replica(
    cluster: &mut CatalogCluster,
    step: ChangeReplicas,
) -> Result<CommandOutput, Refusal> {
    let (output, _) = replicas::change(cluster, step)?;
    if let CommandOutput::Changing(number) = output {
        let manual = cluster.plans.manual.get_or_insert_default();
        manual.plan = number;
        let exists = |id: &GroupId| *id == GroupId::PLACEMENT || cluster.groups.contains_key(id);
        manual.memberships.retain(exists);
        manual.memberships.insert(step.group);
    }
    Ok(output)
}

/// Keeps automatic rebalancing from reversing an operator's moves.
fn protect(cluster: &mut CatalogCluster, plan: u64, steps: &[PlannedMove]) {
    for step in steps {
        let manual = cluster.plans.manual.get_or_insert_default();
        manual.plan = plan;
        manual.sources.retain(|id| cluster.groups.contains_key(id));
        manual.sources.insert(step.from);
        // A group that has only fixed vnodes could not give the next new group its share.
        if cluster.owners.contains(&step.to) {
            manual.vnodes.union_with(&step.vnodes);
        }
    }
}

fn abort(cluster: &mut CatalogCluster) {
    cluster.pending.planned.clear();
    cluster.pending.moves.retain(|_, known| known.is_flipped);
    let mut records = std::mem::take(&mut cluster.plans.records);
    for record in records.iter_mut().filter(|it| it.is_running()) {
        // A flip is irreversible, so a plan that only awaits the cleanup still completes.
        let mut unfinished = record.remaining.clone();
        unfinished.moves.retain(|step| {
            let mut vnodes = step.vnodes.iter();
            !vnodes.all(|vnode| plan_history::has_arrived(cluster, step, vnode))
        });
        if unfinished.changes() > 0 {
            record.remaining = unfinished;
            record.end(PlanState::Aborted);
        }
    }
    cluster.plans.records = records;
}
