//! The usage by user. The recorder never drops a series, so these metrics bypass it.

use std::sync::Arc;

use caucus_activity::users::UserCounters;

use super::state::MetricsPage;

caucus_metrics::table! {
    /// Authenticated requests
    REQUESTS = describe_counter "caucus_limits_user_requests_total" in Count by "user";
    /// Bytes written and returned
    BYTES = describe_counter "caucus_limits_user_bytes_total" in Bytes by "user";
    /// Bytes scanned
    SCANNED = describe_counter "caucus_limits_user_scanned_bytes_total" in Bytes by "user";
    /// Waits at user limits
    WAITS = describe_counter "caucus_limits_user_waits_total" in Count by "user";
    /// Refusals at user limits
    REFUSALS = describe_counter "caucus_limits_user_refusals_total" in Count by "user";
    /// Authenticated connections
    CONNECTIONS = describe_gauge "caucus_limits_user_connections" in Count by "user";
    /// Open watches
    WATCHES = describe_gauge "caucus_limits_user_watches" in Count by "user";
}

/// Appends the series of each user.
pub(super) fn add(page: &mut MetricsPage, users: &[(Arc<str>, UserCounters)]) {
    // The exporter's escaping keeps existing escapes, so two names could share a series.
    let labels = Vec::from_iter(users.iter().map(|(user, _)| {
        let user = user.replace('\\', "\\\\").replace('"', "\\\"");
        format!("{{user=\"{}\"}}", user.replace('\n', "\\n"))
    }));
    let mut family = |name: &str, read: fn(&UserCounters) -> u64| {
        let values = users.iter().map(|(_, counters)| read(counters));
        page.family(METRICS, name, labels.iter().zip(values));
    };
    family(REQUESTS, |it| it.requests);
    family(BYTES, |it| it.bytes);
    family(SCANNED, |it| it.scanned_bytes);
    family(WAITS, |it| it.waits);
    family(REFUSALS, |it| it.refusals);
    family(CONNECTIONS, |it| it.connections);
    family(WATCHES, |it| it.watches);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_labels_are_escaped_and_unique() {
        let mut page = MetricsPage::default();
        let users = ["\"", "\\\""].map(|user| (Arc::<str>::from(user), UserCounters::default()));
        add(&mut page, &users);
        let samples = Vec::from_iter(page.0.lines().filter_map(|line| line.strip_prefix(WAITS)));
        assert_eq!(samples, [r#"{user="\""} 0"#, r#"{user="\\\""} 0"#]);
    }
}
