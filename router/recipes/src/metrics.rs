//! Metrics of the recipes.

caucus_metrics::table! {
    /// Latency of service instance health checks, by result
    pub(crate) SERVICES_CHECK_SECONDS = describe_histogram "caucus_services_check_seconds" in Seconds by "result";
}
