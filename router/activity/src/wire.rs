//! The messages between nodes. Tags must never change, because releases mix during a rolling upgrade.

use caucus_api::placement::KeyLoad;
use prost::Message;

use crate::events::ClusterEvent;
use crate::slow::SlowRequest;
use crate::traffic::{HistorySteps, NodeTraffic};
use crate::users::{UserLoad, UserSelection};

/// Selects the parts of an [`ActivityResponse`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ActivityRequest {
    #[prost(message, optional, tag = "1")]
    pub(crate) traffic: Option<HistorySteps>,
    /// The maximum number of hot keys.
    #[prost(uint32, tag = "2")]
    pub(crate) hot_keys: u32,
    /// The maximum number of slow requests.
    #[prost(uint32, tag = "3")]
    pub(crate) slow_requests: u32,
    #[prost(message, optional, tag = "4")]
    pub(crate) events_after: Option<EventCursor>,
    #[prost(message, optional, tag = "5")]
    pub(crate) users: Option<UserSelection>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ActivityResponse {
    /// With `cluster`: the responder's identity, because another node may have taken over an address.
    #[prost(uint32, tag = "1")]
    pub(crate) node: u32,
    #[prost(string, tag = "2")]
    pub(crate) cluster: String,
    #[prost(string, tag = "3")]
    pub(crate) name: String,
    #[prost(message, optional, tag = "4")]
    pub(crate) traffic: Option<NodeTraffic>,
    #[prost(message, repeated, tag = "5")]
    pub(crate) hot_keys: Vec<KeyLoad>,
    #[prost(message, repeated, tag = "6")]
    pub(crate) slow_requests: Vec<SlowRequest>,
    #[prost(message, repeated, tag = "7")]
    pub(crate) events: Vec<ClusterEvent>,
    #[prost(message, optional, tag = "8")]
    pub(crate) cursor: Option<EventCursor>,
    #[prost(message, repeated, tag = "9")]
    pub(crate) users: Vec<UserLoad>,
}

/// A position in the event log of one process.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct EventCursor {
    /// The start time of the process. A cursor of another process selects all events.
    #[prost(uint64, tag = "1")]
    pub(crate) started_ms: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) sequence: u64,
}
