//! Raft messages over the links between nodes.

mod acked;
mod admission;
mod append_in;
mod append_pace;
mod ballot;
mod blank;
mod commit_pace;
mod hedge;
mod read_index;
mod receive;
mod send;
mod snapshot_in;
mod snapshot_out;
mod snapshot_pace;
mod snapshot_size;
#[cfg(test)]
mod snapshot_tests;

pub(crate) use acked::Acked;
pub(crate) use blank::nothing_committed;
pub(crate) use hedge::HedgedRounds;
pub(crate) use read_index::{LeaderChecks, Tally, majorities};
#[cfg(test)]
pub(crate) use receive::CALLS_PENDING_MAX;
pub use receive::Inbox;
pub(crate) use receive::ReplicaReceiver;
pub(crate) use send::DialerFactory;
pub use snapshot_pace::CopyRate;
pub(crate) use snapshot_pace::RateLimit;

/// Resolves node ids to addresses.
pub trait Directory: Send + Sync + 'static {
    /// Returns the peer address (`host:port`) of a node, if known.
    fn peer_addr(&self, node: u32) -> Option<String>;
}
