//! The limits per node on concurrent copies, under which a larger cluster runs more copies.
//!
//! | change | nodes whose slots it takes |
//! |---|---|
//! | a new replica | the group's leader, which sends the snapshot, and the node that receives it |
//! | the removal of a replica | the node that deletes it, as if that node were receiving |
//! | a move of keys | the leader of the source, and all replicas of the destination |

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{GroupId, NodeId, PendingChanges};

use super::policy::Condition;
use super::{Health, WaitReason};
use crate::catalog::{Catalog, ChangeReplicas};
use crate::planner::PlannerLimits;

/// The slots of a node beyond its limit that only repairs may take, so that balancing cannot delay them.
pub(crate) const REPAIR_SLOTS: usize = 1;
/// The cluster's concurrent copies of each kind while their sizes are unknown, and its moves for group removals during a pause.
pub(super) const CAUTIOUS_COPIES_MAX: usize = 2;

#[derive(Default)]
struct NodeCounts(BTreeMap<NodeId, usize>);

impl NodeCounts {
    fn of(&self, node: NodeId) -> usize {
        self.0.get(&node).copied().unwrap_or(0)
    }

    fn add(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        for node in nodes {
            *self.0.entry(node).or_default() += 1;
        }
    }
}

/// The slots that the running changes take. A change that cannot proceed copies nothing, and takes none.
pub(crate) struct CopySlots<'a> {
    catalog: &'a Catalog,
    health: &'a Health,
    limits: PlannerLimits,
    /// The number of running membership changes.
    pub(super) changes: usize,
    /// Those of them that do not replace a replica on a live node.
    pub(super) repairs: usize,
    sending: NodeCounts,
    receiving: NodeCounts,
    moves: usize,
    moving: NodeCounts,
    /// The groups with a membership change.
    changing_groups: BTreeSet<GroupId>,
    /// The groups with a move, each with whether that move is proceeding.
    moving_groups: BTreeMap<GroupId, bool>,
}

impl<'a> CopySlots<'a> {
    pub(crate) fn new(
        catalog: &'a Catalog,
        pending: &PendingChanges,
        health: &'a Health,
        limits: PlannerLimits,
    ) -> CopySlots<'a> {
        let mut slots = CopySlots {
            catalog,
            health,
            limits,
            changes: 0,
            repairs: 0,
            sending: NodeCounts::default(),
            receiving: NodeCounts::default(),
            moves: 0,
            moving: NodeCounts::default(),
            changing_groups: pending.replicas.keys().copied().collect(),
            moving_groups: BTreeMap::new(),
        };
        let placement = catalog.placement();
        for group in placement.iter().chain(catalog.groups()) {
            let Some(change) = pending.replicas.get(&group.id) else {
                continue;
            };
            let [to, from] = [change.joins, change.leaves].map(|id| Some(group.replica(id?)?.node));
            let has_quorum = health.has_quorum(group) && !health.without_quorum.contains(&group.id);
            if has_quorum && to.is_none_or(|node| health.is_live(node)) {
                slots.changes += 1;
                slots.repairs += usize::from(from.is_none_or(|node| !health.is_live(node)));
                slots.sending.add(to.and(slots.leader(group.id)));
                slots.receiving.add(to.or(from));
            }
        }
        for known in pending.moves.values() {
            let proceeds = !health.is_stuck(known);
            let groups = [known.from, known.to].map(|group| (group, proceeds));
            slots.moving_groups.extend(groups);
            if proceeds {
                slots.moves += 1;
                slots.moving.add(slots.nodes_of_move(known.from, known.to));
            }
        }
        slots
    }

    /// Returns the node of a group's leader. The preferred leader stands in for one that has not reported.
    pub(super) fn leader(&self, id: GroupId) -> Option<NodeId> {
        if id == GroupId::PLACEMENT {
            return self.health.oracle;
        }
        let group = self.catalog.group(id)?;
        let reported = self.health.leaders.get(&id).copied();
        let reported = reported.filter(|node| group.replica_on(*node).is_some());
        reported.or(group.preferred_leader())
    }

    fn nodes_of_move(&self, from: GroupId, to: GroupId) -> BTreeSet<NodeId> {
        let replicas = self.catalog.group(to).into_iter();
        let nodes = replicas.flat_map(|it| &it.replicas).map(|it| it.node);
        nodes.chain(self.leader(from)).collect()
    }

    /// Counts the replicas that the leader of a group is sending.
    pub(super) fn sent_by_leader(&self, group: GroupId) -> usize {
        self.leader(group).map_or(0, |node| self.sending.of(node))
    }

    pub(super) fn can_receive(&self, node: NodeId) -> bool {
        self.receiving.of(node) < self.limits.replica_changes_per_node
    }

    pub(super) fn is_changing(&self, group: GroupId) -> bool {
        self.changing_groups.contains(&group)
    }

    /// Whether a group takes part in a move that is proceeding.
    pub(super) fn is_moving(&self, group: GroupId) -> bool {
        self.moving_groups.get(&group) == Some(&true)
    }

    /// Returns the limit that a repair, a drain or a rebuild would exceed.
    pub(crate) fn repair_hold(&self, change: &ChangeReplicas) -> Option<WaitReason> {
        // A second snapshot for the same node would exceed the rate at which one sender loads it.
        let busy = change.to.filter(|node| !self.can_receive(*node));
        let busy = busy.map(|node| WaitReason::NodeLimit(node, "balance.replica_changes_per_node"));
        self.change_hold(change, REPAIR_SLOTS).or(busy)
    }

    /// Returns the limit that a membership change would exceed. Only a change with `extra` slots may take the cluster's last one.
    pub(super) fn change_hold(&self, change: &ChangeReplicas, extra: usize) -> Option<WaitReason> {
        let shared = self
            .limits
            .replica_changes
            .saturating_sub(REPAIR_SLOTS - extra);
        if self.changes >= shared.max(1) {
            return Some(WaitReason::Limit("balance.replica_changes"));
        }
        if self.health.awaits_sizes && self.changes >= CAUTIOUS_COPIES_MAX {
            return Some(WaitReason::AwaitsReports);
        }
        if self.is_changing(change.group) {
            return Some(WaitReason::Waits(Condition::ReplicaChange));
        }
        let limit = self.limits.replica_changes_per_node.saturating_add(extra);
        let receiver = change.to.or(change.from);
        let sender = change.to.and(self.leader(change.group));
        let full = receiver
            .filter(|node| self.receiving.of(*node) >= limit)
            .or(sender.filter(|node| self.sending.of(*node) >= limit));
        full.map(|node| WaitReason::NodeLimit(node, "balance.replica_changes_per_node"))
    }

    /// Whether a move would share a group or a node with a membership change, which has priority.
    pub(super) fn meets_change(&self, from: GroupId, to: GroupId) -> bool {
        let is_busy = |node: &NodeId| self.sending.of(*node) + self.receiving.of(*node) > 0;
        self.is_changing(from)
            || self.is_changing(to)
            || (self.changes > 0 && self.nodes_of_move(from, to).iter().any(is_busy))
    }

    /// Returns the limit that a move would exceed.
    pub(super) fn move_hold(&self, from: GroupId, to: GroupId) -> Option<WaitReason> {
        let mut groups = [from, to].into_iter();
        if let Some(busy) = groups.find(|it| self.moving_groups.contains_key(it)) {
            return Some(WaitReason::BusyGroup(busy));
        }
        if self.moves >= self.limits.moves {
            return Some(WaitReason::Limit("balance.moves"));
        }
        if self.health.awaits_sizes && self.moves >= CAUTIOUS_COPIES_MAX {
            return Some(WaitReason::AwaitsReports);
        }
        let mut nodes = self.nodes_of_move(from, to).into_iter();
        let full = nodes.find(|node| self.moving.of(*node) >= self.limits.moves_per_node);
        full.map(|node| WaitReason::NodeLimit(node, "balance.moves_per_node"))
    }

    /// Whether the running changes leave room for a membership change that is not a repair.
    pub(super) fn can_change(&self, change: &ChangeReplicas) -> bool {
        !self.is_moving(change.group) && self.change_hold(change, 0).is_none()
    }

    /// Whether the running changes leave room for a move.
    pub(super) fn can_move(&self, from: GroupId, to: GroupId) -> bool {
        self.move_hold(from, to).is_none() && !self.meets_change(from, to)
    }
}
