//! Client options.

use std::time::Duration;

/// Options of the links to nodes. Limits apply per link.
#[derive(Debug, Clone)]
pub struct LinksOptions {
    /// The maximum number of in-flight requests.
    pub open_requests_max: usize,
    /// The maximum total size of in-flight requests.
    pub open_bytes_max: usize,
    /// How long requests fail fast after a failed connection attempt.
    pub retry_after: Duration,
    /// How long a node may leave requests and pings without a response before its link is closed.
    pub silence_max: Duration,
}

impl Default for LinksOptions {
    fn default() -> Self {
        LinksOptions {
            open_requests_max: 16 << 10,
            open_bytes_max: 64 << 20,
            retry_after: Duration::from_millis(100),
            silence_max: Duration::from_secs(10),
        }
    }
}
