//! Admission control at a node's entry, which all protocols share.
//!
//! ```text
//!  request ─▶ credit left? ─┬─ yes ──────────────────────────────────────▶ handler
//!                           └─ no ─▶ priority or ordinary queue ─▶ granter ─┴─ or a refusal
//! ```
//!
//! A backlog must not form in the sockets, where a request ages unseen, or in the run queue, where it delays Raft and
//! keepalives. The node therefore keeps reading, and moves the backlog into this gate:
//!
//! 1. The granter task starts a bounded number of requests per round of the scheduler. An idle node's rounds take
//!    microseconds, and a blocked request does not lengthen them.
//! 2. Most of a request's cost follows its start. A node that is short of CPU therefore also limits the requests in flight.
//! 3. A request may wait for its whole timeout. The gate refuses earlier only after other requests have missed their
//!    deadlines, or nearly so. A load that succeeds with time to spare therefore gets no refusal.

mod controller;
mod gate;
mod queue;
mod slots;
#[cfg(test)]
mod tests;

pub use gate::{AdmissionClass, AdmissionGate, AdmissionPermit};
pub use queue::AdmissionTimeout;
