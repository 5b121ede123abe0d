//! What a cluster is changing, and the format that its nodes agree on.

use std::collections::{BTreeMap, BTreeSet};

use crate::{FormatLevel, Group, GroupId, NodeId, ReplicaId, Revision, Rules, VnodeSet};

/// Whatever of a cluster is not as it is meant to stay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnderWay {
    /// The format level of the cluster, from 1 on.
    pub level: u32,
    /// Nodes that are to have no replica of a data group.
    pub draining: BTreeSet<NodeId>,
    /// Nodes that are to get what a drained one has, where they can.
    pub heirs: BTreeMap<NodeId, NodeId>,
    /// Groups that get other replicas: one change at a time.
    pub replicas: BTreeMap<GroupId, ReplicaChange>,
    /// Vnodes that go from one group to another, by the number of the move.
    pub moves: BTreeMap<u64, VnodeMove>,
    /// Moves that are to follow, in this order, as an operator or the planner wants it.
    pub planned: Vec<PlannedMove>,
    /// Groups that are to have no vnodes, and to go when they have none.
    pub emptying: BTreeSet<GroupId>,
    /// Nothing moves but what an operator moves.
    pub is_paused: bool,
    /// Routing rules that come, or don't.
    pub rules: NextRules,
    /// Only in a map: replicas with lower ids that it doesn't have are gone for good, others may be still to come. 0, as it
    /// comes from the first release, says nothing.
    pub next_replica: ReplicaId,
    /// The same of groups.
    pub next_group: GroupId,
}

impl UnderWay {
    /// Whether the cluster's format level is `level` or higher.
    pub fn supports(&self, level: FormatLevel) -> bool {
        self.level >= level.number()
    }
}

/// A change of a group's replicas. Until it is done, who joins is a learner among the group's replicas, and who leaves
/// stands there as before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaChange {
    /// Above that of every earlier change.
    pub number: u64,
    /// The replica that is to vote.
    pub joins: Option<ReplicaId>,
    /// The replica that is to go.
    pub leaves: Option<ReplicaId>,
}

/// Vnodes on their way from one group to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VnodeMove {
    /// The group that has what is in them.
    pub from: GroupId,
    /// The group that gets it.
    pub to: GroupId,
    /// The vnodes.
    pub vnodes: VnodeSet,
    /// They belong to `to` already, and `from` has yet to forget them. Nothing takes that back.
    pub is_flipped: bool,
}

/// What becomes of the routing rules. Each attempt to change them takes the next version, also if it fails: then the rules stay as
/// they were, under that version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NextRules {
    /// Those that are to come into force.
    pub change: Option<RulesChange>,
    /// Whatever was written where only the rules in force put it lies above this revision.
    pub since: Revision,
    /// The last attempt has failed, for there is this key, whose place would have changed. Empty: groups didn't answer in time.
    pub refused: Option<Vec<u8>>,
}

/// Routing rules that come into force when no group has a key any more whose place they change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulesChange {
    /// The rules, under the version that they get.
    pub rules: Rules,
    /// The vnodes that may have such keys.
    pub vnodes: VnodeSet,
    /// All groups have looked and found none: from now on these vnodes stand still, and they look again.
    pub is_closing: bool,
    /// Only in the catalog: the groups that have done this.
    pub done: BTreeSet<GroupId>,
    /// The same: the highest revision in groups whose vnodes stand still.
    pub since: Revision,
}

/// Vnodes that are to go from one group to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    /// The group that owns them.
    pub from: GroupId,
    /// The group that is to.
    pub to: GroupId,
    /// The vnodes.
    pub vnodes: VnodeSet,
}

impl Default for UnderWay {
    fn default() -> UnderWay {
        UnderWay {
            level: FormatLevel::Initial.number(),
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
        }
    }
}

impl UnderWay {
    /// The move that a group has a part in, if there is one: there is one at a time.
    pub fn move_of(&self, group: GroupId) -> Option<u64> {
        let mut moves = self.moves.iter();
        let found = moves.find(|(_, known)| [known.from, known.to].contains(&group));
        found.map(|(number, _)| *number)
    }

    /// Whether a group is to go, and has nothing left: no vnode, none on its way from it or to it, and no change of its
    /// replicas. `owners` are the groups of all vnodes.
    pub fn is_emptied(&self, group: GroupId, owners: &[GroupId]) -> bool {
        self.emptying.contains(&group)
            && !self.replicas.contains_key(&group)
            && self.move_of(group).is_none()
            && !owners.contains(&group)
    }
}

impl ReplicaChange {
    /// The replicas that vote when it is done.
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
