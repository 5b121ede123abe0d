//! The running and the recent plans.
//!
//! A plan's record holds the steps that remain. After every change of the map, [`settle`] compares them with the catalog, so
//! the outcome does not depend on which command has completed or displaced a step.

use std::collections::BTreeSet;

use caucus_api::placement::plan_status::{PlanOrigin, PlanState};
use caucus_ring::{GroupId, NodeId, PlannedMove, Vnode, VnodeSet};

use super::state::CatalogCluster;
use super::{Catalog, ChangeReplicas, Command, PlanCommand, Refusal, moves, replicas};

/// The number of finished plans that the catalog retains. Only one plan runs, apart from one manual move per group.
const FINISHED_PLANS_MAX: usize = 100;

/// Everything that a plan does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanSteps {
    /// The groups to create, each with the nodes of its replicas.
    pub new_groups: Vec<(GroupId, Vec<NodeId>)>,
    /// The membership changes. Those of one group run in this order.
    pub replicas: Vec<ChangeReplicas>,
    /// The vnode moves. They may run in smaller batches.
    pub moves: Vec<PlannedMove>,
    /// Whether the plan includes the unfinished splits and merges.
    pub has_range_moves: bool,
    /// The groups to remove after all other steps.
    pub removed_groups: Vec<GroupId>,
}

impl PlanSteps {
    pub(crate) fn of_moves(moves: Vec<PlannedMove>) -> PlanSteps {
        PlanSteps {
            moves,
            ..PlanSteps::default()
        }
    }

    /// Counts the vnodes, replicas and groups. All range moves count as one change.
    pub(crate) fn changes(&self) -> u64 {
        let vnodes: usize = self.moves.iter().map(|it| it.vnodes.len()).sum();
        let groups = self.new_groups.len() + self.removed_groups.len();
        (vnodes + groups + self.replicas.len()) as u64 + u64::from(self.has_range_moves)
    }
}

/// A plan that has started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlanRecord {
    pub(crate) id: u64,
    pub(crate) origin: PlanOrigin,
    pub(crate) state: PlanState,
    pub(crate) changes: u64,
    pub(crate) changes_left: u64,
    /// Empty once the plan has ended.
    pub(crate) remaining: PlanSteps,
    /// Whether the plan was applied during the current pause.
    pub(crate) ignores_pause: bool,
}

impl PlanRecord {
    pub(super) fn new(id: u64, origin: PlanOrigin, steps: PlanSteps) -> PlanRecord {
        PlanRecord {
            id,
            origin,
            state: PlanState::Running,
            changes: steps.changes(),
            changes_left: steps.changes(),
            remaining: steps,
            ignores_pause: false,
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.state == PlanState::Running
    }

    /// Whether the queue of planned moves belongs to this plan.
    fn owns_queue(&self) -> bool {
        self.is_running() && self.origin != PlanOrigin::VnodeMove
    }

    pub(super) fn end(&mut self, outcome: PlanState) {
        self.changes_left = std::mem::take(&mut self.remaining).changes();
        (self.state, self.ignores_pause) = (outcome, false);
    }
}

/// The result of recent operator plans and moves, which automatic rebalancing must not reverse.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ManualPlacement {
    /// The ID of the last of those plans and moves.
    pub(crate) plan: u64,
    pub(crate) vnodes: VnodeSet,
    /// The groups that have lost vnodes. Such a group is not new, even if it is empty.
    pub(crate) sources: BTreeSet<GroupId>,
    /// The groups whose replicas an operator has moved.
    pub(crate) memberships: BTreeSet<GroupId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PlanHistory {
    /// The finished plans in the order of their ends, and then the running plans.
    pub(super) records: Vec<PlanRecord>,
    pub(super) manual: Option<ManualPlacement>,
}

impl PlanHistory {
    pub(super) fn applied(&self) -> Option<&PlanRecord> {
        let mut records = self.records.iter();
        records.find(|it| it.is_running() && it.origin == PlanOrigin::Apply)
    }

    /// Ends the plan that owns the queue of planned moves.
    pub(super) fn end_current(&mut self, outcome: PlanState) {
        for record in self.records.iter_mut().filter(|it| it.owns_queue()) {
            record.end(outcome);
        }
    }
}

impl Catalog {
    pub(crate) fn plans(&self) -> impl Iterator<Item = &PlanRecord> {
        self.cluster.iter().flat_map(|it| &it.plans.records)
    }

    /// Returns the running plan, if an operator has applied it.
    pub(crate) fn applied_plan(&self) -> Option<&PlanRecord> {
        self.cluster.as_ref()?.plans.applied()
    }

    /// Returns the membership changes of the applied plan that are due, in their order. The record drops a completed step only
    /// after all earlier ones, so a group's next step must wait until then: it could make the completed one look unfinished.
    pub(crate) fn due_replica_steps(&self) -> impl Iterator<Item = ChangeReplicas> {
        let mut groups = BTreeSet::new();
        let steps = self.applied_plan().into_iter();
        let steps = steps.flat_map(|it| it.remaining.replicas.iter().copied());
        steps.filter(move |step| {
            let is_done = |cluster: &CatalogCluster| is_in_effect(cluster, step);
            groups.insert(step.group) && !self.cluster.as_ref().is_some_and(is_done)
        })
    }

    /// Returns the command that ends the applied plan, if that plan still has to place a replica on a `dead` node, or if
    /// one of its concurrent steps is being rolled back. The catalog itself notices only the rollback of the first step.
    pub(crate) fn abandon_plan(&self, dead: &BTreeSet<NodeId>) -> Option<Command> {
        let (plan, cluster) = (self.applied_plan()?, self.cluster.as_ref()?);
        let moved = plan.remaining.replicas.iter().filter_map(|it| it.to);
        let created = plan.remaining.new_groups.iter().flat_map(|it| &it.1);
        let is_blocked = moved.chain(created.copied()).any(|it| dead.contains(&it))
            || self
                .due_replica_steps()
                .any(|it| is_rolled_back(cluster, it));
        is_blocked.then_some(Command::Plans(PlanCommand::Abandon(plan.id)))
    }

    pub(crate) fn manual_placement(&self) -> Option<&ManualPlacement> {
        self.cluster.as_ref()?.plans.manual.as_ref()
    }

    /// Returns the manual placement, if it includes vnode moves.
    pub(crate) fn manual_vnodes(&self) -> Option<&ManualPlacement> {
        self.manual_placement().filter(|it| !it.sources.is_empty())
    }

    pub(crate) fn has_manual_replicas(&self, group: GroupId) -> bool {
        let manual = self.manual_placement();
        manual.is_some_and(|it| it.memberships.contains(&group))
    }

    /// Whether a split or a merge is unfinished.
    pub(crate) fn has_range_moves(&self) -> bool {
        self.cluster.as_ref().is_some_and(has_range_moves)
    }
}

fn has_range_moves(cluster: &CatalogCluster) -> bool {
    cluster.splits.directories.iter().any(|directory| {
        let owner = cluster.owners[usize::from(directory.vnode.0)];
        !directory.remaining_moves(owner).is_empty()
    })
}

/// Records the progress and the outcomes of the running plans. This can change the map.
pub(super) fn settle(cluster: &mut CatalogCluster) {
    if !cluster.replay_rules().records_plans() {
        return;
    }
    let mut records = std::mem::take(&mut cluster.plans.records);
    // The scheduler has queued these moves, or an earlier release has left them without a record.
    if !cluster.pending.planned.is_empty() && !records.iter().any(PlanRecord::owns_queue) {
        let steps = PlanSteps::of_moves(cluster.pending.planned.clone());
        let id = cluster.take_change_number();
        records.push(PlanRecord::new(id, PlanOrigin::Automatic, steps));
    }
    for record in records.iter_mut().filter(|it| it.is_running()) {
        discard_completed(cluster, &mut record.remaining);
        record.changes_left = record.remaining.changes();
        if let Some(outcome) = conclude(cluster, record) {
            if record.owns_queue() {
                cluster.pending.planned.clear();
            }
            record.end(outcome);
        }
    }
    records.sort_by_key(PlanRecord::is_running);
    let finished = records.partition_point(|it| !it.is_running());
    cluster.plans.records = records.split_off(finished.saturating_sub(FINISHED_PLANS_MAX));
}

fn discard_completed(cluster: &CatalogCluster, steps: &mut PlanSteps) {
    let is_starting = |id: GroupId| matches!(cluster.check_active(id), Err(Refusal::Changing(_)));
    steps.new_groups.retain(|(id, _)| is_starting(*id));
    let done = steps.replicas.iter();
    let done = done.take_while(|it| is_in_effect(cluster, it)).count();
    steps.replicas = steps.replicas.split_off(done);
    for step in &mut steps.moves {
        let moving = moving_from(cluster, step.from);
        let remains = |it: &Vnode| moving.contains(*it) || !has_arrived(cluster, step, *it);
        let vnodes: VnodeSet = step.vnodes.iter().filter(remains).collect();
        step.vnodes = vnodes;
    }
    steps.moves.retain(|step| !step.vnodes.is_empty());
    steps.has_range_moves = steps.has_range_moves && has_range_moves(cluster);
}

/// Returns the outcome of a plan that can make no more progress. Starts the removals of groups if only they remain.
fn conclude(cluster: &mut CatalogCluster, record: &mut PlanRecord) -> Option<PlanState> {
    let is_queued = record.owns_queue() && !cluster.pending.planned.is_empty();
    let steps = &mut record.remaining;
    if let Some(next) = steps.replicas.first() {
        return failure_of(cluster, *next);
    }
    let is_moving = steps.moves.iter().any(|step| {
        let moving = moving_from(cluster, step.from);
        !moving.intersection(&step.vnodes).is_empty()
    });
    if is_queued || is_moving || steps.has_range_moves || !steps.new_groups.is_empty() {
        return None;
    }
    if let Some(step) = steps.moves.first() {
        let mut vnodes = step.vnodes.iter();
        let is_back = vnodes.all(|vnode| owner(cluster, vnode) == Some(step.from));
        return Some(match is_back && !is_leaving(cluster, step.to) {
            true => PlanState::Aborted,
            false => PlanState::Superseded,
        });
    }
    let removed = &mut steps.removed_groups;
    removed.retain(|group| moves::empty(cluster, *group, true).is_err());
    Some(match removed.is_empty() {
        true => PlanState::Completed,
        false => PlanState::Superseded,
    })
}

/// Returns the outcome of a plan whose next membership change is being rolled back, or has become impossible.
fn failure_of(cluster: &CatalogCluster, step: ChangeReplicas) -> Option<PlanState> {
    if cluster.pending.replicas.contains_key(&step.group) {
        return is_rolled_back(cluster, step).then_some(PlanState::Aborted);
    }
    match replicas::change(&mut cluster.clone(), step) {
        Ok(_) | Err(Refusal::Changing(_)) => None,
        Err(_) => Some(PlanState::Superseded),
    }
}

fn is_rolled_back(cluster: &CatalogCluster, step: ChangeReplicas) -> bool {
    let change = cluster.pending.replicas.get(&step.group);
    let group = change.and_then(|_| cluster.group(step.group));
    let leaves = change.and_then(|it| group.as_ref()?.replica(it.leaves?));
    leaves.is_some_and(|it| Some(it.node) == step.to && !it.role.votes())
}

/// Whether a membership change is complete. A drain or a repair does not wait for a plan, and may choose another destination.
pub(super) fn is_in_effect(cluster: &CatalogCluster, step: &ChangeReplicas) -> bool {
    let Some(group) = cluster.group(step.group) else {
        return false;
    };
    let has_replica = |node: NodeId| group.replica_on(node).is_some();
    let is_drained =
        |node: NodeId| cluster.pending.draining.contains(&node) || cluster.removed.contains(&node);
    let has_enough = group.replicas.len() >= cluster.replicas_wanted(step.group);
    !cluster.pending.replicas.contains_key(&step.group)
        && !step.from.is_some_and(has_replica)
        && (step.to.is_none_or(has_replica) || step.from.map_or(has_enough, is_drained))
}

/// Whether a vnode has its new owner. The removal of a group does not wait for a plan, and may choose another destination.
pub(super) fn has_arrived(cluster: &CatalogCluster, step: &PlannedMove, vnode: Vnode) -> bool {
    let owner = owner(cluster, vnode);
    owner == Some(step.to) || (owner != Some(step.from) && is_leaving(cluster, step.from))
}

fn owner(cluster: &CatalogCluster, vnode: Vnode) -> Option<GroupId> {
    cluster.owners.get(usize::from(vnode.0)).copied()
}

fn is_leaving(cluster: &CatalogCluster, group: GroupId) -> bool {
    cluster.pending.emptying.contains(&group) || !cluster.groups.contains_key(&group)
}

fn moving_from(cluster: &CatalogCluster, group: GroupId) -> VnodeSet {
    let known = cluster.pending.moves.values().find(|it| it.from == group);
    known.map(|it| it.vnodes.homes()).unwrap_or_default()
}
