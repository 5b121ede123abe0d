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

mod admission;
mod batch;
mod change;
mod connection;
mod connection_limits;
mod cors;
mod discovery;
mod dispatcher;
mod frames;
mod heartbeat;
mod history;
mod hooks;
mod hosts;
mod idle;
mod kv;
mod listing;
mod metrics;
mod missing_key;
mod openapi;
mod probes;
mod recipes;
mod retries;
#[cfg(test)]
mod round_trip;
mod route;
mod serializable;
mod services;
mod slow;
mod stream;
pub mod traces;
mod txn;
mod value;
mod watch;

use caucus_http_message::{
    body, call, condition, contract, handler, idempotency, json, key, lease, media, params,
    payload, problem, query, static_file,
};

pub use call::{Backups, MetricsText};
pub use caucus_http_message::reply;
pub use caucus_http_wire::CoalescingStream;
pub use caucus_router::Error as RouterError;
pub use connection::{Server, ServerOptions};
pub use hooks::{Hooks, Mounted, Mounts};
pub use problem::{Code, Problem};

pub use self::metrics::describe as describe_metrics;
