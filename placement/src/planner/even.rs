//! Replicas that go to nodes with fewer, so that a node that comes takes its part.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{FormatLevel, Group, GroupState, NodeId};

use crate::catalog::{Catalog, ChangeReplicas, Command};

/// Nodes that differ by fewer replicas stay as they are: an operator who puts one elsewhere isn't contradicted.
const UNEVEN: usize = 3;

/// The next replica of a data group that goes from the fullest node to the emptiest, if they differ by much. `usable`: nodes that
/// are up.
///
/// Each step makes the sum of the squares smaller, so this comes to rest. No group is spread over fewer zones afterwards.
pub fn even(catalog: &Catalog, usable: &BTreeSet<NodeId>) -> Option<Command> {
    next(catalog, usable).map(Command::ChangeReplicas)
}

pub(super) fn next(catalog: &Catalog, usable: &BTreeSet<NodeId>) -> Option<ChangeReplicas> {
    let under_way = catalog.under_way();
    let is_free = under_way.replicas.is_empty() && under_way.moves.is_empty();
    if !under_way.supports(FormatLevel::Moves) || under_way.is_paused || !is_free {
        return None;
    }
    let is_well = |group: &Group| {
        let mut nodes = group.replicas.iter().map(|replica| replica.node);
        group.state == GroupState::Active && nodes.all(|node| usable.contains(&node))
    };
    // Who lacks something comes first, and may come back.
    if !catalog.groups().all(is_well) {
        return None;
    }
    let shards = catalog.nodes().map(|record| &record.node);
    let shards = shards.filter(|node| {
        let stays = !under_way.draining.contains(&node.id);
        node.roles.shard && stays && usable.contains(&node.id)
    });
    let mut counts: BTreeMap<NodeId, usize> = shards.map(|node| (node.id, 0)).collect();
    for replica in catalog.groups().flat_map(|group| &group.replicas) {
        if let Some(count) = counts.get_mut(&replica.node) {
            *count += 1;
        }
    }
    let mut nodes: Vec<(usize, NodeId)> = counts.into_iter().map(|(id, n)| (n, id)).collect();
    nodes.sort_unstable();
    let pairs = nodes.iter().flat_map(|to| {
        let from = nodes.iter().rev();
        from.map(move |from| (from, to))
    });
    // An empty node has just come, or was drained.
    let is_uneven = |((many, _), (few, _)): &(&(usize, NodeId), &(usize, NodeId))| {
        let least = if *few == 0 { UNEVEN - 1 } else { UNEVEN };
        *many >= few + least
    };
    let mut pairs: Vec<_> = pairs.filter(is_uneven).collect();
    pairs.sort_by_key(|((many, _), (few, _))| std::cmp::Reverse(many - few));
    pairs.into_iter().find_map(|((_, from), (_, to))| {
        let movable = |group: &&Group| {
            let is_there = group.replica_on(*from).is_some() && group.replica_on(*to).is_none();
            is_there && zones(catalog, group, Some((*from, *to))) >= zones(catalog, group, None)
        };
        // Who leads stays, if there is another.
        let groups = catalog.groups().filter(movable);
        let group = groups.min_by_key(|group| (group.preferred_leader() == Some(*from), group.id));
        group.map(|group| ChangeReplicas {
            group: group.id,
            to: Some(*to),
            from: Some(*from),
        })
    })
}

/// The zones that a group is in, when one of its replicas has gone from one node to another.
fn zones(catalog: &Catalog, group: &Group, moved: Option<(NodeId, NodeId)>) -> usize {
    let nodes = group.replicas.iter().map(|replica| match moved {
        Some((from, to)) if replica.node == from => to,
        Some(_) | None => replica.node,
    });
    let zones = nodes.filter_map(|node| Some(&*catalog.node(node)?.node.zone));
    zones.collect::<BTreeSet<&str>>().len()
}
