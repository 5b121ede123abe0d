//! Balances replica counts across nodes, so that a new node takes its share.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{FormatLevel, Group, GroupState, NodeId};

use crate::catalog::{Catalog, ChangeReplicas, Command};

/// The minimum difference in replica counts that triggers a move. Smaller differences are tolerated, so that an
/// operator's manual move is not undone.
const UNEVEN: usize = 3;

/// Returns the next move of a data replica from the fullest node to the emptiest, if their counts differ enough.
/// `usable` holds the live nodes.
///
/// Each step reduces the sum of squared counts, so the process converges. No move reduces the number of zones that a
/// group spans.
pub fn even(catalog: &Catalog, usable: &BTreeSet<NodeId>) -> Option<Command> {
    next(catalog, usable).map(Command::ChangeReplicas)
}

pub(super) fn next(catalog: &Catalog, usable: &BTreeSet<NodeId>) -> Option<ChangeReplicas> {
    let pending = catalog.pending();
    let is_free = pending.replicas.is_empty() && pending.moves.is_empty();
    if !pending.supports(FormatLevel::Moves) || pending.is_paused || !is_free {
        return None;
    }
    let is_well = |group: &Group| {
        let mut nodes = group.replicas.iter().map(|replica| replica.node);
        group.state == GroupState::Active && nodes.all(|node| usable.contains(&node))
    };
    // Repairs take priority, and an unavailable node may still return.
    if !catalog.groups().all(is_well) {
        return None;
    }
    let shards = catalog.nodes().map(|record| &record.node);
    let shards = shards.filter(|node| {
        let stays = !pending.draining.contains(&node.id);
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
    // The threshold is lower for an empty node, which is new or was drained.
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
        // Avoid moving a preferred leader if another replica qualifies.
        let groups = catalog.groups().filter(movable);
        let group = groups.min_by_key(|group| (group.preferred_leader() == Some(*from), group.id));
        group.map(|group| ChangeReplicas {
            group: group.id,
            to: Some(*to),
            from: Some(*from),
        })
    })
}

/// Returns the number of zones that a group spans after moving one replica between the given nodes.
fn zones(catalog: &Catalog, group: &Group, moved: Option<(NodeId, NodeId)>) -> usize {
    let nodes = group.replicas.iter().map(|replica| match moved {
        Some((from, to)) if replica.node == from => to,
        Some(_) | None => replica.node,
    });
    let zones = nodes.filter_map(|node| Some(&*catalog.node(node)?.node.zone));
    zones.collect::<BTreeSet<&str>>().len()
}
