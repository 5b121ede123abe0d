//! Whether a node can take a replica, and whether a group can lose one. All policies, repairs and commands use these answers.
//!
//! A *barrier* rules a change out, even for an operator. Any other *obstacle* only makes the cluster choose another node.

use std::collections::BTreeSet;

use caucus_api::placement::NodeStatus;
use caucus_planted as planted;
use caucus_ring::{Group, NodeId, PendingChanges, ReplicaChange};

use super::{Health, WaitReason};
use crate::catalog::Catalog;

/// The reason why a quorum cannot rely on a live node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeImpairment {
    /// Leaders pause their replication to the node.
    Full,
    /// The node is using its reserve, and has this many bytes left.
    Low(u64),
    Corrupt,
    Stalled,
    Stopping,
    /// The status already calls the node silent.
    Overdue,
    StopReserved,
}

impl NodeImpairment {
    pub(crate) fn of(about: &NodeStatus) -> Option<NodeImpairment> {
        let is_low = about.low_space && !planted::is(planted::FULL_DISK_TAKES_REPLICAS);
        let all = [
            (is_low && about.is_out_of_space, NodeImpairment::Full),
            (is_low, NodeImpairment::Low(about.free_bytes)),
            (!about.corruption.is_empty(), NodeImpairment::Corrupt),
            (about.stall_ms > 0, NodeImpairment::Stalled),
            (about.leaving, NodeImpairment::Stopping),
        ];
        all.into_iter().find_map(|(has, it)| has.then_some(it))
    }

    pub(super) fn predicate(self) -> &'static str {
        match self {
            NodeImpairment::Full | NodeImpairment::Low(_) => "has a full disk",
            NodeImpairment::Corrupt => "has a corrupt store",
            NodeImpairment::Stalled => "is stalled",
            NodeImpairment::Stopping => "is shutting down",
            NodeImpairment::Overdue => "is not sending heartbeats",
            NodeImpairment::StopReserved => "has reserved its stop",
        }
    }

    pub(crate) fn remedy(self, node: NodeId) -> String {
        match self {
            NodeImpairment::Full | NodeImpairment::Low(_) => format!("give node {node} disk space"),
            NodeImpairment::Corrupt | NodeImpairment::Stalled => format!("repair node {node}"),
            NodeImpairment::Stopping | NodeImpairment::Overdue => format!("start node {node}"),
            NodeImpairment::StopReserved => {
                format!("restart node {node}, or wait until its reservation expires")
            }
        }
    }
}

impl Health {
    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        self.usable.contains(&node) && !self.silent.contains(&node)
    }

    /// Whether a node is live and has its reserve of disk space. Writes need a majority of such voters.
    pub(super) fn is_writable(&self, node: NodeId) -> bool {
        let impairment = self.impaired.get(&node);
        self.is_live(node)
            && !matches!(
                impairment,
                Some(NodeImpairment::Full | NodeImpairment::Low(_))
            )
    }

    /// Returns the reason why a node cannot receive any replica.
    pub(crate) fn barrier(&self, node: NodeId) -> Option<WaitReason> {
        if let Some(&old) = self.reserved.get(&node) {
            Some(WaitReason::Reserved { new: node, old })
        } else if !self.is_live(node) {
            Some(WaitReason::UnfitNode(node))
        } else {
            let is_full = self.impaired.get(&node) == Some(&NodeImpairment::Full);
            is_full.then_some(WaitReason::Impaired(node, NodeImpairment::Full))
        }
    }

    /// Returns the barrier of a replica that does not fit on the disk of `to`, or would make its group read-only there.
    pub(super) fn space_barrier(
        &self,
        catalog: &Catalog,
        group: &Group,
        from: Option<NodeId>,
        to: NodeId,
    ) -> Option<WaitReason> {
        let impairment = *self.impaired.get(&to)?;
        let lacks_space = if let NodeImpairment::Low(free_bytes) = impairment {
            self.weights.group_bytes(catalog, group.id) > free_bytes
                || loses_majority(group, from, Some(to), &|it| self.is_writable(it))
        } else {
            impairment == NodeImpairment::Full
        };
        lacks_space.then_some(WaitReason::Impaired(to, impairment))
    }

    /// Returns the target of a running change, if it has run out of space.
    pub(crate) fn overflowing(
        &self,
        catalog: &Catalog,
        group: &Group,
        change: &ReplicaChange,
    ) -> Option<NodeId> {
        let to = group.replica(change.joins?)?.node;
        let from = change.leaves.and_then(|id| Some(group.replica(id)?.node));
        self.space_barrier(catalog, group, from, to).map(|_| to)
    }

    /// Returns the reason why the cluster avoids a node.
    pub(super) fn obstacle(&self, node: NodeId) -> Option<WaitReason> {
        let impaired = self
            .impaired
            .get(&node)
            .map(|it| WaitReason::Impaired(node, *it));
        self.barrier(node).or(impaired).or_else(|| self.delay(node))
    }

    fn delay(&self, node: NodeId) -> Option<WaitReason> {
        match self.overflowed.contains(&node) {
            true => Some(WaitReason::Overflowed(node)),
            false => self.awaits_reports.then_some(WaitReason::AwaitsReports),
        }
    }

    /// Returns the nodes that balancing may give a replica, if they have the role for it.
    pub(super) fn targets(&self, catalog: &Catalog) -> BTreeSet<NodeId> {
        let mut nodes = &self.usable - &catalog.pending().draining;
        nodes.retain(|node| self.obstacle(*node).is_none());
        nodes
    }

    /// Returns the nodes that could replace a group's replica on `from`, with their obstacles. A low disk is the last resort.
    pub(crate) fn spare_nodes(
        &self,
        catalog: &Catalog,
        pending: &PendingChanges,
        group: &Group,
        from: Option<NodeId>,
    ) -> Vec<(NodeId, Option<WaitReason>)> {
        let mut nodes = Vec::from_iter(catalog.nodes().map(|record| record.node.id));
        nodes.retain(|node| {
            catalog.can_hold(group.id, *node)
                && group.replica_on(*node).is_none()
                && !pending.draining.contains(node)
        });
        let has_choice = nodes.iter().any(|node| self.is_writable(*node));
        let wait_reason = |node: NodeId| match has_choice {
            true => self.obstacle(node),
            false => self
                .barrier(node)
                .or_else(|| self.space_barrier(catalog, group, from, node))
                .or_else(|| self.delay(node)),
        };
        let bytes = self.weights.group_bytes(catalog, group.id);
        let wait_reason =
            |it: NodeId| wait_reason(it).or_else(|| self.replica_hold(catalog, pending, it, bytes));
        nodes.into_iter().map(|it| (it, wait_reason(it))).collect()
    }

    /// Returns the nodes for new groups: all sound ones, and as many others without a barrier as the replication factor needs.
    pub(crate) fn nodes_for_new_groups(&self, catalog: &Catalog) -> BTreeSet<NodeId> {
        let group = catalog.next_group();
        let mut nodes = Vec::from_iter(&self.usable - &catalog.pending().draining);
        nodes.retain(|node| catalog.can_hold(group, *node) && self.barrier(*node).is_none());
        let is_sound =
            |it: NodeId| !self.impaired.contains_key(&it) && !self.overflowed.contains(&it);
        nodes.sort_by_key(|it| (!is_sound(*it), !self.is_writable(*it)));
        let sound = nodes.partition_point(|it| is_sound(*it));
        let count = sound.max(catalog.replicas_wanted(group));
        nodes.into_iter().take(count).collect()
    }

    /// Whether a majority of a group's voters is live.
    pub(crate) fn has_quorum(&self, group: &Group) -> bool {
        has_majority(group, None, None, &|node| self.is_live(node))
    }

    /// Whether a group would lose its live majority, or become read-only, without the voter on `node`.
    pub(crate) fn needs_voter(&self, group: &Group, node: NodeId) -> bool {
        // The catalog itself protects the last replica.
        group.replicas.len() > 1
            && (loses_majority(group, Some(node), None, &|it| self.is_live(it))
                || loses_majority(group, Some(node), None, &|it| self.is_writable(it)))
            && !planted::is(planted::UNCONFIRMED_VOTERS)
    }
}

fn loses_majority(
    group: &Group,
    from: Option<NodeId>,
    to: Option<NodeId>,
    counts: &dyn Fn(NodeId) -> bool,
) -> bool {
    has_majority(group, None, None, counts) && !has_majority(group, from, to, counts)
}

/// Whether most voters count after the one on `from` has left, and one on `to` has joined.
fn has_majority(
    group: &Group,
    from: Option<NodeId>,
    to: Option<NodeId>,
    counts: &dyn Fn(NodeId) -> bool,
) -> bool {
    let replicas = group.replicas.iter();
    let staying = replicas.filter(|it| it.role.votes() && Some(it.node) != from);
    let voters = staying.map(|it| it.node).chain(to);
    2 * voters.clone().filter(|it| counts(*it)).count() > voters.count()
}
