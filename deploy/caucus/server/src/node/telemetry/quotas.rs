//! The usage under quotas. The recorder never drops a series, so these gauges bypass it.

use std::collections::BTreeMap;

use bytes::Bytes;
use metrics_exporter_prometheus::formatting::sanitize_label_value;

use super::state::MetricsPage;

caucus_metrics::table! {
    /// Keys under a prefix with a quota, as last counted by this node
    KEYS = describe_gauge "caucus_limits_quota_keys" in Count by "prefix";
    /// Bytes of keys and values under a prefix with a quota, as last counted by this node
    BYTES = describe_gauge "caucus_limits_quota_bytes" in Bytes by "prefix";
}

/// Appends the keys and the bytes of each prefix.
pub(super) fn add(page: &mut MetricsPage, usage: &[(Bytes, u64, u64)]) {
    // Binary prefixes can share a label, and a series must not appear twice.
    let series = BTreeMap::from_iter(usage.iter().map(|(prefix, keys, bytes)| {
        let label = sanitize_label_value(&String::from_utf8_lossy(prefix));
        (format!("{{prefix=\"{label}\"}}"), (*keys, *bytes))
    }));
    let keys = series.iter().map(|(labels, used)| (labels, used.0));
    page.family(METRICS, KEYS, keys);
    let bytes = series.iter().map(|(labels, used)| (labels, used.1));
    page.family(METRICS, BYTES, bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_labels_are_escaped_and_unique() {
        let mut page = MetricsPage::default();
        let usage = [b"\"\n\xfe", b"\"\n\xff"].map(|prefix| (Bytes::from_static(prefix), 1, 2));
        add(&mut page, &usage);
        let samples = Vec::from_iter(page.0.lines().filter_map(|line| line.strip_prefix(KEYS)));
        assert_eq!(samples, ["{prefix=\"\\\"\\n\u{fffd}\"} 1"]);
    }
}
