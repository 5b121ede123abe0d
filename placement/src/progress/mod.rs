//! Measures the progress of copies, and finds the accepted work that makes none, for the status and for `rebalance explain`.
//!
//! ```text
//!   catalog, health, decisions ──▶ inventory: all unfinished work and its state ──▶ tracker: too long in one state ──▶ status
//!   catalog, health ──▶ backlog: the sizes of all copies ──▶ copies: the reported bytes and their rate ──▶ `caucus rebalance`
//! ```
//!
//! Work without a known obstacle has a time limit too, so the status also reports a cause that no rule has foreseen.

mod backlog;
mod copies;
mod inventory;
mod tracker;

pub(crate) use backlog::CopyBacklog;
pub(crate) use copies::{CopyTracker, SIZES_KNOWN_AFTER};
pub(crate) use inventory::explain;
pub(crate) use tracker::WorkTracker;

#[cfg(test)]
mod copy_tests;
#[cfg(test)]
mod tests;
