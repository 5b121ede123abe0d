//! Clients of each protocol disconnect at every await point of a request (`tests/lib/cancellation/README.md`).

pub(crate) mod grpc;
pub(crate) mod node;
pub(crate) mod requests;
mod retries;
mod slow_renewals;
pub(crate) mod socket;
pub(crate) mod zookeeper;
mod zookeeper_watches;
