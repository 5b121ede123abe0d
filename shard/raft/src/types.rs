//! The types that openraft is instantiated with.

use std::any::Any;
use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_std;

/// An opaque command of the layer above, as stored in the log.
#[derive(Clone, PartialEq, Eq)]
pub struct Payload(pub Bytes);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The state machine's reply to the proposer of a command. It never leaves the process, so it is not serialized.
#[derive(Default)]
pub struct Reply(Option<Box<dyn Any + Send + Sync>>);

impl Reply {
    /// Creates an empty reply.
    pub fn none() -> Reply {
        Reply(None)
    }

    /// Wraps a reply of the layer above.
    pub fn new<T: Any + Send + Sync>(value: T) -> Reply {
        Reply(Some(Box::new(value)))
    }

    /// Returns the reply if it is a `T`.
    pub fn take<T: Any + Send + Sync>(self) -> Option<T> {
        let value = self.0?.downcast::<T>().ok()?;
        Some(*value)
    }
}

/// The node that hosts a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(test, derive(Default))]
pub struct Member {
    /// The node's id.
    pub node: u32,
}

openraft::declare_raft_types!(
    /// The openraft type configuration: one leader per term, with replica ids, which are never reused, as openraft's
    /// node ids.
    pub(crate) TypeConfig:
        D = Payload,
        R = Reply,
        NodeId = u64,
        Node = Member,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
);

pub(crate) type LeaderId = leader_id_std::LeaderId<u64, u64>;
pub(crate) type CommittedLeaderId = <LeaderId as openraft::vote::RaftLeaderId>::Committed;
pub(crate) type Vote = openraft::impls::Vote<LeaderId>;
pub(crate) type LogId = openraft::impls::LogId<CommittedLeaderId>;
pub(crate) type EntryPayload = openraft::impls::EntryPayload<Payload, Membership>;
pub(crate) type Entry = openraft::impls::Entry<CommittedLeaderId, EntryPayload>;
pub(crate) type Membership = openraft::impls::Membership<u64, Member>;
pub(crate) type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;
pub(crate) type SnapshotMeta = openraft::storage::SnapshotMeta<CommittedLeaderId, Membership>;

/// Returns the leader id of a term, as used in log ids.
pub(crate) fn committed(term: u64) -> CommittedLeaderId {
    use openraft::vote::RaftLeaderId;
    LeaderId::new(term, 0).to_committed()
}

/// A gap in terms that only a recovery causes. The router skips twice as many, and elections never get that far.
pub(crate) const RECOVERY_TERM_GAP_MIN: u64 = 500_000;
