//! The reasons for which a proposal is not admitted, with their texts for operators.

use std::time::Duration;

use caucus_ring::{GroupId, NodeId};

use super::policy::Condition;
use super::{Action, Decision, NodeImpairment, Policy};
use crate::catalog::{Command, ScaleGroups};
use crate::planner::Blocker;

/// The reason why a proposal is not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitReason {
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

impl WaitReason {
    /// Whether the proposal only waits for its turn among the moves.
    pub(crate) fn is_queued(self) -> bool {
        matches!(
            self,
            WaitReason::BusyGroup(_)
                | WaitReason::Limit(_)
                | WaitReason::NodeLimit(..)
                | WaitReason::RecentTransfer(_)
                | WaitReason::Priority
                | WaitReason::Waits(Condition::Move)
        )
    }

    /// Whether the hold ends with time, or with the changes in progress.
    pub(crate) fn is_temporary(self) -> bool {
        match self {
            WaitReason::Waits(condition) => {
                !matches!(condition, Condition::NodeDown | Condition::GroupUnready)
            }
            wait_reason => wait_reason.is_queued() || wait_reason == WaitReason::AwaitsReports,
        }
    }

    pub(crate) fn why(self) -> String {
        let text = match self {
            WaitReason::LostWrites => "a node has the last copy of lost writes",
            WaitReason::Disputed(group) => return format!("the replicas of group {group} differ"),
            WaitReason::Following => caucus_api::standby::FOLLOWS_ANOTHER_STORE,
            WaitReason::Pinned => "an operator has pinned the directory",
            WaitReason::ManualRanges => "an operator has chosen the directory's ranges",
            WaitReason::Colocated => {
                "its transactions with other directories would then span groups"
            }
            WaitReason::SplitsDisabled => "automatic splits are disabled",
            WaitReason::AutoDisabled => "`balance.auto` is off",
            WaitReason::Paused => "rebalancing is paused",
            WaitReason::AppliedPlan(id) => return format!("plan {id} is running"),
            WaitReason::ManualPlacement => {
                "an operator has moved vnodes or replicas within the last hour"
            }
            WaitReason::UnfitNode(node) => return format!("node {node} is not sending heartbeats"),
            WaitReason::Impaired(node, it) => return format!("node {node} {}", it.predicate()),
            WaitReason::Overflowed(node) => {
                return format!("node {node} has recently run out of space for a new replica");
            }
            WaitReason::ZonePartlyDown(node) => {
                return format!(
                    "node {node} has its share, and the other nodes of its zone have up to ten minutes to return"
                );
            }
            WaitReason::AwaitsReports => {
                "the new placement leader is waiting for the nodes' reports"
            }
            WaitReason::NeededVoter(group, node) => {
                return format!("group {group} would have no healthy quorum without node {node}");
            }
            WaitReason::Rejected => "the catalog rejects the change",
            WaitReason::Reserved { new, old } => {
                return format!(
                    "node {new} is about to replace node {old} at the same peer address"
                );
            }
            WaitReason::NoQuorum(group) => return format!("group {group} lacks a quorum"),
            WaitReason::NoSpace(group) => return format!("group {group} is short of disk space"),
            WaitReason::CopyTooLarge { node, bytes } => {
                let mib = bytes.div_ceil(1 << 20);
                return format!("node {node} lacks the disk space for a copy of {mib} MiB");
            }
            WaitReason::Waits(condition) => condition.description(),
            WaitReason::BusyGroup(group) => return format!("group {group} has another move"),
            WaitReason::Limit(setting) => return format!("the limit {setting} is reached"),
            WaitReason::NodeLimit(node, setting) => {
                return format!("node {node} has reached the limit {setting}");
            }
            WaitReason::RecentTransfer(node) => {
                return format!("node {node} has another leadership transfer");
            }
            WaitReason::Delay(time) => {
                return format!("the need must last for {} s", time.as_secs());
            }
            WaitReason::Cooldown(time) => {
                return format!(
                    "the last such change was less than {} s ago",
                    time.as_secs()
                );
            }
            WaitReason::Priority => "another change goes first",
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
        let why = match (self.wait_reason, policy) {
            (None, _) => "admitted: the change starts now".to_owned(),
            (Some(WaitReason::Delay(_)), Policy::Balance) => {
                "rebalancing starts when a group has been 10% off its share for ten minutes of steady load".to_owned()
            }
            (Some(WaitReason::Delay(time)), Policy::AddGroups | Policy::RemoveGroup) => {
                format!("the number of groups changes {} s after the number of nodes", time.as_secs())
            }
            (Some(wait_reason), _) => match &self.refusal {
                Some(refusal) => format!("{}: {refusal}", wait_reason.why()),
                None => wait_reason.why(),
            },
        };
        let remedy = self
            .wait_reason
            .map(|wait_reason| self.remedy(wait_reason))
            .unwrap_or_default();
        Blocker { what, why, remedy }
    }

    /// Whether a directory overloads its groups, and its split is held back.
    pub(crate) fn is_skew(&self) -> bool {
        let target = self.proposal.action.split_target();
        target.is_some_and(|it| !it.ranges.is_empty())
            && self
                .wait_reason
                .is_some_and(|wait_reason| !wait_reason.is_queued())
    }

    fn remedy(&self, wait_reason: WaitReason) -> String {
        let text = match (wait_reason, self.proposal.policy) {
            (WaitReason::Rejected, _) => "",
            (WaitReason::LostWrites | WaitReason::Disputed(_), _) => "caucus cluster status",
            (WaitReason::Following, _) => "caucus follow status",
            (WaitReason::Pinned, _) => "caucus pin PREFIX --undo",
            (WaitReason::ManualRanges, _) => "caucus split PREFIX --release",
            (WaitReason::Colocated, _) => "keep the keys of a transaction in one directory",
            (WaitReason::SplitsDisabled, _) => "caucus split --auto on",
            (WaitReason::Paused, _) => "caucus rebalance resume",
            (WaitReason::ZonePartlyDown(_), _) => "start the other nodes of the zone",
            (
                WaitReason::CopyTooLarge { node, .. },
                Policy::PlannedMoves | Policy::PlannedReplicas,
            ) => {
                return NodeImpairment::Full.remedy(node) + ", or run `caucus rebalance abort`";
            }
            (WaitReason::CopyTooLarge { node, .. }, _) => return NodeImpairment::Full.remedy(node),
            // An abort does not cancel the removal of a group.
            (WaitReason::NoQuorum(_) | WaitReason::NoSpace(_), Policy::EmptyGroup) => {
                "repair the group's nodes"
            }
            (_, Policy::PlannedReplicas) if !wait_reason.is_temporary() => {
                "repair the nodes, or run `caucus rebalance abort`"
            }
            (WaitReason::NoQuorum(_) | WaitReason::NoSpace(_), _) => {
                "repair the group's nodes, or run `caucus rebalance abort`"
            }
            (
                WaitReason::AutoDisabled
                | WaitReason::ManualPlacement
                | WaitReason::Delay(_)
                | WaitReason::Cooldown(_),
                Policy::Balance | Policy::FillGroups,
            ) => "caucus rebalance apply",
            (WaitReason::AutoDisabled | WaitReason::ManualPlacement, Policy::Replicas) => {
                "caucus rebalance apply"
            }
            (WaitReason::Limit(setting), _) => {
                return format!("remove {setting} from the configuration, and restart the nodes");
            }
            (WaitReason::AppliedPlan(_), _) => "caucus rebalance history",
            (WaitReason::AutoDisabled, Policy::Splits) => "caucus split PREFIX",
            (WaitReason::AutoDisabled, _) => match &self.proposal.action {
                Action::Command(Command::ScaleGroups(ScaleGroups::Add(groups))) => {
                    return format!("caucus group add --count {}", groups.len());
                }
                Action::Command(_) | Action::Transfer { .. } => "",
            },
            (
                WaitReason::UnfitNode(_)
                | WaitReason::Impaired(..)
                | WaitReason::Overflowed(_)
                | WaitReason::AwaitsReports
                | WaitReason::NeededVoter(..)
                | WaitReason::Reserved { .. }
                | WaitReason::ManualPlacement
                | WaitReason::Waits(_)
                | WaitReason::BusyGroup(_)
                | WaitReason::NodeLimit(..)
                | WaitReason::RecentTransfer(_)
                | WaitReason::Delay(_)
                | WaitReason::Cooldown(_)
                | WaitReason::Priority,
                _,
            ) => "",
        };
        text.to_owned()
    }
}
