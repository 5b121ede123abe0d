//! The parts of a cluster map, as plain values.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{ClusterId, Epoch, GroupId, NodeId, PendingChanges, ReplicaId, Rules, Splits};

/// Everything that a [`ClusterMap`](crate::ClusterMap) is built from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapContent {
    /// The version of this map.
    pub epoch: Epoch,
    /// The id of the cluster.
    pub cluster_id: ClusterId,
    /// The number of vnodes on the ring; fixed at creation.
    pub vnodes: u32,
    /// The routing rules.
    pub rules: Rules,
    /// All registered nodes.
    pub nodes: Vec<Node>,
    /// All data groups.
    pub groups: Vec<Group>,
    /// The placement group; its id is [`GroupId::PLACEMENT`].
    pub placement: Group,
    /// The owner of each vnode, indexed by vnode. [`GroupId::PLACEMENT`] means that the vnode has no owner yet.
    pub owners: Vec<GroupId>,
    /// The key ranges that belong to another group than their vnode.
    pub splits: Splits,
    /// The changes in progress.
    pub pending: PendingChanges,
}

/// A node's entry in the cluster map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node id.
    pub id: NodeId,
    /// The `host:port` address for other nodes.
    pub peer_address: String,
    /// The `host:port` address for clients.
    pub client_address: String,
    /// The node's failure domain, or empty if unknown.
    pub zone: String,
    /// The roles that the node runs.
    pub roles: Roles,
}

/// The roles of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Roles {
    /// Serves client requests, without state of its own.
    pub router: bool,
    /// Hosts replicas of data groups.
    pub shard: bool,
    /// Hosts a replica of the placement group.
    pub placement: bool,
}

impl Roles {
    /// All three roles, which is the default.
    pub const ALL: Roles = Roles {
        router: true,
        shard: true,
        placement: true,
    };
}

/// Formats the roles as `router+shard`, or as `none`.
impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = [
            (self.router, "router"),
            (self.shard, "shard"),
            (self.placement, "placement"),
        ];
        let names: Vec<&str> = named
            .iter()
            .filter(|role| role.0)
            .map(|role| role.1)
            .collect();
        f.write_str(
            if names.is_empty() {
                "none".to_owned()
            } else {
                names.join("+")
            }
            .as_str(),
        )
    }
}

/// A group and its members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The group id.
    pub id: GroupId,
    /// The group's lifecycle state.
    pub state: GroupState,
    /// The members. The first is the preferred leader.
    pub replicas: Vec<Replica>,
}

impl Group {
    /// Returns the node that should lead the group when all replicas are healthy.
    pub fn preferred_leader(&self) -> Option<NodeId> {
        self.replicas.first().map(|replica| replica.node)
    }

    /// Returns the group's replica on a node.
    pub fn replica_on(&self, node: NodeId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Looks up a replica by id.
    pub fn replica(&self, id: ReplicaId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.id == id)
    }
}

/// The lifecycle state of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupState {
    /// The group is in the catalog, and its nodes have yet to create its replicas.
    Bootstrapping,
    /// The group has reported that it is running.
    Active,
}

impl GroupState {
    /// Whether the group can serve requests.
    pub fn can_serve(self) -> bool {
        match self {
            GroupState::Bootstrapping => false,
            GroupState::Active => true,
        }
    }
}

/// One member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Replica {
    /// The replica id, which is never reused.
    pub id: ReplicaId,
    /// The node that hosts the replica.
    pub node: NodeId,
    /// Whether the replica is a voter or a learner.
    pub role: ReplicaRole,
}

/// The Raft role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaRole {
    /// The replica votes and counts toward the quorum.
    Voter,
    /// The replica receives the log but does not vote.
    Learner,
}

impl ReplicaRole {
    /// Whether the replica counts toward the quorum.
    pub fn votes(self) -> bool {
        match self {
            ReplicaRole::Voter => true,
            ReplicaRole::Learner => false,
        }
    }
}
