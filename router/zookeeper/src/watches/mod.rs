//! ZooKeeper watches. One watch of the whole tree serves all clients of a node, and a table maps paths to their
//! watchers.
//!
//! ```text
//!  a read that sets a watch:  start ─▶ register as pending ─▶ read ─▶ wait for events ─▶ activate ─▶ respond
//!                                        ╰─ later events are buffered ─────────────────────▲ and queued if newer
//! ```
//!
//! Invariants, on which lock recipes depend:
//!
//! - A watch fires, or its connection closes before any response reflects the change.
//! - Events are sent in the order of the changes. Once a batch has buffered an event or activated a watch, the
//!   connection's queue holds all further events until the batch has finished.
//! - An event follows the response that set its watch, and precedes any response that reflects its revision or a later
//!   one. Merging the held events with the responses by revision ensures both, because no read is older than an earlier
//!   response.

mod cache;
mod changes;
mod lane;
mod principal;
mod queue;
mod restore;
mod table;
#[cfg(test)]
mod tests;

pub(super) use cache::ZnodeSummary;
pub(super) use lane::TreeWatch;
pub(super) use queue::{Notification, ZkBatchEvents};
pub(super) use table::{PendingZkWatch, WatchSubscriber, ZkWatchKind};
