//! The most recent slow requests of a node.

use std::collections::VecDeque;

use prost::Message;

caucus_metrics::table! {
    /// Requests that reached log.slow_request_ms, by protocol
    pub(crate) SLOW_REQUESTS = describe_counter "caucus_router_slow_requests_total" in Count by "protocol";
}

const REQUESTS_MAX: usize = 256;
/// A leaderless group delays many similar requests, which would otherwise evict all earlier ones at once.
const PER_SECOND_MAX: usize = 10;

/// A slow request. The record contains no values, credentials, lease IDs or error texts.
#[derive(Clone, PartialEq, Message)]
pub struct SlowRequest {
    /// The end of the request, in Unix milliseconds.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    /// The name of the protocol.
    #[prost(string, tag = "2")]
    pub protocol: String,
    /// The route, call or operation.
    #[prost(string, tag = "3")]
    pub operation: String,
    /// The protocol's status code.
    #[prost(string, tag = "4")]
    pub result: String,
    /// Whether the request failed on the server, or the client stopped waiting.
    #[prost(bool, tag = "5")]
    pub failed: bool,
    /// The latency, without intentional waits.
    #[prost(uint64, tag = "6")]
    pub took_ms: u64,
    /// The key, or the first key of a range; empty if unknown.
    #[prost(bytes = "vec", tag = "7")]
    pub key: Vec<u8>,
    /// The authenticated user.
    #[prost(string, optional, tag = "8")]
    pub user: Option<String>,
    /// The breakdown of the latency.
    #[prost(string, tag = "9")]
    pub detail: String,
}

/// Newest first.
#[derive(Default)]
pub(crate) struct SlowLog(VecDeque<SlowRequest>);

impl SlowLog {
    /// Records a request, unless the rate limit is reached.
    pub(crate) fn push(&mut self, time_ms: u64, describe: impl FnOnce() -> SlowRequest) {
        let earlier = self.0.get(PER_SECOND_MAX - 1);
        if earlier.is_some_and(|earlier| earlier.time_ms.abs_diff(time_ms) < 1000) {
            return;
        }
        let mut request = SlowRequest {
            time_ms,
            ..describe()
        };
        // A truncated key could pass a permission check that the whole key fails.
        if request.key.len() > caucus_api::limits::KEY_BYTES_MAX {
            request.key = Vec::new();
        }
        self.0.truncate(REQUESTS_MAX - 1);
        self.0.push_front(request);
    }

    pub(crate) fn newest(&self, limit: usize) -> Vec<SlowRequest> {
        self.0.iter().take(limit).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_and_size_are_bounded() {
        let mut log = SlowLog::default();
        (0..2000).for_each(|time_ms| log.push(time_ms, SlowRequest::default));
        assert_eq!(log.newest(1000).len(), 2 * PER_SECOND_MAX);
        (2..=500).for_each(|second| log.push(second * 1000, SlowRequest::default));
        assert_eq!(log.newest(1000).len(), REQUESTS_MAX);
        assert_eq!(log.newest(1)[0].time_ms, 500_000);
    }
}
