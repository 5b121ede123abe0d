//! Writes before they are sequenced: the queued job, its no-op check, its seniority, and the source of its revisions.

pub(crate) mod job;
pub(crate) mod no_op;
pub(crate) mod queue;
mod release;
pub(crate) mod revisions;
pub(crate) mod seniority;
