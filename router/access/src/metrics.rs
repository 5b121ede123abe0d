//! Metrics of user limits, connection limits, quotas and watches.

caucus_metrics::table! {
    /// Requests rejected by a user limit, a connection limit or a prefix quota, by limit
    pub(crate) LIMITS_REFUSALS_TOTAL = describe_counter "caucus_limits_refusals_total" in Count by "limit";
    /// Evicted client connections
    pub(crate) LIMITS_EVICTIONS_TOTAL = describe_counter "caucus_limits_evictions_total" in Count by "port";
    /// Open watches of HTTP and etcd clients, without the node's own
    pub(crate) WATCHES = describe_gauge "caucus_router_watches" in Count;
}
