//! The node: starts the replicas that the cluster map gives it, and hands them what they are asked.

pub(crate) mod begin;
pub(crate) mod handle;
mod lead;
pub(crate) mod replicas;
pub(crate) mod report;
pub(crate) mod requests;
pub(crate) mod server;
pub(crate) mod shard;
mod space;
