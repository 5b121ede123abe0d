//! Whether a node can take a replica, and whether a group can lose one. All policies, repairs and commands use these answers.

use std::collections::BTreeSet;

use caucus_api::placement::NodeStatus;
use caucus_planted as planted;
use caucus_ring::{Group, NodeId};

use super::{Health, Hold};
use crate::catalog::Catalog;

/// The reason why a quorum cannot rely on a node that sends heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeImpairment {
    Full,
    Corrupt,
    Stalled,
    /// The node is shutting down, or has reserved its stop.
    Stopping,
}

impl NodeImpairment {
    pub(crate) fn of(about: &NodeStatus) -> Option<NodeImpairment> {
        let is_full = about.low_space && !planted::is(planted::FULL_DISK_TAKES_REPLICAS);
        let all = [
            (is_full, NodeImpairment::Full),
            (!about.corruption.is_empty(), NodeImpairment::Corrupt),
            (about.stall_ms > 0, NodeImpairment::Stalled),
            (about.leaving, NodeImpairment::Stopping),
        ];
        all.into_iter().find_map(|(has, it)| has.then_some(it))
    }

    pub(super) fn predicate(self) -> &'static str {
        match self {
            NodeImpairment::Full => "has a full disk",
            NodeImpairment::Corrupt => "has a corrupt store",
            NodeImpairment::Stalled => "is stalled",
            NodeImpairment::Stopping => "is about to stop",
        }
    }
}

impl Health {
    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        self.usable.contains(&node) && !self.silent.contains(&node)
    }

    pub(crate) fn is_full(&self, node: NodeId) -> bool {
        self.impaired.get(&node) == Some(&NodeImpairment::Full)
    }

    /// Returns the reason why a node's condition rules out a new replica.
    pub(crate) fn obstacle(&self, node: NodeId) -> Option<Hold> {
        if let Some(&old) = self.reserved.get(&node) {
            Some(Hold::Reserved { new: node, old })
        } else if !self.is_live(node) {
            Some(Hold::UnfitNode(node))
        } else if let Some(&impairment) = self.impaired.get(&node) {
            Some(Hold::Impaired(node, impairment))
        } else if self.overflowed.contains(&node) {
            Some(Hold::Overflowed(node))
        } else {
            self.awaits_reports.then_some(Hold::AwaitsReports)
        }
    }

    /// Returns the nodes that can take a replica, if they have the role for it.
    pub(crate) fn targets(&self, catalog: &Catalog) -> BTreeSet<NodeId> {
        let mut nodes = &self.usable - &catalog.pending().draining;
        nodes.retain(|node| self.obstacle(*node).is_none());
        nodes
    }

    /// Whether a majority of a group's voters is live.
    pub(crate) fn has_quorum(&self, group: &Group) -> bool {
        has_majority(group, None, &|node| self.is_live(node))
    }

    /// Whether a group would lose its live majority, or its unimpaired one, without the voter on `node`.
    pub(crate) fn needs_voter(&self, group: &Group, node: NodeId) -> bool {
        let loses = |counts: &dyn Fn(NodeId) -> bool| {
            has_majority(group, None, counts) && !has_majority(group, Some(node), counts)
        };
        let is_sound = |it: NodeId| self.is_live(it) && !self.impaired.contains_key(&it);
        // The catalog itself protects the last replica.
        group.replicas.len() > 1
            && (loses(&|it| self.is_live(it)) || loses(&is_sound))
            && !planted::is(planted::UNCONFIRMED_VOTERS)
    }
}

fn has_majority(group: &Group, without: Option<NodeId>, counts: &dyn Fn(NodeId) -> bool) -> bool {
    let replicas = group.replicas.iter();
    let voters = replicas.filter(|it| it.role.votes() && Some(it.node) != without);
    2 * voters.clone().filter(|it| counts(it.node)).count() > voters.count()
}
