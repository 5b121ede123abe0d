//! Finds the accepted work that makes no progress, for the status and for `rebalance explain`.
//!
//! ```text
//!   catalog, health, decisions ──▶ inventory: all unfinished work and its state ──▶ tracker: too long in one state ──▶ status
//! ```
//!
//! Work without a known obstacle has a time limit too, so the status also reports a cause that no rule has foreseen.

mod inventory;
mod tracker;

pub(crate) use inventory::explain;
pub(crate) use tracker::WorkTracker;

#[cfg(test)]
mod tests;
