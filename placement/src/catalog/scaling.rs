//! The number of groups per shard node, which automatic balancing maintains as nodes join and leave.

use std::collections::BTreeSet;

use caucus_ring::{GroupId, NodeId};

use super::change::{Change, HandlerResult};
use super::state::CatalogCluster;
use super::{Catalog, GroupRecord, groups, moves};

/// The size of the cluster when it was created, or when an operator last added or removed a group. The catalog stores
/// this message, so its tags must never change.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct GroupRatio {
    /// The number of data groups, without those that were being removed.
    #[prost(uint32, tag = "1")]
    pub groups: u32,
    /// The number of shard nodes, without those that were draining.
    #[prost(uint32, tag = "2")]
    pub nodes: u32,
}

/// The arguments of [`Command::ScaleGroups`](super::Command::ScaleGroups).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScaleGroups {
    /// Creates groups without vnodes.
    Add(Vec<GroupRecord>),
    /// Starts emptying a group.
    Remove(GroupId),
}

/// Adds or removes groups without changing the ratio.
pub(super) fn scale(cluster: &mut CatalogCluster, scale: ScaleGroups) -> HandlerResult {
    match scale {
        ScaleGroups::Add(records) => groups::create(cluster, records),
        ScaleGroups::Remove(group) => moves::empty(cluster, group, true),
    }
}

/// Runs a command and, if it changes the catalog, records the resulting size as the ratio to maintain.
pub(super) fn with_new_ratio(
    cluster: &mut CatalogCluster,
    command: impl FnOnce(&mut CatalogCluster) -> HandlerResult,
) -> HandlerResult {
    let (response, change) = command(cluster)?;
    if change != Change::Nothing {
        record_ratio(cluster);
    }
    Ok((response, change))
}

/// Records the current size as the ratio to maintain.
pub(super) fn record_ratio(cluster: &mut CatalogCluster) {
    let ratio = GroupRatio {
        groups: cluster.remaining_groups() as u32,
        nodes: cluster.shard_addresses(&cluster.pending.draining) as u32,
    };
    if cluster.replay_rules().records_group_ratio() && ratio.groups > 0 && ratio.nodes > 0 {
        cluster.group_ratio = Some(ratio);
    }
}

impl CatalogCluster {
    pub(super) fn remaining_groups(&self) -> usize {
        let ids = self.groups.keys();
        ids.filter(|id| !self.pending.emptying.contains(id)).count()
    }

    /// Counts addresses instead of IDs, because a node that has lost its disk is briefly registered twice.
    fn shard_addresses(&self, except: &BTreeSet<NodeId>) -> usize {
        let nodes = self.nodes.values().map(|record| &record.node);
        let shards = nodes.filter(|node| node.roles.shard && !except.contains(&node.id));
        BTreeSet::from_iter(shards.map(|node| &node.peer_address)).len()
    }
}

impl Catalog {
    /// Returns the ratio of groups to shard nodes, or `None` before the first groups exist.
    pub fn group_ratio(&self) -> Option<GroupRatio> {
        self.cluster.as_ref()?.group_ratio
    }

    /// Returns the number of data groups that are not being removed.
    pub fn remaining_groups(&self) -> usize {
        let cluster = self.cluster.as_ref();
        cluster.map_or(0, CatalogCluster::remaining_groups)
    }

    /// Returns the number of registered shard nodes, counting a node and its replacement at the same address once.
    pub fn shard_addresses(&self) -> usize {
        let cluster = self.cluster.as_ref();
        cluster.map_or(0, |cluster| cluster.shard_addresses(&BTreeSet::new()))
    }
}
