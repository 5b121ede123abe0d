//! The state that a data group shares with the catalog and with other groups (router/protocols/group-recovery.md).
//! Tags must never change.

use bytes::Bytes;
use prost::Message;

use crate::recovery::DataSurvey;

/// A linearizable read of a group's shared state.
#[derive(Clone, PartialEq, Message)]
pub struct RelationsQuery {
    /// Requests a page of the attached keys from this position. The read first waits for the prepared transactions.
    #[prost(message, optional, tag = "1")]
    pub attached_from: Option<LeaseAttachment>,
    /// Requests a page of the open leases from this ID.
    #[prost(uint64, optional, tag = "2")]
    pub opened_from: Option<u64>,
    /// Requests the recent commits, which can be large.
    #[prost(bool, tag = "3")]
    pub lists_commits: bool,
}

/// A key with its lease. The order is that of a group's index.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct LeaseAttachment {
    /// The lease ID.
    #[prost(uint64, tag = "1")]
    pub lease: u64,
    /// The key.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// The grant revision in the key's record; 0 in a position.
    #[prost(uint64, tag = "3")]
    pub grant: u64,
}

/// The response to a [`RelationsQuery`].
#[derive(Clone, PartialEq, Message)]
pub struct GroupRelations {
    /// The state that a recovery also inspects before it changes anything.
    #[prost(message, required, tag = "1")]
    pub data: DataSurvey,
    /// The replica IDs of the voters.
    #[prost(uint64, repeated, tag = "2")]
    pub voters: Vec<u64>,
    /// The highest applied revision.
    #[prost(uint64, tag = "3")]
    pub highest: u64,
    /// The compacted revision.
    #[prost(uint64, tag = "4")]
    pub compacted: u64,
    /// The history floor.
    #[prost(uint64, tag = "5")]
    pub floor: u64,
    /// The keys of the page that the group serves, except those whose leases it stores itself.
    #[prost(message, repeated, tag = "6")]
    pub attached: Vec<LeaseAttachment>,
    /// The position of the next page, if there is one.
    #[prost(message, optional, tag = "7")]
    pub next_attached: Option<LeaseAttachment>,
    /// The IDs of the open leases, in ascending order. Only an empty page is the last one.
    #[prost(uint64, repeated, tag = "8")]
    pub opened: Vec<u64>,
    /// The attempts that hold locks while they wait for their decisions.
    #[prost(uint64, repeated, tag = "9")]
    pub undecided: Vec<u64>,
    /// The stored cluster ID.
    #[prost(bytes = "bytes", tag = "10")]
    pub cluster_id: Bytes,
    /// The stored number of vnodes in the ring.
    #[prost(uint32, tag = "11")]
    pub vnodes: u32,
}
