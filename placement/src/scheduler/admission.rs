//! Admission: the constraints that all policies share.

use std::collections::BTreeSet;

use caucus_ring::{GroupId, GroupState, NodeId, PendingChanges, PlannedMove, SplitMode};

use super::policy::{Condition, StoppedBy};
use super::slots::CAUTIOUS_COPIES_MAX;
use super::{Action, CopySlots, Health, Policy, Proposal, WaitReason, proposals};
use crate::catalog::{Catalog, ChangeReplicas, Command, PlanSteps, Refusal};
use crate::planner::{self, PlannerLimits};

/// A proposal, and the reason why it is not admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Decision {
    pub(crate) proposal: Proposal,
    pub(crate) wait_reason: Option<WaitReason>,
    /// The cause of [`WaitReason::Rejected`].
    pub(crate) refusal: Option<Refusal>,
}

impl Decision {
    pub(crate) fn rejected(proposal: Proposal, refusal: Refusal) -> Decision {
        Decision {
            proposal,
            wait_reason: Some(WaitReason::Rejected),
            refusal: Some(refusal),
        }
    }

    /// Returns the command of an admitted proposal.
    pub(crate) fn command(&self) -> Option<&Command> {
        match (&self.proposal.action, self.wait_reason) {
            (Action::Command(command), None) => Some(command),
            (Action::Command(_) | Action::Transfer { .. }, _) => None,
        }
    }
}

/// Decides on proposals in the order of their priority. A round admits one command, because that command changes the
/// catalog on which the other proposals are based, and one leadership transfer per node. The next round follows at once, so
/// the changes themselves run concurrently.
pub(crate) fn admit(proposals: Vec<Proposal>, constraints: &Constraints<'_>) -> Vec<Decision> {
    admit_unless(proposals, constraints, |_| None)
}

/// Like [`admit`], but a command with a `refusal` leaves its turn to the next one.
pub(super) fn admit_unless(
    mut proposals: Vec<Proposal>,
    constraints: &Constraints<'_>,
    refusal: impl Fn(&Command) -> Option<Refusal>,
) -> Vec<Decision> {
    proposals.sort_by_key(|proposal| proposal.policy);
    let mut taken = BTreeSet::<Option<NodeId>>::new();
    let decide = |proposal: Proposal| {
        let slot = match proposal.action {
            Action::Transfer { group, from, .. } if group != GroupId::PLACEMENT => Some(from),
            Action::Transfer { .. } | Action::Command(_) => None,
        };
        let wait_reason = constraints.wait_reason(&proposal);
        if let (Action::Command(command), None) = (&proposal.action, wait_reason)
            && !taken.contains(&slot)
            && let Some(refusal) = refusal(command)
        {
            return Decision::rejected(proposal, refusal);
        }
        let wait_reason =
            wait_reason.or_else(|| (!taken.insert(slot)).then_some(WaitReason::Priority));
        Decision {
            proposal,
            wait_reason,
            refusal: None,
        }
    };
    proposals.into_iter().map(decide).collect()
}

/// The state of the cluster that admission depends on.
pub(crate) struct Constraints<'a> {
    catalog: &'a Catalog,
    pending: PendingChanges,
    health: &'a Health,
    live: BTreeSet<NodeId>,
    limits: PlannerLimits,
    pub(super) slots: CopySlots<'a>,
    /// Whether the cluster adds the groups that its nodes call for. Some forecasts leave those groups out.
    pub(super) adds_groups: bool,
}

impl<'a> Constraints<'a> {
    pub(crate) fn new(catalog: &'a Catalog, health: &'a Health, limits: PlannerLimits) -> Self {
        let pending = catalog.pending();
        Constraints {
            catalog,
            slots: CopySlots::new(catalog, &pending, health, limits),
            adds_groups: true,
            pending,
            health,
            live: health.live(),
            limits,
        }
    }

    /// Returns the first constraint that a proposal violates. Those that need an operator come first.
    pub(crate) fn wait_reason(&self, proposal: &Proposal) -> Option<WaitReason> {
        let (action, rules) = (&proposal.action, proposal.policy.rules());
        if proposal.policy == Policy::Operator {
            // The catalog itself rejects a command that a running move forbids.
            return self.pin(proposal).or_else(|| self.fitness(action));
        }
        let waits = |conditions: &[Condition]| {
            let found = conditions.iter().find(|it| self.is_in(**it, action));
            found.copied().map(WaitReason::Waits)
        };
        self.safety(action)
            .or_else(|| self.dispute(action))
            .or_else(|| self.pin(proposal))
            .or_else(|| self.switch(proposal.policy))
            .or_else(|| self.fitness(action))
            .or_else(|| self.health.copy_hold(self.catalog, &self.pending, action))
            .or_else(|| self.planned_change(proposal))
            .or_else(|| waits(rules.waits_for))
            .or_else(|| self.lost_quorum(action))
            .or_else(|| self.concurrency(action))
            .or_else(|| self.operator_priority(proposal))
            .or_else(|| self.health.zone_hold(self.catalog, proposal))
            .or_else(|| waits(&[Condition::Resharding]))
            .or_else(|| self.health.timers.wait_reason(proposal))
            .or_else(|| self.unknown_dispute(action))
    }

    fn safety(&self, action: &Action) -> Option<WaitReason> {
        match action {
            Action::Transfer { .. } => None,
            Action::Command(command)
                if (self.catalog.accounts().following().is_active || self.health.is_deposing)
                    && matches!(
                        command,
                        Command::BeginMove(_)
                            | Command::Split(_)
                            | Command::ScaleGroups(_)
                            | Command::Plan(_)
                    ) =>
            {
                Some(WaitReason::Following)
            }
            Action::Command(_) => {
                (!self.health.contradicted.is_empty()).then_some(WaitReason::LostWrites)
            }
        }
    }

    /// Leaves the replicas, the keys and the leader of a disputed group where they are.
    fn dispute(&self, action: &Action) -> Option<WaitReason> {
        let changed = action.changed_group().map(|group| (group, group));
        let (from, to) = changed.or(action.moved_between())?;
        let mut groups = [from, to].into_iter();
        let disputed = groups.find(|it| self.health.disputed.contains(it));
        disputed.map(WaitReason::Disputed)
    }

    /// A move deletes keys from all replicas of its source, and a new leader learns of disputes only from the reports.
    fn unknown_dispute(&self, action: &Action) -> Option<WaitReason> {
        action.moved_between()?;
        self.health
            .awaits_reports
            .then_some(WaitReason::AwaitsReports)
    }

    /// Protects the layout of a directory that an operator has chosen, or that its transactions need.
    fn pin(&self, proposal: &Proposal) -> Option<WaitReason> {
        let target = proposal.action.split_target()?;
        let splits = self.catalog.splits();
        let is_split = !target.ranges.is_empty();
        match splits.directory(&target.prefix).map(|known| known.mode) {
            Some(SplitMode::Pinned) if is_split => Some(WaitReason::Pinned),
            _ if !target.is_automatic => None,
            Some(SplitMode::Pinned) => Some(WaitReason::Pinned),
            Some(SplitMode::Manual) => Some(WaitReason::ManualRanges),
            Some(SplitMode::Auto) | None if !splits.is_auto => Some(WaitReason::SplitsDisabled),
            Some(SplitMode::Auto) | None => {
                let vnode = self.catalog.cluster_map()?.vnode(&target.prefix);
                (is_split && self.health.weights.colocated.contains(vnode))
                    .then_some(WaitReason::Colocated)
            }
        }
    }

    /// Keeps automatic changes from disturbing an operator's plan, and from reversing an operator's moves.
    fn operator_priority(&self, proposal: &Proposal) -> Option<WaitReason> {
        let Action::Command(command) = &proposal.action else {
            return None;
        };
        let is_automatic = proposal.policy.rules().stopped_by == StoppedBy::PauseOrSetting;
        // A split changes neither the owner of a vnode nor a replica.
        if !is_automatic || proposal.policy == Policy::Splits {
            return None;
        }
        // A replica move can free the space that the plan waits for.
        if let Some(plan) = self.catalog.applied_plan()
            && !(proposal.policy == Policy::Replicas && self.waits_for_space(&plan.remaining))
            && !(proposal.policy == Policy::Colocation && self.waits_for_quorum(&plan.remaining))
        {
            return Some(WaitReason::AppliedPlan(plan.id));
        }
        if let (Policy::Replicas, Command::ChangeReplicas(change)) = (proposal.policy, command) {
            let is_placed = self.catalog.has_manual_replicas(change.group);
            return is_placed.then_some(WaitReason::ManualPlacement);
        }
        let placed = &self.catalog.manual_vnodes()?.vnodes;
        let moves_placed =
            matches!(command, Command::BeginMove(it) if !it.vnodes.intersection(placed).is_empty());
        (moves_placed || proposal.policy == Policy::Balance).then_some(WaitReason::ManualPlacement)
    }

    /// Whether a plan has only vnode moves left, and all of them wait for a group without a quorum.
    fn waits_for_quorum(&self, steps: &PlanSteps) -> bool {
        let blocked = self.health.blocked_groups(&self.pending);
        let is_blocked = |it: &PlannedMove| blocked.contains(&it.from) || blocked.contains(&it.to);
        *steps == PlanSteps::of_moves(steps.moves.clone()) && steps.moves.iter().all(is_blocked)
    }

    /// Whether a plan has only vnode moves left, and none of their next batches fits on its destination.
    fn waits_for_space(&self, steps: &PlanSteps) -> bool {
        let is_too_large = |planned: &PlannedMove| {
            let vnodes = self.health.weights.first(planned.vnodes.iter());
            let begin = Action::Command(Command::BeginMove(PlannedMove { vnodes, ..*planned }));
            let wait_reason = self.health.copy_hold(self.catalog, &self.pending, &begin);
            matches!(wait_reason, Some(WaitReason::CopyTooLarge { .. }))
        };
        *steps == PlanSteps::of_moves(steps.moves.clone())
            && !self.pending.planned.is_empty()
            && self.pending.planned.iter().all(is_too_large)
    }

    fn switch(&self, policy: Policy) -> Option<WaitReason> {
        if let Some(plan) = self.catalog.applied_plan().filter(|it| it.ignores_pause)
            && (matches!(policy, Policy::PlannedReplicas | Policy::PlannedMoves)
                || (policy == Policy::Ranges && plan.remaining.has_range_moves))
        {
            return None;
        }
        // The removal of groups continues, but must not keep every node busy.
        if policy == Policy::EmptyGroup && self.pending.is_paused {
            let is_busy = self.health.running_moves(&self.pending) >= CAUTIOUS_COPIES_MAX;
            return is_busy.then_some(WaitReason::Waits(Condition::Move));
        }
        let stopped_by = policy.rules().stopped_by;
        if stopped_by == StoppedBy::PauseOrSetting && !self.limits.is_auto {
            return Some(WaitReason::AutoDisabled);
        }
        (stopped_by >= StoppedBy::Pause && self.pending.is_paused).then_some(WaitReason::Paused)
    }

    /// A change that cannot finish would hold up the other changes of its groups.
    fn fitness(&self, action: &Action) -> Option<WaitReason> {
        if let Some((from, to)) = action.moved_between() {
            let mut groups = [from, to].into_iter();
            let lacking = groups.find(|group| self.health.without_quorum.contains(group));
            let is_full = self.health.unready.contains(&to);
            return lacking
                .map(WaitReason::NoQuorum)
                .or(is_full.then_some(WaitReason::NoSpace(to)));
        }
        match action {
            Action::Transfer { to, .. } => self.absence(*to),
            Action::Command(Command::ChangeReplicas(change)) => self.membership(change),
            Action::Command(_) => None,
        }
    }

    /// A membership change cannot proceed without a quorum. Only an operator may start it anyway.
    fn lost_quorum(&self, action: &Action) -> Option<WaitReason> {
        let Action::Command(Command::ChangeReplicas(change)) = action else {
            return None;
        };
        let is_lost = self.health.without_quorum.contains(&change.group);
        is_lost.then_some(WaitReason::NoQuorum(change.group))
    }

    fn absence(&self, node: NodeId) -> Option<WaitReason> {
        self.catalog.node(node)?;
        self.health
            .barrier(node)
            .filter(|_| !self.live.contains(&node))
    }

    /// The catalog rejects an unknown group or node.
    fn membership(&self, change: &ChangeReplicas) -> Option<WaitReason> {
        let placement = self.catalog.placement();
        let mut groups = self.catalog.groups().chain(&placement);
        let group = groups.find(|it| it.id == change.group)?;
        match change.to {
            // A repeated command places no replica.
            Some(to) if group.replica_on(to).is_some() => self.absence(to),
            Some(to) => {
                self.catalog.node(to)?;
                let space = self
                    .health
                    .space_barrier(self.catalog, group, change.from, to);
                self.health.barrier(to).or(space)
            }
            None => {
                let needed = change.from.filter(|it| self.health.needs_voter(group, *it));
                needed.map(|node| WaitReason::NeededVoter(group.id, node))
            }
        }
    }

    /// A node may have failed since the plan chose it, and a new leader does not know that yet.
    fn planned_change(&self, proposal: &Proposal) -> Option<WaitReason> {
        let Action::Command(Command::ChangeReplicas(change)) = &proposal.action else {
            return None;
        };
        if proposal.policy != Policy::PlannedReplicas {
            return None;
        }
        if change.to.is_some() {
            return self
                .health
                .awaits_reports
                .then_some(WaitReason::AwaitsReports);
        }
        let placement = self.catalog.placement();
        let mut groups = self.catalog.groups().chain(&placement);
        let group = groups.find(|it| it.id == change.group)?;
        if self.health.reporting.is_empty() {
            return Some(WaitReason::AwaitsReports);
        }
        let mut nodes = group.replicas.iter().map(|it| it.node);
        let silent =
            nodes.find(|it| Some(*it) != change.from && !self.health.reporting.contains(it));
        silent.map(WaitReason::UnfitNode)
    }

    fn is_in(&self, condition: Condition, action: &Action) -> bool {
        let (pending, mut groups) = (&self.pending, self.catalog.groups());
        match condition {
            Condition::ReplicaChange => match (action.moved_between(), action.changed_group()) {
                (Some((from, to)), _) => self.slots.meets_change(from, to),
                (None, Some(group)) => self.slots.is_changing(group),
                (None, None) => self.health.running_changes(pending) > 0,
            },
            Condition::Move => match action.changed_group() {
                Some(group) => self.slots.is_moving(group),
                None => self.health.running_moves(pending) > 0,
            },
            Condition::Resharding => self.only_evens_counts(action) && self.is_resharding(),
            Condition::Plan => self.health.has_startable_plan(pending),
            Condition::RuleChange => pending.rules.change.is_some(),
            Condition::GroupStart => groups.any(|group| group.state != GroupState::Active),
            Condition::GroupRemoval => !pending.emptying.is_empty(),
            Condition::NodeDown => {
                let repairable = groups.filter(|it| !self.health.without_quorum.contains(&it.id));
                let mut replicas = repairable.flat_map(|group| &group.replicas);
                replicas.any(|replica| !self.live.contains(&replica.node))
            }
            Condition::GroupUnready => !self.health.unready.is_empty(),
        }
    }

    /// Whether an action moves a data replica without improving the spread over zones, which is too urgent to wait.
    fn only_evens_counts(&self, action: &Action) -> bool {
        let Action::Command(Command::ChangeReplicas(change)) = action else {
            return false;
        };
        let (group, nodes) = (self.catalog.group(change.group), change.from.zip(change.to));
        group.zip(nodes).is_some_and(|(group, (from, to))| {
            !planner::improves_spread(self.catalog, group, from, to)
        })
    }

    /// Whether groups are about to be added, filled or emptied. Blocked work does not count, because a replica move may be its
    /// remedy.
    fn is_resharding(&self) -> bool {
        let blocked = self.health.blocked_groups(&self.pending);
        let mut all = proposals::of_resharding(self.catalog, self.health, &self.slots);
        all.retain(|it| self.adds_groups || it.policy != Policy::AddGroups);
        all.retain(|it| self.operator_priority(it).is_none());
        all.iter().any(|proposal| {
            let groups = proposal.action.moved_between();
            if groups.is_some_and(|(from, to)| blocked.contains(&from) || blocked.contains(&to)) {
                return false;
            }
            match (self.wait_reason(proposal), &proposal.action) {
                (None, Action::Command(command)) => self.catalog.refusal(command).is_none(),
                (Some(WaitReason::Delay(_) | WaitReason::Waits(Condition::ReplicaChange)), _) => {
                    true
                }
                (wait_reason, _) => {
                    wait_reason.is_some_and(|it| it.is_queued() || it == WaitReason::AwaitsReports)
                }
            }
        })
    }

    fn concurrency(&self, action: &Action) -> Option<WaitReason> {
        if let Action::Command(Command::ChangeReplicas(change)) = action {
            return self.slots.change_hold(change, 0);
        }
        let (from, to) = action.moved_between()?;
        let target = self.catalog.group(to);
        if target.is_some_and(|it| it.state != GroupState::Active) {
            return Some(WaitReason::Waits(Condition::GroupStart));
        }
        self.slots.move_hold(from, to)
    }
}
