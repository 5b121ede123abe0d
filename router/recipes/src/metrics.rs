//! Metrics of the recipes.

caucus_metrics::table! {
    /// Time that an instance of a service took to answer a health check, by what came of it
    pub(crate) SERVICES_CHECK_SECONDS = describe_histogram "caucus_services_check_seconds" in Seconds by "result";
}
