//! The native API, over HTTP/1.1 and HTTP/2 on one socket.
//!
//! ```text
//!  serve ─▶ connection ─▶ Dispatcher ─┬─ /v1/kv, /v1/kv/{key}, /v1/batch, … ─▶ handlers, called directly
//!                                     ├─ gRPC, /v3/… ─▶ etcd API
//!                                     └─ other routes ─▶ the handler that the operation names
//! ```
//!
//! Hot routes are called directly, with no boxed layers and a single response buffer. Responses are JSON, and errors
//! are RFC 9457 problems ([`Problem`]). A rejected request leaves its connection usable, because its body is drained up
//! to a limit.

mod accounts;
mod activity;
mod backup;
mod batch;
mod body;
mod call;
mod change;
mod compact;
mod condition;
mod connection;
mod connection_limits;
mod contract;
mod cors;
mod discovery;
mod dispatcher;
mod explain;
mod follow;
mod frames;
mod handler;
mod history;
mod holds;
mod hooks;
mod idempotency;
mod idle;
mod json;
mod key;
mod kv;
mod lease;
mod listing;
mod media;
mod metrics;
mod missing_key;
mod openapi;
mod operator;
mod params;
mod payload;
mod probes;
mod problem;
mod quotas;
mod recipes;
pub mod reply;
mod route;
mod serializable;
mod services;
mod slow;
mod standby;
mod static_file;
mod stream;
mod times;
pub mod traces;
mod txn;
mod undo;
mod value;
mod watch;

pub use backup::Backups;
pub use caucus_http_wire::CoalescingStream;
pub use caucus_router::Error as RouterError;
pub use connection::{Server, ServerOptions};
pub use hooks::{Hooks, MetricsText, Mounted, Mounts};
pub use problem::{Code, Problem};
pub use static_file::page_file;

pub use self::metrics::describe as describe_metrics;
