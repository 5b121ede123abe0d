//! The faces of the router: HTTP, etcd's and ZooKeeper's API, and recipes.
//!
//! ```text
//!  clients ─▶ http ─┬─ /v1/kv, /v1/txn, /v1/watch, … ─┐
//!                   ├─ /v1/locks, … ─▶ recipes ───────┼─▶ Router ─▶ groups
//!                   ├─ gRPC, /v3/… ──▶ etcd ──────────┤
//!  ZooKeeper's clients ─▶ zookeeper ───────────────────┘
//! ```
//!
//! A refusal has a code, a status, and says whether it helps to try again:
//!
//! ```
//! use caucus_frontend::http::Code;
//!
//! assert_eq!(Code::NotAcquired.name(), "not_acquired");
//! assert_eq!(Code::NotAcquired.status(), 409);
//! assert!(Code::NotAcquired.is_retryable());
//! ```
//!
//! A face reads the requests of one protocol and answers in its words. Routes, retries and outcomes are the router's
//! (`caucus-router`), which knows no protocol and no recipe. All faces of a node share one [`Frontend`].
//!
//! This crate has the listeners, the TLS handshakes and the dispatch by protocol. The protocols are in `caucus-http`,
//! `caucus-etcd-server` and `caucus-zookeeper-server`, which do not depend on each other.
//!
//! Deliberately absent: state that can't be lost.

mod dispatch;
pub mod metrics;
mod serve;
pub mod zookeeper;

pub use caucus_access::{self as access, Frontend};
pub use caucus_etcd_server as etcd;
pub use caucus_recipes as recipes;

/// The client port, which serves the native API, the etcd API and the console.
pub mod http {
    pub use caucus_access::Wanted;
    pub use caucus_http::{Backups, Code, MetricsText, Problem, traces};

    pub use crate::serve::{Here, HttpOptions, serve};
}
