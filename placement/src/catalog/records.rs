//! The catalog records that hold more than the cluster map does.

use std::fmt;

use caucus_ring::{ClusterId, GroupId, Node, Replica, VnodeSet};
use data_encoding::HEXLOWER;

/// The identity of a data directory, generated randomly at its creation. A node that reuses its id with another
/// directory is effectively a different machine, because it has lost its Raft votes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StorageUuid(pub [u8; 16]);

impl fmt::Display for StorageUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, f)
    }
}

impl fmt::Debug for StorageUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StorageUuid({self})")
    }
}

/// A registered node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// The node's entry in the cluster map.
    pub node: Node,
    /// The identity of the node's data directory, which never changes.
    pub storage: StorageUuid,
}

/// A data group to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRecord {
    /// The group id, at least the catalog's next group id.
    pub id: GroupId,
    /// The initial members, preferred leader first. Their ids are at least the catalog's next replica id.
    pub replicas: Vec<Replica>,
    /// The vnodes that the group owns initially. Only the first groups start with vnodes; later groups get theirs
    /// through moves.
    pub vnodes: VnodeSet,
}

/// The settings of a cluster. Only the replication factor can change after its creation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    /// The id of the cluster.
    pub cluster_id: ClusterId,
    /// The number of vnodes in the ring.
    pub vnodes: u32,
    /// The initial number of data groups. 0 means two per shard node.
    pub groups_wanted: u32,
    /// The number of replicas per data group, if there are enough nodes.
    pub replication: u32,
    /// The creation time in Unix milliseconds, by the creator's clock. Informational only.
    pub created_at_ms: u64,
}
