//! The policies, their proposals, and the constraints that apply to each policy.

use std::time::Duration;

use caucus_ring::{GroupId, NodeId};

use crate::catalog::{Command, SplitCommand, SplitTarget};

/// The origin of a proposal, highest priority first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Policy {
    /// A single command of an operator.
    Operator,
    /// A repair. Repairs bypass admission, so only those that cannot start have a decision.
    Repair,
    /// Removes replicas after the replication factor was lowered.
    Shrink,
    /// Starts the membership changes of an operator's plan.
    PlannedReplicas,
    AddGroups,
    RemoveGroup,
    /// Spreads replicas over zones and nodes.
    Replicas,
    /// Moves the key ranges of a split or a merge.
    Ranges,
    /// Plans the share of groups that have no vnodes.
    FillGroups,
    /// Moves the keys out of a group that is being removed.
    EmptyGroup,
    /// Starts the moves of the committed plan.
    PlannedMoves,
    /// Plans the moves that even out the load of the groups.
    Balance,
    Colocation,
    /// Splits hot or large directories, and merges cold ones.
    Splits,
    /// Moves a leadership away from a replica with a lasting read error.
    UnreadableLeader,
    /// Moves the oracle to the preferred zone.
    OracleZone,
    /// Moves the leaders of data groups to the preferred zone.
    LeaderZone,
    /// Evens out the load that the nodes lead.
    Leaders,
}

/// A change that a policy wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proposal {
    pub(crate) policy: Policy,
    pub(crate) action: Action,
    /// The subject of the change, for operators. A directory comes last, in backticks, so that routers can hide its name.
    pub(crate) what: String,
    /// The policy's delay passes while it keeps proposing with the same key. Without a key, the delay does not pass.
    pub(crate) delay_key: Option<u64>,
}

/// The way in which a proposal takes effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Command(Command),
    /// A leadership transfer.
    Transfer {
        group: GroupId,
        from: NodeId,
        to: NodeId,
    },
}

impl Action {
    /// Returns the source and the destination of an action that starts a move.
    pub(super) fn moved_between(&self) -> Option<(GroupId, GroupId)> {
        match self {
            Action::Command(Command::BeginMove(begun)) => Some((begun.from, begun.to)),
            Action::Command(Command::Split(SplitCommand::BeginMove { from, to, .. })) => {
                Some((*from, *to))
            }
            Action::Command(_) | Action::Transfer { .. } => None,
        }
    }

    /// Returns the group whose leader or replicas an action changes.
    pub(super) fn changed_group(&self) -> Option<GroupId> {
        match self {
            Action::Transfer { group, .. } => Some(*group),
            Action::Command(Command::ChangeReplicas(change)) => Some(change.group),
            Action::Command(_) => None,
        }
    }

    /// Returns the target of an action that splits, merges or pins a directory.
    pub(super) fn split_target(&self) -> Option<&SplitTarget> {
        match self {
            Action::Command(Command::Split(SplitCommand::SetTarget(target))) => Some(target),
            Action::Command(_) | Action::Transfer { .. } => None,
        }
    }
}

impl Proposal {
    pub(crate) fn new(policy: Policy, what: String, command: Command) -> Proposal {
        Proposal {
            policy,
            action: Action::Command(command),
            what,
            delay_key: Some(0),
        }
    }
}

/// A condition of the cluster that a policy waits out. A change of specific groups waits only for the membership changes and
/// moves that it would meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    ReplicaChange,
    Move,
    Plan,
    RuleChange,
    GroupStart,
    GroupRemoval,
    /// A node is down that has a replica of a group with a quorum. Repairs have priority, and the node may still return.
    NodeDown,
    /// A group lacks a quorum or disk space, so the moves to it or from it could not finish.
    GroupUnready,
    /// Groups are being added, filled or emptied. A replica that moved before that would carry keys that move again.
    Resharding,
}

/// The switches that stop a policy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StoppedBy {
    Nothing,
    Pause,
    /// A pause, or `balance.auto = false`.
    PauseOrSetting,
}

/// The constraints of one policy.
pub(super) struct PolicyRules {
    pub(super) stopped_by: StoppedBy,
    pub(super) waits_for: &'static [Condition],
    /// The time for which a change must have been wanted.
    pub(super) delay: Duration,
    /// The minimum time since the last change of this kind. A leadership transfer waits only for the same transfer.
    pub(super) cooldown: Duration,
}

impl Policy {
    pub(super) fn rules(self) -> PolicyRules {
        use Condition::{
            GroupRemoval, GroupStart, GroupUnready, Move, NodeDown, Plan, ReplicaChange, RuleChange,
        };
        use StoppedBy::{Nothing, Pause, PauseOrSetting};
        const MOVING: &[Condition] = &[ReplicaChange, RuleChange];
        // Lasting conditions come first, because replica moves yield to groups that wait only for a replica change.
        const ADDING: &[Condition] = &[
            GroupUnready,
            GroupRemoval,
            RuleChange,
            GroupStart,
            ReplicaChange,
        ];
        const REMOVING: &[Condition] = &[ReplicaChange, RuleChange, GroupStart, GroupUnready];
        const PLACING: &[Condition] = &[Move, GroupStart, NodeDown];
        let (stopped_by, waits_for, delay_s, cooldown_s): (_, &[Condition], _, _) = match self {
            Policy::Operator | Policy::Repair | Policy::Shrink | Policy::UnreadableLeader => {
                (Nothing, &[], 0, 0)
            }
            // Nodes that join together get their groups together.
            Policy::AddGroups => (PauseOrSetting, ADDING, 60, 0),
            // A removed node is often replaced. The removals then start together, so that no key moves to a group that follows.
            Policy::RemoveGroup => (PauseOrSetting, REMOVING, 600, 0),
            Policy::Replicas => (PauseOrSetting, PLACING, 0, 0),
            Policy::PlannedReplicas => (Pause, PLACING, 0, 0),
            Policy::Ranges | Policy::PlannedMoves => (Pause, MOVING, 0, 0),
            Policy::FillGroups => (PauseOrSetting, MOVING, 0, 0),
            Policy::EmptyGroup => (Nothing, MOVING, 0, 0),
            Policy::Balance => (
                PauseOrSetting,
                &[ReplicaChange, RuleChange, Move, Plan],
                600,
                3600,
            ),
            Policy::Colocation => (PauseOrSetting, &[ReplicaChange, RuleChange, Plan], 0, 0),
            Policy::Splits | Policy::LeaderZone => (PauseOrSetting, &[], 0, 0),
            // A new leader first needs every node's report. The delay also limits the disruption if nodes disagree on the zone.
            Policy::OracleZone => (PauseOrSetting, &[], 5, 0),
            // Leaders settle by themselves after a restart, and an operator may want a temporary imbalance.
            Policy::Leaders => (PauseOrSetting, &[ReplicaChange, Move], 60, 60),
        };
        PolicyRules {
            stopped_by,
            waits_for,
            delay: Duration::from_secs(delay_s),
            cooldown: Duration::from_secs(cooldown_s),
        }
    }
}
