//! Spreads the replicas of each group over the zones, and balances replica counts, so that a new node takes its share.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use caucus_api::health::spread_gain;
use caucus_ring::{FormatLevel, Group, GroupId, GroupState, Node, NodeId};

use crate::catalog::{Catalog, ChangeReplicas, REPLICAS_PER_GROUP_MAX};

/// The minimum difference in replica counts that triggers a move. Smaller differences are tolerated, so that an
/// operator's manual move is not undone.
const UNEVEN: usize = 3;

/// The nodes that can take replicas, with their numbers of data replicas.
type ReplicaCounts = BTreeMap<NodeId, usize>;

/// Returns the next move of a replica: to a zone with fewer replicas of its group, or else from the fullest node to the
/// emptiest, if their counts differ enough. `usable` holds the nodes that can take replicas.
///
/// Each step reduces the sum of the squared counts of a group's replicas per zone, or keeps that sum and reduces the one per
/// node. The process therefore converges.
pub fn even(
    catalog: &Catalog,
    usable: &BTreeSet<NodeId>,
    held: &BTreeSet<GroupId>,
) -> Option<ChangeReplicas> {
    let pending = catalog.pending();
    let is_well = |group: &Group| {
        let mut nodes = group.replicas.iter().map(|replica| replica.node);
        group.state == GroupState::Active && nodes.all(|node| usable.contains(&node))
    };
    let staying = usable.difference(&pending.draining);
    let mut counts: ReplicaCounts = staying.map(|node| (*node, 0)).collect();
    for replica in catalog.groups().flat_map(|group| &group.replicas) {
        counts.entry(replica.node).and_modify(|count| *count += 1);
    }
    let placement = catalog.placement().filter(is_well);
    // Below format level 13, the limit includes the successor of a moving replica.
    let is_movable = |group: &Group| {
        group.replicas.len() < REPLICAS_PER_GROUP_MAX as usize
            || pending.supports(FormatLevel::Release0_5)
    };
    // Manually placed groups come last, like the disputed and unavailable ones in `held`: admission holds their moves back.
    let is_held = |id: GroupId| catalog.has_manual_replicas(id) || held.contains(&id);
    [false, true].into_iter().find_map(|is_last| {
        let is_candidate = |it: &&Group| is_movable(it) && is_held(it.id) == is_last;
        let data = Vec::from_iter(catalog.groups().filter(is_candidate));
        let groups = placement.iter().filter(is_candidate);
        groups
            .chain(data.iter().copied())
            .find_map(|group| to_other_zone(catalog, group, &counts))
            .or_else(|| to_emptier_node(catalog, &data, &counts))
    })
}

/// Returns the nodes of a group's replicas.
pub(crate) fn members<'c>(catalog: &'c Catalog, group: &Group) -> Vec<&'c Node> {
    let records = group.replicas.iter().filter_map(|it| catalog.node(it.node));
    records.map(|record| &record.node).collect()
}

fn to_other_zone(
    catalog: &Catalog,
    group: &Group,
    counts: &ReplicaCounts,
) -> Option<ChangeReplicas> {
    let members = members(catalog, group);
    let is_free =
        |id: &&NodeId| catalog.can_hold(group.id, **id) && group.replica_on(**id).is_none();
    let targets = counts
        .keys()
        .filter(is_free)
        .filter_map(|id| catalog.node(*id));
    let moves = targets.flat_map(|to| members.iter().map(move |from| (*from, &to.node)));
    let gains = moves.filter(|(from, to)| spread_gain(&members, from, to) > 0);
    let (from, to) = gains.min_by_key(|(from, to)| {
        (
            Reverse(spread_gain(&members, from, to)),
            counts.get(&to.id),
            group.preferred_leader() == Some(from.id),
            Reverse(counts.get(&from.id)),
        )
    })?;
    Some(ChangeReplicas {
        group: group.id,
        to: Some(to.id),
        from: Some(from.id),
    })
}

fn to_emptier_node(
    catalog: &Catalog,
    candidates: &[&Group],
    counts: &ReplicaCounts,
) -> Option<ChangeReplicas> {
    let shards = catalog
        .nodes()
        .map(|it| &it.node)
        .filter(|it| it.roles.shard);
    let mut nodes = Vec::from_iter(shards.filter_map(|node| Some((*counts.get(&node.id)?, node))));
    nodes.sort_unstable_by_key(|(count, node)| (*count, node.id));
    let pairs = nodes
        .iter()
        .flat_map(|to| nodes.iter().rev().map(move |from| (from, to)));
    // The threshold is lower for an empty node, which is new or was drained.
    let least = |few: usize| if few == 0 { UNEVEN - 1 } else { UNEVEN };
    let mut pairs =
        Vec::from_iter(pairs.filter(|((many, _), (few, _))| *many >= few + least(*few)));
    pairs.sort_by_key(|((many, _), (few, _))| Reverse(many - few));
    pairs.into_iter().find_map(|((_, from), (_, to))| {
        let fits = |group: &&Group| {
            let is_there = group.replica_on(from.id).is_some() && group.replica_on(to.id).is_none();
            is_there && spread_gain(&members(catalog, group), from, to) >= 0
        };
        // Avoid moving a preferred leader if another replica qualifies.
        let groups = candidates.iter().copied().filter(fits);
        let group =
            groups.min_by_key(|group| (group.preferred_leader() == Some(from.id), group.id));
        group.map(|group| ChangeReplicas {
            group: group.id,
            to: Some(to.id),
            from: Some(from.id),
        })
    })
}
