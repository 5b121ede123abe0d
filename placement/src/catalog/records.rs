//! The catalog's records, as far as they hold more than the cluster map shows.

use std::fmt;

use caucus_ring::{ClusterId, GroupId, Node, Replica, VnodeSet};
use data_encoding::HEXLOWER;

/// The identity of a data directory, drawn at random when it is created. A node id
/// on another directory is another machine in disguise: it has lost its votes.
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
    /// The part of it that the cluster map shows.
    pub node: Node,
    /// Its data directory; never changes.
    pub storage: StorageUuid,
}

/// A data group to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRecord {
    /// Its id: not below the catalog's next group id.
    pub id: GroupId,
    /// Its first members, preferred leader first; ids not below the catalog's next
    /// replica id.
    pub replicas: Vec<Replica>,
    /// The vnodes that it owns from the start. Only the first groups own anything then: later ones
    /// get their vnodes by moves.
    pub vnodes: VnodeSet,
}

/// Settings that are fixed when the cluster is created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The id of the cluster.
    pub cluster_id: ClusterId,
    /// Vnodes of the ring.
    pub vnodes: u32,
    /// Data groups to begin with; 0 means two for each shard node.
    pub groups_wanted: u32,
    /// Replicas of a data group, if there are nodes enough.
    pub replication: u32,
    /// The time of its creation, by its creator's clock (Unix time). For people only.
    pub created_at_ms: u64,
}
