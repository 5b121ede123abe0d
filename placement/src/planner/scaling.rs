//! Keeps the number of groups proportional to the number of shard nodes, so that a new node adds write capacity.

use std::collections::BTreeSet;

use caucus_ring::NodeId;

use super::{more_groups, receiving_groups};
use crate::catalog::{Catalog, Command, GROUPS_MAX, ScaleGroups};

/// With fewer vnodes per group, vnode moves could not balance the groups.
const GROUP_VNODES_MIN: usize = 4;

/// A number of groups that differs from the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupTarget {
    /// The number of shard nodes that the target is based on.
    pub nodes: usize,
    /// The number of groups that those nodes should have.
    pub groups: usize,
}

/// Returns the number of groups that the cluster should have, unless it has that number. `live` holds the nodes that
/// are reporting.
///
/// Only live nodes that accept replicas add groups, and only removed nodes take groups away, so neither an outage nor a
/// drain changes the number. The target is never below the number that an operator has chosen.
pub fn group_target(catalog: &Catalog, live: &BTreeSet<NodeId>) -> Option<GroupTarget> {
    let ratio = catalog.group_ratio()?;
    let (chosen, per) = (ratio.groups as usize, ratio.nodes as usize);
    let (current, draining) = (catalog.remaining_groups(), catalog.pending().draining);
    let nodes = catalog.nodes().map(|record| &record.node);
    let serving = nodes
        .filter(|node| node.roles.shard && live.contains(&node.id) && !draining.contains(&node.id));
    let nodes = BTreeSet::from_iter(serving.map(|node| &node.peer_address)).len();
    let limit = (catalog.owners().len() / GROUP_VNODES_MIN).min(GROUPS_MAX as usize);
    let groups = (chosen * nodes).checked_div(per)?.min(limit);
    if groups > current {
        return Some(GroupTarget { nodes, groups });
    }
    let nodes = catalog.shard_addresses();
    let groups = (chosen * nodes).div_ceil(per).max(chosen);
    (groups < current).then_some(GroupTarget { nodes, groups })
}

/// Returns the next command toward a target. One command adds all groups, or starts the removal of the newest one.
pub fn scale_groups(
    catalog: &Catalog,
    live: &BTreeSet<NodeId>,
    oracle: Option<NodeId>,
    target: GroupTarget,
) -> Option<Command> {
    let scale = match target.groups.checked_sub(catalog.remaining_groups()) {
        Some(0) => return None,
        Some(missing) => ScaleGroups::Add(more_groups(catalog, live, oracle, missing).ok()?),
        None => ScaleGroups::Remove(receiving_groups(catalog).last()?),
    };
    Some(Command::ScaleGroups(scale))
}
