//! The write path: writes are batched, given revisions, proposed as one log entry, and acknowledged.

pub(crate) mod adaptive_timeout;
pub(crate) mod contention;
pub(crate) mod idempotency_clock;
pub(crate) mod inflight;
pub(crate) mod job;
pub(crate) mod no_op;
pub(crate) mod recent_reads;
pub(crate) mod revisions;
pub(crate) mod sequencer;
