//! The timeline of cluster events.
//!
//! A node records its own starts, stops, elections and backups. The members of the placement group are the *collectors*:
//! they also record changes of the cluster map and outages of nodes, and poll every node for new events. The other
//! nodes poll the collectors, so every node has the whole timeline, with or without a placement leader.

mod event;
mod log;
mod map_changes;
mod poller;

pub use event::{ClusterEvent, ClusterEventKind};
pub(crate) use log::EventLog;
pub use map_changes::map_changes;
pub use poller::poll_nodes;
