//! Clients of each protocol disconnect at every await point of a request (`tests/lib/cancellation/README.md`).

// The tests drive the future of a connection, so they assemble the server without its listener.
#[path = "../../../src/dispatch.rs"]
mod dispatch;
pub(crate) mod grpc;
pub(crate) mod node;
pub(crate) mod requests;
mod retries;
pub(crate) mod socket;
pub(crate) mod zookeeper;
