//! A node's record of the revisions that its replicas have resolved.
//!
//! A log alone proves only that its group is complete up to its own last change. This record extends the proof for idle
//! groups. Reads without a quorum and the report of an offline recovery use it.

use caucus_engine::{Reader, Space, WriteBatch, keys};
use prost::Message;

/// The `record` of [`keys::node`] that stores [`ResolvedReplicas`]. This value is persisted and must never change.
const RESOLVED: u8 = keys::NodeRecordId::Resolved as u8;

/// The record of one node.
#[derive(Clone, PartialEq, Message)]
pub struct ResolvedReplicas {
    /// The node's replicas.
    #[prost(message, repeated, tag = "1")]
    pub replicas: Vec<ResolvedReplica>,
}

/// The latest positions of one replica.
#[derive(Clone, PartialEq, Message)]
pub struct ResolvedReplica {
    /// The group.
    #[prost(uint32, tag = "1")]
    pub group: u32,
    /// The replica ID.
    #[prost(uint64, tag = "2")]
    pub replica: u64,
    /// The positions, in ascending order.
    #[prost(message, repeated, tag = "3")]
    pub positions: Vec<ResolvedPosition>,
}

/// No log entry after `index` makes a change at or below `revision`.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct ResolvedPosition {
    /// The resolved revision.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The log index.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

impl ResolvedReplicas {
    /// Reads the record. An unreadable record counts as empty, which only proves less.
    pub fn load(store: &(impl Reader + ?Sized)) -> ResolvedReplicas {
        let stored = store.get(Space::State, &keys::node(RESOLVED));
        let decoded = stored.ok().flatten().map(ResolvedReplicas::decode);
        decoded.and_then(Result::ok).unwrap_or_default()
    }

    /// Adds the record to a batch.
    pub fn store(&self, batch: &mut WriteBatch) {
        batch.put(Space::State, keys::node(RESOLVED), self.encode_to_vec());
    }

    /// Returns the positions of a replica.
    pub fn positions(&self, group: u32, replica: u64) -> &[ResolvedPosition] {
        let mut replicas = self.replicas.iter();
        let found = replicas.find(|it| (it.group, it.replica) == (group, replica));
        found.map_or(&[], |found| &found.positions)
    }

    /// Returns the highest revision that a replica has resolved once it has applied the entry at `applied`.
    pub fn revision(&self, group: u32, replica: u64, applied: u64) -> Option<u64> {
        let mut positions = self.positions(group, replica).iter();
        let position = positions.rfind(|position| position.index <= applied)?;
        Some(position.revision)
    }
}
