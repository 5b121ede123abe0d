//! Metrics of user limits, connection limits, quotas and watches.

use metrics::{Gauge, gauge};

caucus_metrics::table! {
    /// Requests rejected by a user limit, a connection limit or a prefix quota, by limit
    pub(crate) LIMITS_REFUSALS_TOTAL = describe_counter "caucus_limits_refusals_total" in Count by "limit";
    /// Keys under a prefix with a quota, as last counted by this node
    pub(crate) LIMITS_QUOTA_KEYS = describe_gauge "caucus_limits_quota_keys" in Count by "prefix";
    /// Bytes of keys and values under a prefix with a quota, as last counted by this node
    pub(crate) LIMITS_QUOTA_BYTES = describe_gauge "caucus_limits_quota_bytes" in Bytes by "prefix";
    /// Open watches of HTTP and etcd clients, without the node's own
    pub(crate) WATCHES = describe_gauge "caucus_router_watches" in Count;
}

/// Counts a client's watch until it is dropped.
pub(crate) struct CountedWatch(Gauge);

impl CountedWatch {
    pub(crate) fn new(open: &Gauge) -> CountedWatch {
        open.increment(1.0);
        CountedWatch(open.clone())
    }
}

impl Drop for CountedWatch {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

/// Updates the usage gauges of a prefix.
pub(crate) fn show_used(prefix: &[u8], keys: u64, bytes: u64) {
    let prefix = String::from_utf8_lossy(prefix).into_owned();
    gauge!(LIMITS_QUOTA_KEYS, "prefix" => prefix.clone()).set(keys as f64);
    gauge!(LIMITS_QUOTA_BYTES, "prefix" => prefix).set(bytes as f64);
}
