//! The health of the cluster, as this node last received it from the placement leader.

use caucus_api::health::{Kind, Status};
use caucus_api::placement::HealthSummary;
use metrics::gauge;

caucus_metrics::table! {
    /// 1 for the status that `caucus cluster status` reports through this node, 0 for the others
    STATUS = describe_gauge "caucus_cluster_status" in Count by "status";
    /// 1 while the cluster has a problem of this kind
    PROBLEMS = describe_gauge "caucus_cluster_problems" in Count by "kind";
    /// Groups that have no quorum, or whose leader cannot be reached
    UNAVAILABLE = describe_gauge "caucus_cluster_unavailable_groups" in Count;
    /// Further node failures that every group survives
    TOLERATED = describe_gauge "caucus_cluster_tolerated_node_failures" in Count;
}

/// Sets the gauges.
pub(in crate::node) fn record(summary: &HealthSummary) {
    for status in Status::ALL {
        gauge!(STATUS, "status" => status.name()).set(u8::from(summary.status() == status));
    }
    for &kind in Kind::ALL {
        gauge!(PROBLEMS, "kind" => kind.name()).set(u8::from(summary.has(kind)));
    }
    gauge!(UNAVAILABLE).set(summary.unavailable.len() as f64);
    gauge!(TOLERATED).set(summary.tolerated_nodes);
}
