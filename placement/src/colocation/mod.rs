//! Colocation of contended vnodes: they move into one group when cross-group transactions contend for their keys.
//!
//! A cross-group transaction holds its locks for several rounds of replication, which bounds the throughput of a hot
//! key. Within one group, transactions take no locks and share log entries. `window` finds the contended vnodes in the
//! nodes' reports, and `tracker` proposes their moves. These are ordinary merges and moves, so no guarantee depends on this
//! module. Its state lives in the placement leader's memory, and the caller passes the time.

mod tracker;
mod window;

pub(crate) use tracker::{ColocationInputs, ColocationTracker};

#[cfg(test)]
mod tests;
