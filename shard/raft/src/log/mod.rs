//! The Raft logs of all groups of a node, stored in one engine.
//!
//! ```text
//!  RaftCore (per group) ────append──▶ Log: tail cache ──op──▶ Writer (per node) ───▶ engine.write
//!        ▲                                   │ readable at once                  ─▶ engine.sync
//!        └────────── IOFlushed, after the sync that covers it ◀───────────────────────┘
//! ```
//!
//! Invariants: readers get unwritten entries from the tail cache; votes and appends reach the engine in the order in
//! which openraft issued them; and a callback runs only after a sync that began after its write.

mod commands;
mod committed;
mod mark;
mod needed;
mod read;
mod store;
mod tail;
mod writer;

pub(crate) use commands::CommandReader;
pub(crate) use committed::{Contradiction, LeaderLog};
pub(crate) use mark::{CONTRADICTED, DIVERGED, Mark, Marks};
pub(crate) use needed::{Needed, Sending};
pub(crate) use read::OpenError;
pub(crate) use store::{
    Log, LogHandle, LogPlace, META_PURGED, META_VOTE, MILESTONE_BYTES_MAX, Outgoing, Purged,
};
#[cfg(test)]
pub(crate) use writer::stopped;
pub(crate) use writer::{LogWriterHandle, synced};
