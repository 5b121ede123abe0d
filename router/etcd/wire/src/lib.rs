//! The etcd v3 API: wire messages, request validation, and the JSON-to-gRPC gateway.
//!
//! ```text
//!  gRPC ──▶ tonic's server of a service ──┐
//!                                         ├──▶ one implementation of its trait (an Arc)
//!  JSON ──▶ gateway ──────────────────────┘
//! ```
//!
//! ```
//! use caucus_etcd_wire::{Refusal, check, etcdserverpb::PutRequest};
//!
//! let error = check::put(&PutRequest::default()).unwrap_err();
//! assert_eq!(error, Refusal::EmptyKey);
//! assert_eq!(error.to_string(), "etcdserver: key is not provided");
//! ```
//!
//! The crate is independent of storage, which is left to the implementations of the service traits.

/// The messages and services of the API.
// Generated code. Messages are documented where they are used.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    rustdoc::all
)]
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.serde.rs"));
}

/// Keys with their values, and events.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
    include!(concat!(env!("OUT_DIR"), "/mvccpb.serde.rs"));
}

/// The standard gRPC health checking service.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
pub mod health {
    tonic::include_proto!("grpc.health.v1");
}

/// The Election service and its messages.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
    include!(concat!(env!("OUT_DIR"), "/v3electionpb.serde.rs"));
}

/// The Lock service and its messages.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
    include!(concat!(env!("OUT_DIR"), "/v3lockpb.serde.rs"));
}

pub mod bolt;
pub mod check;
pub mod codec;
pub mod errors;
pub mod gateway;
mod json;
#[cfg(feature = "testing")]
pub mod real;
#[cfg(feature = "testing")]
pub mod script;

pub use errors::{CancelReason, NO_WATCH, Refusal};
/// One operation of a transaction, and its response.
pub use etcdserverpb::{request_op::Request as OpRequest, response_op::Response as OpResponse};
