//! The reasons for which a proposal is not admitted, with their texts for operators.

use std::time::Duration;

use caucus_ring::{GroupId, NodeId};

use super::policy::Condition;
use super::{Action, Decision, NodeImpairment, Policy};
use crate::catalog::{Command, ScaleGroups};
use crate::planner::Blocker;

/// The reason why a proposal is not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    /// A replica has the last copy of lost writes, and a move could destroy it.
    LostWrites,
    /// The replicas of the group differ, and a change could spread the wrong one.
    Disputed(GroupId),
    Following,
    Pinned,
    ManualRanges,
    Colocated,
    SplitsDisabled,
    AutoDisabled,
    Paused,
    /// The plan with this ID must run exactly as the operator has reviewed it.
    AppliedPlan(u64),
    ManualPlacement,
    UnfitNode(NodeId),
    Impaired(NodeId, NodeImpairment),
    Overflowed(NodeId),
    /// The node has its share of the replicas, and other nodes of its zone may still return.
    ZonePartlyDown(NodeId),
    AwaitsReports,
    NeededVoter(GroupId, NodeId),
    /// The catalog would reject the command.
    Rejected,
    /// A replica on the new node would prevent it from replacing the old one.
    Reserved {
        new: NodeId,
        old: NodeId,
    },
    NoQuorum(GroupId),
    NoSpace(GroupId),
    /// The copy needs these bytes on the node, which has fewer to spare.
    CopyTooLarge {
        node: NodeId,
        bytes: u64,
    },
    Waits(Condition),
    BusyGroup(GroupId),
    /// The setting that limits the concurrency in the cluster.
    Limit(&'static str),
    /// The setting that limits the concurrency on this node.
    NodeLimit(NodeId, &'static str),
    /// The reports may not show the node's last leadership transfer yet.
    RecentTransfer(NodeId),
    Delay(Duration),
    Cooldown(Duration),
    Priority,
}

impl Hold {
    /// Whether the proposal only waits for its turn among the moves.
    pub(crate) fn is_queued(self) -> bool {
        matches!(
            self,
            Hold::BusyGroup(_)
                | Hold::Limit(_)
                | Hold::NodeLimit(..)
                | Hold::RecentTransfer(_)
                | Hold::Priority
                | Hold::Waits(Condition::Move)
        )
    }

    /// Whether the hold ends with time, or with the changes in progress.
    pub(crate) fn is_temporary(self) -> bool {
        match self {
            Hold::Waits(condition) => {
                !matches!(condition, Condition::NodeDown | Condition::GroupUnready)
            }
            hold => hold.is_queued() || hold == Hold::AwaitsReports,
        }
    }

    pub(crate) fn why(self) -> String {
        let text = match self {
            Hold::LostWrites => "a node has the last copy of lost writes",
            Hold::Disputed(group) => return format!("the replicas of group {group} differ"),
            Hold::Following => caucus_api::standby::FOLLOWS_ANOTHER_STORE,
            Hold::Pinned => "an operator has pinned the directory",
            Hold::ManualRanges => "an operator has chosen the directory's ranges",
            Hold::Colocated => "its transactions with other directories would then span groups",
            Hold::SplitsDisabled => "automatic splits are disabled",
            Hold::AutoDisabled => "`balance.auto` is off",
            Hold::Paused => "rebalancing is paused",
            Hold::AppliedPlan(id) => return format!("plan {id} is running"),
            Hold::ManualPlacement => {
                "an operator has moved vnodes or replicas within the last hour"
            }
            Hold::UnfitNode(node) => return format!("node {node} is not sending heartbeats"),
            Hold::Impaired(node, it) => return format!("node {node} {}", it.predicate()),
            Hold::Overflowed(node) => {
                return format!("node {node} has recently run out of space for a new replica");
            }
            Hold::ZonePartlyDown(node) => {
                return format!(
                    "node {node} has its share, and the other nodes of its zone have up to ten minutes to return"
                );
            }
            Hold::AwaitsReports => "the new placement leader is waiting for the nodes' reports",
            Hold::NeededVoter(group, node) => {
                return format!("group {group} would have no healthy quorum without node {node}");
            }
            Hold::Rejected => "the catalog rejects the change",
            Hold::Reserved { new, old } => {
                return format!(
                    "node {new} is about to replace node {old} at the same peer address"
                );
            }
            Hold::NoQuorum(group) => return format!("group {group} lacks a quorum"),
            Hold::NoSpace(group) => return format!("group {group} is short of disk space"),
            Hold::CopyTooLarge { node, bytes } => {
                let mib = bytes.div_ceil(1 << 20);
                return format!("node {node} lacks the disk space for a copy of {mib} MiB");
            }
            Hold::Waits(condition) => condition.description(),
            Hold::BusyGroup(group) => return format!("group {group} has another move"),
            Hold::Limit(setting) => return format!("the limit {setting} is reached"),
            Hold::NodeLimit(node, setting) => {
                return format!("node {node} has reached the limit {setting}");
            }
            Hold::RecentTransfer(node) => {
                return format!("node {node} has another leadership transfer");
            }
            Hold::Delay(time) => return format!("the need must last for {} s", time.as_secs()),
            Hold::Cooldown(time) => {
                return format!(
                    "the last such change was less than {} s ago",
                    time.as_secs()
                );
            }
            Hold::Priority => "another change goes first",
        };
        text.to_owned()
    }
}

impl Condition {
    fn description(self) -> &'static str {
        match self {
            Condition::ReplicaChange => "replicas are moving to other nodes",
            Condition::Move => "vnodes or key ranges are moving",
            Condition::Plan => "a plan is in progress",
            Condition::RuleChange => "a routing rule is changing",
            Condition::GroupStart => "new groups are starting",
            Condition::GroupRemoval => "a group is being removed",
            Condition::NodeDown => "a node with replicas is down",
            Condition::GroupUnready => "a group lacks a quorum or disk space",
            Condition::Resharding => "new groups and vnode moves go first, so that data moves once",
        }
    }
}

impl Decision {
    /// Returns the proposal with the reason for the decision, and the action that lifts a hold.
    pub(crate) fn explain(&self) -> Blocker {
        let (what, policy) = (self.proposal.what.clone(), self.proposal.policy);
        let why = match (self.hold, policy) {
            (None, _) => "admitted: the change starts now".to_owned(),
            (Some(Hold::Delay(_)), Policy::Balance) => {
                "rebalancing starts when a group has been 10% off its share for ten minutes of steady load".to_owned()
            }
            (Some(Hold::Delay(time)), Policy::AddGroups | Policy::RemoveGroup) => {
                format!("the number of groups changes {} s after the number of nodes", time.as_secs())
            }
            (Some(hold), _) => match &self.refusal {
                Some(refusal) => format!("{}: {refusal}", hold.why()),
                None => hold.why(),
            },
        };
        let remedy = self.hold.map(|hold| self.remedy(hold)).unwrap_or_default();
        Blocker { what, why, remedy }
    }

    /// Whether a directory overloads its groups, and its split is held back.
    pub(crate) fn is_skew(&self) -> bool {
        let target = self.proposal.action.split_target();
        target.is_some_and(|it| !it.ranges.is_empty())
            && self.hold.is_some_and(|hold| !hold.is_queued())
    }

    fn remedy(&self, hold: Hold) -> String {
        let text = match (hold, self.proposal.policy) {
            (Hold::Rejected, _) => "",
            (Hold::LostWrites | Hold::Disputed(_), _) => "caucus cluster status",
            (Hold::Following, _) => "caucus follow status",
            (Hold::Pinned, _) => "caucus pin PREFIX --undo",
            (Hold::ManualRanges, _) => "caucus split PREFIX --release",
            (Hold::Colocated, _) => "keep the keys of a transaction in one directory",
            (Hold::SplitsDisabled, _) => "caucus split --auto on",
            (Hold::Paused, _) => "caucus rebalance resume",
            (Hold::ZonePartlyDown(_), _) => "start the other nodes of the zone",
            (Hold::CopyTooLarge { node, .. }, Policy::PlannedMoves | Policy::PlannedReplicas) => {
                return NodeImpairment::Full.remedy(node) + ", or run `caucus rebalance abort`";
            }
            (Hold::CopyTooLarge { node, .. }, _) => return NodeImpairment::Full.remedy(node),
            // An abort does not cancel the removal of a group.
            (Hold::NoQuorum(_) | Hold::NoSpace(_), Policy::EmptyGroup) => {
                "repair the group's nodes"
            }
            (_, Policy::PlannedReplicas) if !hold.is_temporary() => {
                "repair the nodes, or run `caucus rebalance abort`"
            }
            (Hold::NoQuorum(_) | Hold::NoSpace(_), _) => {
                "repair the group's nodes, or run `caucus rebalance abort`"
            }
            (
                Hold::AutoDisabled | Hold::ManualPlacement | Hold::Delay(_) | Hold::Cooldown(_),
                Policy::Balance | Policy::FillGroups,
            ) => "caucus rebalance apply",
            (Hold::AutoDisabled | Hold::ManualPlacement, Policy::Replicas) => {
                "caucus rebalance apply"
            }
            (Hold::Limit(setting), _) => {
                return format!("remove {setting} from the configuration, and restart the nodes");
            }
            (Hold::AppliedPlan(_), _) => "caucus rebalance history",
            (Hold::AutoDisabled, Policy::Splits) => "caucus split PREFIX",
            (Hold::AutoDisabled, _) => match &self.proposal.action {
                Action::Command(Command::ScaleGroups(ScaleGroups::Add(groups))) => {
                    return format!("caucus group add --count {}", groups.len());
                }
                Action::Command(_) | Action::Transfer { .. } => "",
            },
            (
                Hold::UnfitNode(_)
                | Hold::Impaired(..)
                | Hold::Overflowed(_)
                | Hold::AwaitsReports
                | Hold::NeededVoter(..)
                | Hold::Reserved { .. }
                | Hold::ManualPlacement
                | Hold::Waits(_)
                | Hold::BusyGroup(_)
                | Hold::NodeLimit(..)
                | Hold::RecentTransfer(_)
                | Hold::Delay(_)
                | Hold::Cooldown(_)
                | Hold::Priority,
                _,
            ) => "",
        };
        text.to_owned()
    }
}
