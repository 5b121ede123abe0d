//! Metrics of user limits, connection limits and quotas.

use metrics::gauge;

caucus_metrics::table! {
    /// Requests rejected by a user limit, a connection limit or a prefix quota, by limit
    pub(crate) LIMITS_REFUSALS_TOTAL = describe_counter "caucus_limits_refusals_total" in Count by "limit";
    /// Keys under a prefix with a quota, as last counted by this node
    pub(crate) LIMITS_QUOTA_KEYS = describe_gauge "caucus_limits_quota_keys" in Count by "prefix";
    /// Bytes of keys and values under a prefix with a quota, as last counted by this node
    pub(crate) LIMITS_QUOTA_BYTES = describe_gauge "caucus_limits_quota_bytes" in Bytes by "prefix";
}

/// Updates the usage gauges of a prefix.
pub(crate) fn show_used(prefix: &[u8], keys: u64, bytes: u64) {
    let prefix = String::from_utf8_lossy(prefix).into_owned();
    gauge!(LIMITS_QUOTA_KEYS, "prefix" => prefix.clone()).set(keys as f64);
    gauge!(LIMITS_QUOTA_BYTES, "prefix" => prefix).set(bytes as f64);
}
