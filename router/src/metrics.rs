//! The router's metrics: names, units and cached handles.

use metrics::{Counter, Gauge, counter, gauge};

caucus_metrics::table! {
    /// Failed attempts of requests to data groups, by reason
    ROUTER_RETRIES_TOTAL = describe_counter "caucus_router_retries_total" in Count by "reason";
    /// Attempts of requests for one key that went to a leader on another node
    ROUTER_FORWARDED_TOTAL = describe_counter "caucus_router_forwarded_requests_total" in Count;
    /// Operations waiting for a data group
    ROUTER_OPEN_REQUESTS = describe_gauge "caucus_router_open_requests" in Count;
    /// Large deletions in progress, with or without a client
    ROUTER_LARGE_DELETIONS = describe_gauge "caucus_router_large_deletions" in Count;
    /// Epoch of the cluster map in use
    ROUTER_MAP_EPOCH = describe_gauge "caucus_router_map_epoch" in Count;
    /// Times a slow watch was demoted to catch up from history
    ROUTER_WATCHES_DEMOTED_TOTAL = describe_counter "caucus_router_watches_demoted_total" in Count;
    /// Groups whose watches on this node have made no progress for 5 s
    ROUTER_STALLED_WATCH_GROUPS = describe_gauge "caucus_router_stalled_watch_groups" in Count;
    /// Watches that wait for history or for a stalled group, counted once per group
    ROUTER_LAGGING_WATCHES = describe_gauge "caucus_router_lagging_watches" in Count;
    /// Longest time for which a lagging watch has been behind; 0 if there is none
    ROUTER_WATCH_LAG = describe_gauge "caucus_router_watch_lag_seconds" in Seconds;
    /// Key change events delivered to watches
    ROUTER_WATCH_EVENTS_TOTAL = describe_counter "caucus_router_watch_events_total" in Count;
    /// Groups that this node has recovered from the loss of their quorum
    ROUTER_RECOVERED_GROUPS_TOTAL = describe_counter "caucus_router_recovered_groups_total" in Count;
}

/// Handles of the router's metrics.
pub(crate) struct RouterMetrics {
    pub(crate) forwarded: Counter,
    pub(crate) open: Gauge,
    pub(crate) large_deletions: Gauge,
    pub(crate) epoch: Gauge,
    pub(crate) watch_demoted: Counter,
    pub(crate) watch_events: Counter,
    pub(crate) stalled_watch_groups: Gauge,
    pub(crate) lagging_watches: Gauge,
    pub(crate) watch_lag: Gauge,
}

impl RouterMetrics {
    pub(crate) fn new() -> RouterMetrics {
        RouterMetrics {
            forwarded: counter!(ROUTER_FORWARDED_TOTAL),
            open: gauge!(ROUTER_OPEN_REQUESTS),
            large_deletions: gauge!(ROUTER_LARGE_DELETIONS),
            epoch: gauge!(ROUTER_MAP_EPOCH),
            watch_demoted: counter!(ROUTER_WATCHES_DEMOTED_TOTAL),
            watch_events: counter!(ROUTER_WATCH_EVENTS_TOTAL),
            stalled_watch_groups: gauge!(ROUTER_STALLED_WATCH_GROUPS),
            lagging_watches: gauge!(ROUTER_LAGGING_WATCHES),
            watch_lag: gauge!(ROUTER_WATCH_LAG),
        }
    }

    /// Counts the groups of a completed recovery.
    pub(crate) fn recovered(&self, groups: usize) {
        counter!(ROUTER_RECOVERED_GROUPS_TOTAL).increment(groups as u64);
    }

    /// Counts a retry. The handle is not cached, because successful requests never take this path.
    pub(crate) fn retry(&self, reason: &'static str) {
        counter!(ROUTER_RETRIES_TOTAL, "reason" => reason).increment(1);
    }
}
