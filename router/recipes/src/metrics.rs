//! Metrics of the recipes.

caucus_metrics::table! {
    /// Duration of configuration schema validations, by result
    pub(crate) CONFIG_VALIDATION_SECONDS = describe_histogram "caucus_config_validation_seconds" in Seconds by "result";
    /// Latency of service instance health checks, by result
    pub(crate) SERVICES_CHECK_SECONDS = describe_histogram "caucus_services_check_seconds" in Seconds by "result";
}
