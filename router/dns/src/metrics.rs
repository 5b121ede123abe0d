//! Metrics of the DNS server.

use hickory_server::proto::op::ResponseCode;
use metrics::{Counter, counter};

caucus_metrics::table! {
    /// DNS responses, by response code
    RESPONSES = describe_counter "caucus_dns_responses_total" in Count by "code";
    /// Truncated DNS responses, after which a client retries over TCP
    TRUNCATED = describe_counter "caucus_dns_truncated_total" in Count;
    /// Packets on the DNS port that were ignored because they were not queries
    IGNORED = describe_counter "caucus_dns_ignored_total" in Count;
    /// Open TCP connections on the DNS port
    pub(crate) CONNECTIONS = describe_gauge "caucus_dns_connections" in Count;
    /// Service instances in the DNS cache
    pub(crate) INSTANCES = describe_gauge "caucus_dns_cache_instances" in Count;
    /// Registry changes that the current DNS cache has omitted because of `dns.instances_max`
    pub(crate) OMITTED = describe_gauge "caucus_dns_cache_omitted_changes" in Count;
    /// 1 while the DNS cache has an open watch on the registry
    pub(crate) WATCHES = describe_gauge "caucus_dns_cache_watches" in Count;
    /// Attempts to load a snapshot of the registry into the DNS cache, by result
    pub(crate) LOADS = describe_counter "caucus_dns_cache_loads_total" in Count by "result";
}

const CODES: [(ResponseCode, &str); 7] = [
    (ResponseCode::NoError, "NOERROR"),
    (ResponseCode::NXDomain, "NXDOMAIN"),
    (ResponseCode::Refused, "REFUSED"),
    (ResponseCode::ServFail, "SERVFAIL"),
    (ResponseCode::FormErr, "FORMERR"),
    (ResponseCode::NotImp, "NOTIMP"),
    (ResponseCode::BADVERS, "BADVERS"),
];

/// The handles of the counters that queries update.
pub(crate) struct QueryMetrics {
    responses: [(ResponseCode, Counter); CODES.len()],
    pub(crate) truncated: Counter,
    pub(crate) ignored: Counter,
}

impl QueryMetrics {
    pub(crate) fn new() -> QueryMetrics {
        QueryMetrics {
            responses: CODES.map(|(code, name)| (code, counter!(RESPONSES, "code" => name))),
            truncated: counter!(TRUNCATED),
            ignored: counter!(IGNORED),
        }
    }

    pub(crate) fn count_response(&self, code: ResponseCode) {
        if let Some((_, counter)) = self.responses.iter().find(|(known, _)| *known == code) {
            counter.increment(1);
        }
    }
}
