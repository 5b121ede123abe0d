//! Keeps the oracle and the leaders of data groups in a preferred zone, while that zone has nodes that can lead.

use std::collections::{BTreeMap, BTreeSet};

use caucus_api::placement::NodeStatus;
use caucus_ring::{GroupId, NodeId};

use crate::catalog::Catalog;

/// Returns the nodes of `able` that are in the zone and are neither starting, stopping nor draining.
pub fn preferred_nodes(
    catalog: &Catalog,
    zone: &str,
    able: &BTreeSet<NodeId>,
    statuses: &BTreeMap<NodeId, NodeStatus>,
) -> BTreeSet<NodeId> {
    let is_steady = |it: &NodeStatus| !it.leaving && !it.catching_up;
    let nodes = catalog.nodes().map(|record| &record.node);
    nodes
        .filter(|node| !zone.is_empty() && node.zone == zone)
        .map(|node| node.id)
        .filter(|id| able.contains(id) && !catalog.pending().draining.contains(id))
        .filter(|id| statuses.get(id).is_some_and(is_steady))
        .collect()
}

/// Returns the next transfer of each node that leads outside the zone: the group, that node, and the preferred voter that
/// leads the fewest groups. `voters` lists the nodes of a group's voters.
pub fn zone_transfers(
    leaders: &BTreeMap<GroupId, NodeId>,
    voters: impl Fn(GroupId) -> Vec<NodeId>,
    preferred: &BTreeSet<NodeId>,
) -> Vec<(GroupId, NodeId, NodeId)> {
    let mut led = BTreeMap::from_iter(preferred.iter().map(|node| (*node, 0_usize)));
    for leader in leaders.values() {
        led.entry(*leader).and_modify(|count| *count += 1);
    }
    let mut transfers = BTreeMap::new();
    for (group, leader) in leaders {
        if preferred.is_empty() || preferred.contains(leader) || transfers.contains_key(leader) {
            continue;
        }
        let voters = voters(*group).into_iter();
        let candidates = voters.filter_map(|node| Some((*led.get(&node)?, node)));
        if let Some((count, to)) = candidates.min() {
            led.insert(to, count + 1);
            transfers.insert(*leader, (*group, *leader, to));
        }
    }
    transfers.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns (leader, group, target) for groups 1, 2, … with these leaders. Group 4 has no voter on nodes 1 and 2.
    fn planned(leaders: &[u32], preferred: &[u32]) -> Vec<(u32, u32, u32)> {
        let leaders = (1..).map(GroupId).zip(leaders.iter().copied().map(NodeId));
        let voters = |group: GroupId| match group.0 {
            4 => [3, 4, 5].map(NodeId).to_vec(),
            _ => [1, 2, 3, 4, 5].map(NodeId).to_vec(),
        };
        let preferred = preferred.iter().copied().map(NodeId).collect();
        let transfers = zone_transfers(&leaders.collect(), voters, &preferred).into_iter();
        transfers
            .map(|(group, by, to)| (by.0, group.0, to.0))
            .collect()
    }

    #[test]
    fn leaders_are_spread_over_the_preferred_nodes() {
        assert_eq!(planned(&[1, 3, 4], &[1, 2]), [(3, 2, 2), (4, 3, 1)]);
        assert_eq!(planned(&[3, 3, 3], &[1, 2]), [(3, 1, 1)]);
    }

    #[test]
    fn leaders_stay_without_a_preferred_voter() {
        assert_eq!(planned(&[1, 2, 1, 5], &[1, 2]), []);
        assert_eq!(planned(&[3, 4, 5], &[]), []);
    }
}
