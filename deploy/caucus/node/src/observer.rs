//! The state of a node, as a scrape of its metrics reads it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use caucus_api::holds::HistoryHolds;
use caucus_api::placement::{HealthSummary, Load};
use caucus_engine::Stats;
use caucus_ring::{ClusterMap, GroupId};

use crate::context::NodeContext;
use crate::disk::DiskUsage;

/// The size and the request rates of a group, from its leader's last load report.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct GroupUsage {
    /// The estimated size of the keys, the values and their history.
    pub bytes: u64,
    /// Keys read per second.
    pub reads: f32,
    /// Keys written per second.
    pub writes: f32,
    /// The number of stored idempotency records.
    pub idempotency_records: usize,
}

/// The results of the node's last reports.
#[derive(Debug, Clone, Default)]
pub struct ReportedState {
    /// The health of the cluster, or `None` before the first report.
    pub health: Option<HealthSummary>,
    /// The usage of the groups that the node led at its last load report.
    pub usage: BTreeMap<u32, GroupUsage>,
}

/// Reads the state of a node, without keeping the node alive.
pub struct NodeObserver(Weak<NodeContext>);

impl NodeObserver {
    pub(crate) fn new(context: &Arc<NodeContext>) -> NodeObserver {
        NodeObserver(Arc::downgrade(context))
    }

    /// Sets the gauges of the replicas, and returns the state behind the node's other gauges. A stopped node has none.
    pub fn observe(&self) -> Option<(Stats, ReportedState)> {
        let context = self.0.upgrade()?;
        context.host.record_gauges();
        let placement = context.own.now().clone();
        caucus_placement::record_gauges(placement.as_deref());
        let serving = context.roles.0.load_full();
        if let Some(shard) = serving.as_ref().and_then(|it| it.shard.as_ref()) {
            shard.record_gauges();
        }
        let reported = context.reported.borrow().clone();
        Some((context.engine.recent_stats(), reported))
    }

    /// Provides the sizes for the node's reports. The node does not measure them, because that may wait for the disk.
    pub fn record_disk_usage(&self, usage: DiskUsage) {
        if let Some(context) = self.0.upgrade() {
            context.disk_usage.send_replace(usage);
        }
    }

    /// Returns the map of the node's own placement replica, which can be newer than that of any router.
    pub fn catalog_map(&self) -> Option<Arc<ClusterMap>> {
        let placement = self.0.upgrade()?.own.now().clone()?;
        placement.view().map()
    }

    /// Returns the history holds if the node leads the placement group with a quorum.
    pub fn holds(&self) -> Option<HistoryHolds> {
        let context = self.0.upgrade()?;
        let placement = context.own.now().clone()?;
        let leads = context.host.led_groups().contains(&GroupId::PLACEMENT.0);
        leads.then(|| placement.view().holds())
    }
}

/// Sums a load report for each of the `led` groups. `owners` is indexed by vnode.
pub(crate) fn usage_by_group(
    load: &Load,
    owners: &[GroupId],
    led: impl IntoIterator<Item = u32>,
) -> BTreeMap<u32, GroupUsage> {
    let idle = led.into_iter().map(|group| (group, GroupUsage::default()));
    let mut usage = BTreeMap::from_iter(idle);
    for part in &load.vnodes {
        // Only the parts of a split vnode name their group.
        let group = match part.group {
            0 => owners.get(part.vnode as usize).map(|owner| owner.0),
            group => Some(group),
        };
        if let Some(sum) = group.and_then(|group| usage.get_mut(&group)) {
            sum.bytes += part.bytes;
            sum.reads += part.reads;
            sum.writes += part.writes;
        }
    }
    usage
}

#[cfg(test)]
mod tests {
    use caucus_api::placement::VnodeLoad;

    use super::*;

    #[test]
    fn usage_covers_split_vnodes_and_idle_groups() {
        let part = |vnode, group, bytes| VnodeLoad {
            vnode,
            group,
            bytes,
            ..VnodeLoad::default()
        };
        let load = Load {
            vnodes: vec![part(0, 0, 1), part(1, 1, 2), part(1, 2, 4), part(2, 0, 8)],
            ..Load::default()
        };
        let usage = usage_by_group(&load, &[1, 1, 4].map(GroupId), [1, 2, 3]);
        let bytes = Vec::from_iter(usage.iter().map(|(group, it)| (*group, it.bytes)));
        assert_eq!(bytes, [(1, 3), (2, 4), (3, 0)]);
    }
}
