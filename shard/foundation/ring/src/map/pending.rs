//! The cluster changes in progress, and the cluster's format level.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    FormatLevel, Group, GroupId, NodeId, ReplicaId, Revision, Rules, Splits, VnodeRanges, VnodeSet,
};

/// The cluster changes that are planned or in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingChanges {
    /// The cluster's format level, starting at 1.
    pub level: u32,
    /// The nodes that are being drained of their data group replicas.
    pub draining: BTreeSet<NodeId>,
    /// Maps a draining node to its replacement, which receives its replicas where possible.
    pub heirs: BTreeMap<NodeId, NodeId>,
    /// The membership changes in progress, at most one per group.
    pub replicas: BTreeMap<GroupId, ReplicaChange>,
    /// The vnode moves in progress, by move number.
    pub moves: BTreeMap<u64, VnodeMove>,
    /// The moves queued by an operator or the planner, in execution order.
    pub planned: Vec<PlannedMove>,
    /// The groups that are being emptied of vnodes and are removed once empty.
    pub emptying: BTreeSet<GroupId>,
    /// Whether automatic rebalancing is paused. Operator moves still run.
    pub is_paused: bool,
    /// The state of routing rule changes.
    pub rules: NextRules,
    /// Set only in a map. A replica that is missing from the map was permanently removed if its id is below this one;
    /// otherwise it may be newer than the map. The first release sends 0, which carries no information.
    pub next_replica: ReplicaId,
    /// Like `next_replica`, for groups.
    pub next_group: GroupId,
    /// Set only in a map: the replication factor.
    pub replication: Option<u32>,
    /// The groups that have not yet followed the last change of the replication factor.
    pub resizing: BTreeSet<GroupId>,
    /// The node that may stop now. No other node may meanwhile.
    pub stop: Option<StopReservation>,
}

/// The exclusive permission of a node to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopReservation {
    /// The change number, which tells a renewal from the earlier reservation.
    pub number: u64,
    /// The node.
    pub node: NodeId,
    /// The time after which the placement leader ends the reservation.
    pub seconds: u32,
}

impl PendingChanges {
    /// Whether the cluster's format level is `level` or higher.
    pub fn supports(&self, level: FormatLevel) -> bool {
        self.level >= level.number()
    }
}

/// A membership change of a group. Until the change completes, the joining replica is listed as a learner and the
/// leaving replica stays listed unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaChange {
    /// The change number, greater than that of every earlier change.
    pub number: u64,
    /// The replica that becomes a voter.
    pub joins: Option<ReplicaId>,
    /// The replica that is removed.
    pub leaves: Option<ReplicaId>,
}

/// A vnode move in progress between two groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VnodeMove {
    /// The source group.
    pub from: GroupId,
    /// The destination group.
    pub to: GroupId,
    /// The vnodes. Of a split vnode, only ranges of `from` move.
    pub vnodes: VnodeRanges,
    /// Whether ownership has passed to `to`, and `from` only has to delete its copy. The flip is irreversible.
    pub is_flipped: bool,
}

/// The state of routing rule changes. Every attempt to change the rules consumes the next version. After a failed
/// attempt, the old rules stay in force under that version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NextRules {
    /// The rule change in progress.
    pub change: Option<RulesChange>,
    /// Every write whose location depends on the current rules has a revision above this one.
    pub since: Revision,
    /// The key that made the last attempt fail, because the new rules would have relocated it. Empty if the attempt
    /// timed out waiting for groups.
    pub refused: Option<Vec<u8>>,
}

/// New routing rules, which take effect once no group holds a key that they would relocate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulesChange {
    /// The new rules, with their version.
    pub rules: Rules,
    /// The vnodes that may hold affected keys.
    pub vnodes: VnodeSet,
    /// Whether the first check found no affected key in any group. The vnodes are then frozen, and the groups check
    /// again.
    pub is_closing: bool,
    /// Set only in the catalog: the groups that have completed the current check.
    pub done: BTreeSet<GroupId>,
    /// Set only in the catalog: the highest revision among the groups that have frozen their vnodes.
    pub since: Revision,
}

/// A vnode move that has not started yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    /// The source group.
    pub from: GroupId,
    /// The destination group.
    pub to: GroupId,
    /// The vnodes.
    pub vnodes: VnodeSet,
}

impl Default for PendingChanges {
    fn default() -> PendingChanges {
        PendingChanges {
            level: FormatLevel::LATEST.number(),
            draining: BTreeSet::new(),
            heirs: BTreeMap::new(),
            replicas: BTreeMap::new(),
            moves: BTreeMap::new(),
            planned: Vec::new(),
            emptying: BTreeSet::new(),
            is_paused: false,
            rules: NextRules::default(),
            next_replica: ReplicaId(0),
            next_group: GroupId(0),
            replication: None,
            resizing: BTreeSet::new(),
            stop: None,
        }
    }
}

impl PendingChanges {
    /// Returns the number of the move that involves a group, if any. A group takes part in one move at a time.
    pub fn move_of(&self, group: GroupId) -> Option<u64> {
        let mut moves = self.moves.iter();
        let found = moves.find(|(_, known)| [known.from, known.to].contains(&group));
        found.map(|(number, _)| *number)
    }

    /// Whether a group is being emptied and is ready for removal: it has no vnodes or ranges, no move and no membership
    /// change. `owners` is the vnode owner table.
    pub fn is_emptied(&self, group: GroupId, owners: &[GroupId], splits: &Splits) -> bool {
        self.emptying.contains(&group)
            && !self.replicas.contains_key(&group)
            && self.move_of(group).is_none()
            && !owners.contains(&group)
            && !splits.has_ranges_in(group)
    }
}

impl ReplicaChange {
    /// Returns the group's voters after the change.
    pub fn voters(&self, group: &Group) -> BTreeSet<u64> {
        let votes = |id: ReplicaId, is_voter: bool| {
            (is_voter || self.joins == Some(id)) && self.leaves != Some(id)
        };
        let replicas = group.replicas.iter();
        replicas
            .filter(|replica| votes(replica.id, replica.role.votes()))
            .map(|replica| replica.id.0)
            .collect()
    }
}
