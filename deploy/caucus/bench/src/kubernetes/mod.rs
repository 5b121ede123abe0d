//! `caucus bench kubernetes`: the load that a Kubernetes cluster puts on its store, over etcd's gRPC API.
//!
//! The load is an open loop: every request has a scheduled time, is sent regardless of earlier responses, and has its
//! latency measured from that time. `tests/bench/README.md` describes the model.
//!
//! Invariant: an objective holds only if it has at least one sample and no failure.

mod api_server;
mod client;
mod model;
mod options;
mod pods;
mod report;
mod run;
mod schedule;
mod watches;
mod writes;

pub(super) use options::{Options, PodOperation};
pub(super) use pods::drive as drive_pods;
pub(super) use run::drive;
