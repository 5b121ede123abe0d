//! The usage under quotas. The recorder never drops a series, so these gauges bypass it.

use caucus_frontend::metrics::ObservedQuota;
use metrics_exporter_prometheus::formatting::sanitize_label_value;

use super::state::MetricsPage;

caucus_metrics::table! {
    /// Keys under a prefix with a quota, as last counted by this node
    KEYS = describe_gauge "caucus_limits_quota_keys" in Count by "quota" "prefix";
    /// Bytes of keys and values under a prefix with a quota, as last counted by this node
    BYTES = describe_gauge "caucus_limits_quota_bytes" in Bytes by "quota" "prefix";
}

/// Appends the keys and the bytes under each quota.
pub(super) fn add(page: &mut MetricsPage, usage: &[ObservedQuota]) {
    let labels = Vec::from_iter(usage.iter().map(|quota| match &quota.prefix {
        Some(prefix) => {
            let prefix = sanitize_label_value(&String::from_utf8_lossy(prefix));
            format!("{{quota=\"{}\",prefix=\"{prefix}\"}}", quota.id)
        }
        None => format!("{{quota=\"{}\"}}", quota.id),
    }));
    let keys = usage.iter().map(|quota| quota.keys);
    page.family(METRICS, KEYS, labels.iter().zip(keys));
    let bytes = usage.iter().map(|quota| quota.bytes);
    page.family(METRICS, BYTES, labels.iter().zip(bytes));
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_prefix_label_is_escaped_or_omitted() {
        let mut page = MetricsPage::default();
        let prefixes = [("a", Some(Bytes::from_static(b"\"\n\xfe"))), ("b", None)];
        let usage = prefixes.map(|(id, prefix)| ObservedQuota {
            id: id.to_owned(),
            prefix,
            keys: 1,
            bytes: 2,
        });
        add(&mut page, &usage);
        let samples = Vec::from_iter(page.0.lines().filter_map(|line| line.strip_prefix(KEYS)));
        let named = "{quota=\"a\",prefix=\"\\\"\\n\u{fffd}\"} 1";
        assert_eq!(samples, [named, "{quota=\"b\"} 1"]);
    }
}
