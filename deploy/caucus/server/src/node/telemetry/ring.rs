//! The gauges of the ring and its groups. Each scrape renders them anew, so the series of a group leave with its replica.

use std::collections::BTreeMap;

use caucus_node::GroupUsage;
use caucus_ring::{ClusterMap, GroupId, NodeId};

use super::state::MetricsPage;

caucus_metrics::table! {
    /// Share of the ring that a group with a replica on this node owns
    SHARE = describe_gauge "caucus_group_ring_ratio" in Count by "group";
    /// Vnodes of a group with a replica on this node
    VNODES = describe_gauge "caucus_group_vnodes" in Count by "group";
    /// The ID of this node, for each group that it leads with a quorum
    LEADER = describe_gauge "caucus_group_leader" in Count by "group";
    /// Estimated size of a led group, including history, measured every 10 s
    SIZE = describe_gauge "caucus_group_size_bytes" in Bytes by "group";
    /// Keys read per second from a group's leader, over 10 s
    READS = describe_gauge "caucus_group_read_rate" in Count by "group";
    /// Keys written per second in a led group, over 10 s
    WRITES = describe_gauge "caucus_group_write_rate" in Count by "group";
    /// Stored idempotency records of a led group
    RECORDS = describe_gauge "caucus_group_idempotency_records" in Count by "group";
    /// Groups with a membership change in progress, in this node's cluster map
    CHANGING = describe_gauge "caucus_placement_changing_groups" in Count;
    /// Vnodes of the running moves, in this node's cluster map
    MOVING = describe_gauge "caucus_placement_moving_vnodes" in Count;
    /// Vnodes of the queued moves, in this node's cluster map
    QUEUED = describe_gauge "caucus_placement_queued_vnodes" in Count;
    /// 1 while automatic rebalancing is paused
    PAUSED = describe_gauge "caucus_placement_paused" in Count;
    /// The ID of this node
    ID = describe_gauge "caucus_node_id" in Count;
    /// 1 if this node is draining or drained
    DRAINING = describe_gauge "caucus_node_draining" in Count;
}

/// Appends the changes in progress, and the shares of the node's groups.
pub(super) fn add_map(page: &mut MetricsPage, map: &ClusterMap, node: NodeId) {
    let pending = map.pending();
    let moving = pending.moves.values().map(|it| it.vnodes.vnodes().len());
    let queued = pending.planned.iter().map(|it| it.vnodes.len());
    for (name, value) in [
        (CHANGING, pending.replicas.len()),
        (MOVING, moving.sum::<usize>()),
        (QUEUED, queued.sum::<usize>()),
        (PAUSED, usize::from(pending.is_paused)),
        (ID, node.0 as usize),
        (DRAINING, usize::from(pending.draining.contains(&node))),
    ] {
        page.family(METRICS, name, [("", value)]);
    }
    let local = map
        .groups()
        .iter()
        .filter(|it| it.replica_on(node).is_some());
    let mut shares: BTreeMap<GroupId, (f64, f64)> = local.map(|it| (it.id, (0.0, 0.0))).collect();
    for (owner, arc) in map.owners().iter().zip(map.ring().arcs()) {
        if let Some((share, vnodes)) = shares.get_mut(owner) {
            *share += *arc as f64 / 2f64.powi(64);
            *vnodes += 1.0;
        }
    }
    by_group(page, SHARE, shares.iter().map(|(id, it)| (id.0, it.0)));
    by_group(page, VNODES, shares.iter().map(|(id, it)| (id.0, it.1)));
}

/// Appends the gauges of the groups that the node leads.
pub(super) fn add_led(
    page: &mut MetricsPage,
    node: NodeId,
    led: &[u32],
    usage: &BTreeMap<u32, GroupUsage>,
) {
    by_group(page, LEADER, led.iter().map(|id| (*id, f64::from(node.0))));
    let used = Vec::from_iter(led.iter().filter_map(|id| Some((*id, *usage.get(id)?))));
    by_group(
        page,
        SIZE,
        used.iter().map(|(id, it)| (*id, it.bytes as f64)),
    );
    by_group(
        page,
        READS,
        used.iter().map(|(id, it)| (*id, f64::from(it.reads))),
    );
    by_group(
        page,
        WRITES,
        used.iter().map(|(id, it)| (*id, f64::from(it.writes))),
    );
    let records = used
        .iter()
        .map(|(id, it)| (*id, it.idempotency_records as f64));
    by_group(page, RECORDS, records);
}

fn by_group(page: &mut MetricsPage, name: &str, values: impl Iterator<Item = (u32, f64)>) {
    let samples = values.map(|(group, value)| (format!("{{group=\"{group}\"}}"), value));
    page.family(METRICS, name, samples);
}

#[cfg(test)]
mod tests {
    use caucus_metrics::text::sum;

    use super::*;

    #[test]
    fn only_the_current_leader_exports_the_usage_of_a_group() {
        let used = GroupUsage {
            bytes: 5,
            ..GroupUsage::default()
        };
        let (mut page, usage) = (
            MetricsPage::default(),
            BTreeMap::from([(1, used), (2, used)]),
        );
        add_led(&mut page, NodeId(7), &[2, 3], &usage);
        let of = |name: &str| ["1", "2", "3"].map(|id| sum(&page.0, name, &[("group", id)]));
        assert_eq!(of(LEADER), [None, Some(7.0), Some(7.0)]);
        assert_eq!(of(SIZE), [None, Some(5.0), None]);
    }
}
