//! Plans the replacement of replicas on draining or dead nodes, and new replicas for under-replicated groups.

use std::collections::{BTreeMap, BTreeSet};

use caucus_api::placement::plan_status::PlanOrigin;
use caucus_ring::{FormatLevel, Group, GroupId, GroupState, NodeId, PendingChanges};

use super::Health;
use crate::catalog::{Catalog, ChangeId, ChangeReplicas, Command, MoveStep};
use crate::planner::PlannerLimits;

/// A group that needs another replica.
struct RepairCandidate<'c> {
    group: &'c Group,
    /// The number of replicas on live nodes.
    live: usize,
    /// The node whose replica is replaced. `None` if the group is under-replicated.
    from: Option<NodeId>,
    /// Whether the group moves last. Every write depends on the placement group, so it moves last unless it has lost a
    /// member.
    waits: bool,
}

/// Aborts a move that would delete keys from all replicas of a disputed group, unless an operator has started it directly.
/// Below format level 13, the catalog does not record who has started a move.
pub(crate) fn abort_disputed_move(catalog: &Catalog, health: &Health) -> Option<Command> {
    let is_direct = |from: GroupId| {
        let mut direct = catalog
            .plans()
            .filter(|it| it.origin == PlanOrigin::VnodeMove);
        direct.any(|plan| plan.remaining.moves.iter().any(|it| it.from == from))
    };
    let pending = catalog.pending();
    let mut moves = pending.moves.iter().filter(|(_, it)| !it.is_flipped);
    let (number, _) =
        moves.find(|(_, it)| health.disputed.contains(&it.from) && !is_direct(it.from))?;
    let abort = Command::StepMove(*number, MoveStep::Abort);
    pending.supports(FormatLevel::Release0_5).then_some(abort)
}

/// Returns the first of the [`repairs`] that the catalog accepts.
pub(crate) fn repair(catalog: &Catalog, health: &Health, limits: PlannerLimits) -> Option<Command> {
    let mut all = repairs(catalog, health, limits).into_iter();
    all.find(|command| catalog.refusal(command).is_none())
}

/// Returns the alternatives for the next membership change, the most urgent first: rollbacks, and then the groups with
/// the fewest live replicas.
pub(crate) fn repairs(catalog: &Catalog, health: &Health, limits: PlannerLimits) -> Vec<Command> {
    let (pending, placement, dead) = (catalog.pending(), catalog.placement(), &health.dead);
    if !pending.supports(FormatLevel::Moves) {
        return Vec::new();
    }
    let groups = || placement.iter().chain(catalog.groups());
    let mut commands =
        Vec::from_iter(groups().filter_map(|it| rollback(catalog, it, &pending, health)));
    let (mut busy, mut running) = (BTreeSet::<NodeId>::new(), 0);
    for (group, change) in groups().filter_map(|it| Some((it, pending.replicas.get(&it.id)?))) {
        let joins = change.joins.and_then(|id| Some(group.replica(id)?.node));
        // A change that cannot proceed copies nothing, and must not hold up other groups.
        if health.has_quorum(group) && joins.is_none_or(|node| health.is_live(node)) {
            busy.extend(joins);
            running += 1;
        }
    }
    if running >= limits.replica_changes {
        return commands;
    }
    let lacking = |group| {
        let group: &Group = group;
        let nodes = || group.replicas.iter().map(|replica| replica.node);
        let live = nodes().filter(|node| health.is_live(*node)).count();
        let is_settled =
            group.state == GroupState::Active && !pending.replicas.contains_key(&group.id);
        // A membership change needs a quorum.
        if !is_settled || 2 * live <= group.replicas.len() {
            return None;
        }
        // A dead node may have the only correct replica of a disputed group.
        let is_dead = |node: &NodeId| dead.contains(node) && !health.disputed.contains(&group.id);
        let goes = |node: &NodeId| pending.draining.contains(node) || is_dead(node);
        // Replacing a dead replica is more urgent than draining a live one.
        let from = nodes().filter(goes).max_by_key(|node| dead.contains(node));
        let has_few = group.replicas.len() < catalog.replicas_wanted(group.id);
        let has_lost = from.is_none_or(|from| dead.contains(&from));
        (from.is_some() || has_few).then_some(RepairCandidate {
            group,
            live,
            from,
            waits: group.id == GroupId::PLACEMENT && !has_lost,
        })
    };
    let mut lacking: Vec<RepairCandidate<'_>> = groups().filter_map(lacking).collect();
    lacking.sort_by_key(|lacking| (lacking.waits, lacking.live, lacking.group.id));
    let mut loads = BTreeMap::<NodeId, usize>::new();
    for replica in catalog.groups().flat_map(|group| &group.replicas) {
        *loads.entry(replica.node).or_default() += 1;
    }
    for candidate in lacking {
        let (group, from) = (candidate.group, candidate.from);
        // A healthy group waits for its designated replacement or its zone.
        let can_wait = from.is_some() && candidate.live == group.replicas.len();
        let heir = from.and_then(|from| pending.heirs.get(&from).copied());
        let mut spare = health.spare_nodes(catalog, &pending, group, from);
        spare.retain(|(node, hold)| hold.is_none() && (can_wait || !busy.contains(node)));
        let load = |it: NodeId| (busy.contains(&it), loads.get(&it).copied().unwrap_or(0));
        let spare = BTreeMap::from_iter(spare.into_iter().map(|(it, _)| (it, load(it))));
        let (to, group) = (place(catalog, group, from, heir, &spare), group.id);
        if to.is_some_and(|node| !busy.contains(&node)) {
            commands.push(Command::ChangeReplicas(ChangeReplicas { group, to, from }));
        }
    }
    commands
}

/// Returns the rollback of a change whose target has failed since it was chosen, or whose leaving voter is needed now.
fn rollback(
    catalog: &Catalog,
    group: &Group,
    pending: &PendingChanges,
    health: &Health,
) -> Option<Command> {
    let change = pending.replicas.get(&group.id)?;
    let node = group.replica(change.joins.or(change.leaves)?)?.node;
    let is_due = match change.joins {
        Some(_) => {
            health.dead.contains(&node)
                || pending.draining.contains(&node)
                || health.overflowing(catalog, group, change).is_some()
        }
        None => pending.supports(FormatLevel::Release0_5) && health.needs_voter(group, node),
    };
    is_due.then_some(Command::UndoReplicas(ChangeId {
        group: group.id,
        number: change.number,
    }))
}

/// Returns the best node for a new replica of `group` that replaces the one on `from`. The order of preference is the
/// designated replacement of `from`, the zone with the fewest replicas of the group, and the node with the lowest load.
/// `loads` tells for each available node whether it is receiving a replica, and how many it has.
fn place(
    catalog: &Catalog,
    group: &Group,
    from: Option<NodeId>,
    heir: Option<NodeId>,
    loads: &BTreeMap<NodeId, (bool, usize)>,
) -> Option<NodeId> {
    let replicas = group.replicas.iter();
    let stays = replicas.filter(|replica| Some(replica.node) != from);
    let zones: Vec<&str> = stays
        .filter_map(|replica| Some(&*catalog.node(replica.node)?.node.zone))
        .collect();
    let nodes = catalog.nodes().map(|record| &record.node);
    let free = nodes.filter(|node| loads.contains_key(&node.id));
    let best = free.min_by_key(|node| {
        let is_other = Some(node.id) != heir;
        (
            is_other,
            zones.iter().filter(|zone| **zone == node.zone).count(),
            loads[&node.id],
            node.id,
        )
    });
    best.map(|node| node.id)
}
