//! The node: starts the replicas that the cluster map assigns to it, and dispatches requests to them.

pub(crate) mod begin;
mod digest;
pub(crate) mod handle;
mod latches;
mod lead;
mod relations;
pub(crate) mod replicas;
pub(crate) mod report;
pub(crate) mod requests;
mod resolved;
pub(crate) mod samples;
pub(crate) mod server;
pub(crate) mod shard;
mod space;
mod survey;
