//! The router's protocol servers: the HTTP, etcd and ZooKeeper APIs, and the recipes.
//!
//! ```text
//!  clients ─▶ http ─┬─ /v1/kv, /v1/txn, /v1/watch, … ─┐
//!                   ├─ /v1/locks, … ─▶ recipes ───────┼─▶ Router ─▶ groups
//!                   ├─ gRPC, /v3/… ──▶ etcd ──────────┤
//!  ZooKeeper clients ─▶ zookeeper ────────────────────┘
//! ```
//!
//! An HTTP error has a code, a status and a retryable flag:
//!
//! ```
//! use caucus_frontend::http::Code;
//!
//! assert_eq!(Code::NotAcquired.name(), "not_acquired");
//! assert_eq!(Code::NotAcquired.status(), 409);
//! assert!(Code::NotAcquired.is_retryable());
//! ```
//!
//! A protocol server decodes the requests and encodes the responses of one protocol. Routing, retries and outcomes
//! belong to the router (`caucus-router`), which is independent of protocols and recipes. All protocol servers of a
//! node share one [`Accessor`].
//!
//! This crate contains the listeners, the TLS handshakes and the dispatch by protocol. The protocols are in
//! `caucus-http`, `caucus-etcd-server` and `caucus-zookeeper-server`, which do not depend on each other.
//!
//! This crate deliberately holds no durable state.

mod dispatch;
pub mod metrics;
mod serve;
pub mod zookeeper;

pub use caucus_access::{self as access, Accessor};
pub use caucus_etcd_server as etcd;
pub use caucus_recipes as recipes;

/// The client port, which serves the native API, the etcd API and the console.
pub mod http {
    pub use caucus_access::BackupSelection;
    pub use caucus_http::{Backups, CoalescingStream, Code, MetricsText, Problem, traces};

    pub use crate::serve::{HttpOptions, ServingNode, start};
}
