//! Settings.

use std::time::Duration;

/// Settings of the links to nodes; the limits are for each node.
#[derive(Debug, Clone)]
pub struct LinksOptions {
    /// Requests that may be open at a time.
    pub open_requests_max: usize,
    /// The size that the open requests may have together.
    pub open_bytes_max: usize,
    /// After a failed attempt to connect, requests fail at once for this long.
    pub retry_after: Duration,
    /// A node that was sent requests and answers neither them nor pings for this long loses its link.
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
