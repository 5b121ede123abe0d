//! The health of the cluster, as this node last received it from the placement leader.

use caucus_api::health::{Kind, Status};
use caucus_api::placement::HealthSummary;
use caucus_ring::ClusterMap;
use metrics::gauge;

caucus_metrics::table! {
    /// 1 for the status that `caucus cluster status` reports through this node, 0 for the others
    STATUS = describe_gauge "caucus_cluster_status" in Count by "status";
    /// 1 while the cluster has a problem of this kind
    PROBLEMS = describe_gauge "caucus_cluster_problems" in Count by "kind";
    /// Groups without a quorum or a reachable leader; all groups while the placement group is one of them
    UNAVAILABLE = describe_gauge "caucus_cluster_unavailable_groups" in Count;
    /// Further node failures that every group survives
    TOLERATED = describe_gauge "caucus_cluster_tolerated_node_failures" in Count;
}

/// Sets the gauges.
pub(super) fn record(summary: &HealthSummary, map: Option<&ClusterMap>) {
    for status in Status::ALL {
        gauge!(STATUS, "status" => status.name()).set(u8::from(summary.status() == status));
    }
    for &kind in Kind::ALL {
        gauge!(PROBLEMS, "kind" => kind.name()).set(u8::from(summary.has(kind)));
    }
    let unavailable = map.map_or(summary.unavailable.len(), |map| summary.unavailable_in(map));
    gauge!(UNAVAILABLE).set(unavailable as f64);
    gauge!(TOLERATED).set(summary.tolerated_nodes);
}
