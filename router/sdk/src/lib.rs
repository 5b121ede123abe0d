//! Caucus for programs in Rust: keys, leases that are kept alive, locks and leaderships as guards, watches that go on
//! through nodes that go and come.
//!
//! ```no_run
//! # async fn example() -> Result<(), caucus_sdk::Error> {
//! use std::time::Duration;
//! let client = caucus_sdk::Client::new(&["http://127.0.0.1:7400".to_owned()])
//!     .expect("an address");
//! let lock = client.lock("jobs/daily").ttl(Duration::from_secs(10)).acquire().await?;
//! // Give `lock.token()` to whatever does the work: it rises with each holder.
//! tokio::select! {
//!     () = lock.lost() => {} // stop: somebody else may hold it now
//!     () = work(lock.token()) => {}
//! }
//! lock.release().await?;
//! # Ok(()) }
//! # async fn work(_: u64) {}
//! ```
//!
//! The client uses `/v1` over HTTP. It fails over from an endpoint that refuses connections, and within a few seconds from one
//! that is frozen or unreachable. A request that was already sent is repeated only if that is safe: reads, and writes that
//! carry an idempotency key. Time counts from when a keepalive was *sent*, so a guard says that
//! it is lost before anybody else can hold it, as long as the clocks run alike.
//!
//! Addresses that begin with `https://` are asked through TLS, and must show a certificate that this machine trusts;
//! [`Client::with_tls`] names other authorities, and a certificate to show.
//!
//! A [`serde_json::Value`] has its numbers as floats and its names in an order of its own: `1.10` becomes `1.1`. Where a
//! value has to stay as it is written there is a second way: [`Client::put_bytes`] and [`Client::get_bytes`],
//! [`Campaign::value_as_written`], [`Watch::next_line`], [`Client::once_for_text`].

mod address;
mod client;
mod election;
mod endpoints;
mod lease;
mod lines;
mod liveness;
mod lock;
mod watch;

pub use caucus_tls::{ClientFiles, Identity};
pub use client::Client;
pub use election::{Campaign, Leadership};
pub use endpoints::{Ask, BadEndpoint, BadHeader, Endpoints, Error, Problem, authorization};
pub use lease::Lease;
pub use lines::Lines;
pub use lock::{Lock, LockRequest};
pub use watch::Watch;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const UNRESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// A key or a name as it stands in a path or a query.
pub fn encoded(text: &str) -> String {
    utf8_percent_encode(text, UNRESERVED).to_string()
}
