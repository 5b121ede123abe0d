//! Spreads the replicas of each group over the zones, and balances replica counts, so that a new node takes its share.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use caucus_api::health::spread_gain;
use caucus_ring::{Group, GroupId, GroupState, Node, NodeId, PendingChanges};

use crate::catalog::{Catalog, ChangeReplicas};

/// The minimum difference in replica counts that triggers a move. Smaller differences are tolerated, so that an
/// operator's manual move is not undone.
const UNEVEN: usize = 3;

/// The nodes that can take replicas, with their numbers of data replicas.
type ReplicaCounts = BTreeMap<NodeId, usize>;

/// Returns the next move of a replica: to a zone with fewer replicas of its group, or else from the fullest node to the
/// emptiest, if their counts differ enough. `usable` holds the nodes that can take replicas.
///
/// Each step reduces the sum of the squared counts of a group's replicas per zone, or keeps that sum and reduces the one per
/// node. The process therefore converges. The running changes count as complete, so concurrent moves do not overshoot.
///
/// Among equally good moves, one that `can_start` is preferred. A worse move is never chosen, because it could be reversed.
pub fn even(
    catalog: &Catalog,
    usable: &BTreeSet<NodeId>,
    held: &BTreeSet<GroupId>,
    can_start: &dyn Fn(&ChangeReplicas) -> bool,
) -> Option<ChangeReplicas> {
    let pending = catalog.pending();
    let is_well = |group: &Group| {
        let mut nodes = group.replicas.iter().map(|replica| replica.node);
        group.state == GroupState::Active && nodes.all(|node| usable.contains(&node))
    };
    let all = replica_counts(catalog, &pending);
    let staying = usable.difference(&pending.draining);
    let count = |node: &NodeId| (*node, all.get(node).copied().unwrap_or(0));
    let counts: ReplicaCounts = staying.map(count).collect();
    let placement = catalog.placement().filter(is_well);
    let is_movable = |group: &Group| !pending.replicas.contains_key(&group.id);
    // Manually placed groups come last, like the disputed and unavailable ones in `held`: admission holds their moves back.
    let is_held = |id: GroupId| catalog.has_manual_replicas(id) || held.contains(&id);
    [false, true].into_iter().find_map(|is_last| {
        let is_candidate = |it: &&Group| is_movable(it) && is_held(it.id) == is_last;
        let data = Vec::from_iter(catalog.groups().filter(is_candidate));
        let groups = placement.iter().filter(is_candidate);
        let groups = groups.chain(data.iter().copied());
        let spreading = groups.flat_map(|group| to_other_zone(catalog, group, &counts));
        first_startable(spreading, can_start)
            .or_else(|| first_startable(to_emptier_node(catalog, &data, &counts), can_start))
    })
}

/// Returns the first change that can start, or else the first of all, whose hold then explains the wait.
pub(crate) fn first_startable(
    changes: impl Iterator<Item = ChangeReplicas>,
    can_start: &dyn Fn(&ChangeReplicas) -> bool,
) -> Option<ChangeReplicas> {
    let mut changes = changes.peekable();
    let first = *changes.peek()?;
    changes.find(can_start).or(Some(first))
}

/// Returns the number of data replicas that each node has once the running changes are complete.
pub(crate) fn replica_counts(catalog: &Catalog, pending: &PendingChanges) -> ReplicaCounts {
    let mut counts = ReplicaCounts::new();
    for group in catalog.groups() {
        let leaves = pending.replicas.get(&group.id).and_then(|it| it.leaves);
        for replica in group.replicas.iter().filter(|it| Some(it.id) != leaves) {
            *counts.entry(replica.node).or_default() += 1;
        }
    }
    counts
}

/// Whether the move of a data replica spreads its group over more zones.
pub(crate) fn improves_spread(catalog: &Catalog, group: &Group, from: NodeId, to: NodeId) -> bool {
    let nodes = catalog.node(from).zip(catalog.node(to));
    nodes.is_some_and(|(from, to)| spread_gain(&members(catalog, group), &from.node, &to.node) > 0)
}

/// Returns the nodes of a group's replicas.
pub(crate) fn members<'c>(catalog: &'c Catalog, group: &Group) -> Vec<&'c Node> {
    let records = group.replicas.iter().filter_map(|it| catalog.node(it.node));
    records.map(|record| &record.node).collect()
}

/// Returns the best moves that spread a group over the zones. They are alternatives.
fn to_other_zone(catalog: &Catalog, group: &Group, counts: &ReplicaCounts) -> Vec<ChangeReplicas> {
    let members = members(catalog, group);
    // Every round visits every group, and only a group with two replicas in one zone can gain.
    let shares_zone = |node: &&Node| members.iter().filter(|it| it.zone == node.zone).count() > 1;
    if !members.iter().any(shares_zone) {
        return Vec::new();
    }
    let is_free =
        |id: &&NodeId| catalog.can_hold(group.id, **id) && group.replica_on(**id).is_none();
    let targets = counts
        .keys()
        .filter(is_free)
        .filter_map(|id| catalog.node(*id));
    let moves = targets.flat_map(|to| members.iter().map(move |from| (*from, &to.node)));
    let gains = moves.map(|(from, to)| (spread_gain(&members, from, to), from.id, to.id));
    let ranked = gains
        .filter(|(gain, ..)| *gain > 0)
        .map(|(gain, from, to)| {
            let is_preferred = group.preferred_leader() == Some(from);
            let (many, few) = (counts.get(&from), counts.get(&to));
            let rank = (Reverse(gain), few, is_preferred, Reverse(many));
            (rank, replica_move(group, from, to))
        });
    let ranked = Vec::from_iter(ranked);
    let best = ranked.iter().map(|(rank, _)| *rank).min();
    let ties = ranked.into_iter().filter(|(rank, _)| Some(*rank) == best);
    ties.map(|(_, change)| change).collect()
}

fn replica_move(group: &Group, from: NodeId, to: NodeId) -> ChangeReplicas {
    ChangeReplicas {
        group: group.id,
        to: Some(to),
        from: Some(from),
    }
}

/// Returns the moves that even out the counts, the best first. Each move goes to the emptiest node that its source can reach,
/// and comes from the fullest node that can reach its destination.
fn to_emptier_node<'c>(
    catalog: &'c Catalog,
    candidates: &[&'c Group],
    counts: &ReplicaCounts,
) -> impl Iterator<Item = ChangeReplicas> + use<'c> {
    let shards = catalog
        .nodes()
        .map(|it| &it.node)
        .filter(|it| it.roles.shard);
    let mut nodes = Vec::from_iter(shards.filter_map(|node| Some((*counts.get(&node.id)?, node))));
    nodes.sort_unstable_by_key(|(count, node)| (*count, node.id));
    let pairs = nodes
        .iter()
        .flat_map(|to| nodes.iter().rev().map(move |from| (*from, *to)));
    // The threshold is lower for an empty node, which is new or was drained.
    let least = |few: usize| if few == 0 { UNEVEN - 1 } else { UNEVEN };
    let mut pairs =
        Vec::from_iter(pairs.filter(|((many, _), (few, _))| *many >= few + least(*few)));
    pairs.sort_by_key(|((many, _), (few, _))| Reverse(many - few));
    let mut hosted = BTreeMap::<NodeId, Vec<(&Group, Vec<&Node>)>>::new();
    for group in candidates.iter().copied().filter(|_| !pairs.is_empty()) {
        for replica in &group.replicas {
            let groups = hosted.entry(replica.node).or_default();
            groups.push((group, members(catalog, group)));
        }
    }
    // The largest difference that a move from each node, and to each node, can reduce.
    let (mut best_from, mut best_to) = (BTreeMap::new(), BTreeMap::new());
    pairs
        .into_iter()
        .flat_map(move |((many, from), (few, to))| {
            let gap = many - few;
            if best_from.get(&from.id).max(best_to.get(&to.id)) > Some(&gap) {
                return Vec::new();
            }
            let groups = hosted.get(&from.id).into_iter().flatten();
            let fitting = groups.filter(|(group, members)| {
                group.replica_on(to.id).is_none() && spread_gain(members, from, to) >= 0
            });
            let mut groups = Vec::from_iter(fitting.map(|(group, _)| *group));
            if !groups.is_empty() {
                best_from.insert(from.id, gap);
                best_to.insert(to.id, gap);
            }
            // Avoid moving a preferred leader if another replica qualifies.
            groups.sort_by_key(|group| (group.preferred_leader() == Some(from.id), group.id));
            Vec::from_iter(groups.iter().map(|it| replica_move(it, from.id, to.id)))
        })
}
