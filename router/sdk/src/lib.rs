//! The Rust client for Caucus: keys, leases with automatic keepalives, locks and leaderships as guards, and watches
//! that resume across node failures.
//!
//! ```no_run
//! # async fn example() -> Result<(), caucus_sdk::Error> {
//! use std::time::Duration;
//! let client = caucus_sdk::Client::new(&["http://127.0.0.1:7400".to_owned()])
//!     .expect("the endpoint is valid");
//! let lock = client.lock("jobs/daily").ttl(Duration::from_secs(10)).acquire().await?;
//! // Pass the fencing token to the protected resource. It increases with each holder.
//! tokio::select! {
//!     () = lock.lost() => {} // stop: another client may hold the lock now
//!     () = work(lock.token()) => {}
//! }
//! lock.release().await?;
//! # Ok(()) }
//! # async fn work(_: u64) {}
//! ```
//!
//! The client uses `/v1` over HTTP. It retries transient failures until its timeout passes, and leaves a node that is down,
//! frozen or isolated within 10 s, by the rules under "Failover" in `docs/reference/clients.md`.
//!
//! A lease's TTL counts from when the keepalive was *sent*, so a guard reports
//! its loss before another client can acquire the lock, provided that the clocks run at the same rate. The TTL
//! includes the time for which the machine is suspended.
//!
//! A request for one key goes directly to the endpoint that leads the key's group, once a response has named that node.
//! [`Endpoints::with_hints`] disables this, or allows nodes beyond the configured endpoints.
//!
//! Endpoints that begin with `https://` use TLS and must present a certificate that the system trusts.
//! [`Client::with_tls`] sets other CAs and a client certificate. Such files
//! [require TLS](Endpoints::with_tls) at every endpoint.
//!
//! A client that has never reached a node fails as soon as every endpoint has refused the connection.
//! [`Endpoints::wait_for_cluster`] lets a program start while its cluster is down.
//!
//! A [`serde_json::Value`] parses decimal numbers as floats and reorders object keys: `1.10` becomes `1.1`. To preserve
//! a value exactly, use
//! [`Client::put_bytes`] and [`Client::get_bytes`],
//! [`Campaign::value_as_written`], [`Watch::next_line`] or [`Client::once_for_text`].

mod address;
mod client;
mod clock;
pub mod config;
mod consumer;
mod dial;
mod election;
mod endpoints;
mod hints;
mod key;
mod lease;
mod lines;
mod liveness;
mod lock;
mod ownership;
pub mod services;
mod stream;
#[cfg(test)]
mod tests;
mod topic;
mod watch;

pub use address::with_scheme;
pub use caucus_tls::{ClientFiles, Identity, PemSection};
pub use client::Client;
pub use consumer::{DeliveredMessage, SharedConsumer};
pub use election::{Campaign, Leadership};
pub use endpoints::{
    ApiRequest, BadEndpoint, BadHeader, BatchRetries, Endpoints, Error, Problem, authorization,
};
pub use hints::{AddressFilter, HintPolicy, Hints};
pub use key::{is_altered_by_proxies, key_path};
pub use lease::Lease;
pub use lines::Lines;
pub use lock::{Lock, LockRequest};
pub use rustls::ClientConfig;
pub use stream::ResumingStream;
pub use topic::TopicStream;
pub use watch::Watch;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const UNRESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Percent-encodes a key or name for a URL path or query.
pub fn encoded(text: &str) -> String {
    utf8_percent_encode(text, UNRESERVED).to_string()
}
