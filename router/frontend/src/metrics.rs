//! Metrics of the client port and of the crates behind it.

use std::sync::OnceLock;

pub use caucus_access::{ObservedQuota, QuotaObserver};
pub use caucus_etcd_server::metrics::{
    ETCD_REQUEST_DURATION_SECONDS, ETCD_REQUESTS_STARTED_TOTAL, ETCD_REQUESTS_TOTAL, grpc_service,
};
use caucus_metrics::Metric;

/// Metrics of the listener.
pub mod listener {
    caucus_metrics::table! {
        /// Open client connections
        pub HTTP_CONNECTIONS = describe_gauge "caucus_http_connections" in Count;
    }
}

/// Registers the unit and description of each metric, and returns all metrics in the order of the reference page.
pub fn describe() -> &'static [Metric] {
    static ALL: OnceLock<Vec<Metric>> = OnceLock::new();
    let tables = [
        caucus_http::describe_metrics(),
        caucus_etcd_server::metrics::describe(),
        listener::describe(),
        caucus_recipes::describe_metrics(),
        caucus_access::describe_metrics(),
    ];
    ALL.get_or_init(|| tables.concat())
}
