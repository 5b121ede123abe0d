//! Plans the replacement of replicas on draining or dead nodes, and new replicas for under-replicated groups.

use std::collections::{BTreeMap, BTreeSet};

use caucus_api::placement::plan_status::PlanOrigin;
use caucus_ring::{Group, GroupId, GroupState, NodeId, PendingChanges};

use super::{CopySlots, Health, WaitReason};
use crate::catalog::{Catalog, ChangeId, ChangeReplicas, Command, MoveStep};
use crate::planner::{PlannerLimits, replica_counts};

/// While fewer changes run, a repair accepts a worse node instead of waiting for the best one, whose copy may be stuck.
const CONCURRENT_REPAIRS_MIN: usize = 2;

/// A group that needs another replica.
struct RepairCandidate {
    group: Group,
    /// The number of replicas on live nodes.
    live: usize,
    /// The node whose replica is replaced. `None` if the group is under-replicated.
    from: Option<NodeId>,
    /// Whether the group moves last. Every write depends on the placement group, so it moves last unless it has lost a
    /// member.
    waits: bool,
}

impl RepairCandidate {
    /// Whether the group lacks a live replica, unlike the healthy group of a drain.
    fn is_urgent(&self) -> bool {
        self.from.is_none() || self.live < self.group.replicas.len()
    }
}

/// Aborts a move that would delete keys from all replicas of a disputed group, unless an operator has started it directly.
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
    Some(Command::StepMove(*number, MoveStep::Abort))
}

/// Returns the first of the [`repairs`] that can start, and that the catalog accepts.
pub(crate) fn repair(catalog: &Catalog, health: &Health, limits: PlannerLimits) -> Option<Command> {
    let mut all = repairs(catalog, health, limits);
    let found = all
        .find(|(command, wait_reason)| wait_reason.is_none() && catalog.refusal(command).is_none());
    found.map(|(command, _)| command)
}

/// Returns the alternatives for the next membership change, the most urgent first: rollbacks, and then the groups with
/// the fewest live replicas. Each comes with the concurrency limit that it would exceed.
pub(crate) fn repairs<'a>(
    catalog: &'a Catalog,
    health: &'a Health,
    limits: PlannerLimits,
) -> impl Iterator<Item = (Command, Option<WaitReason>)> + 'a {
    let (pending, placement) = (catalog.pending(), catalog.placement());
    let slots = CopySlots::new(catalog, &pending, health, limits);
    let groups = Vec::from_iter(placement.iter().chain(catalog.groups()));
    let rollbacks = groups
        .iter()
        .filter_map(|it| rollback(catalog, it, &pending, health));
    let rollbacks = Vec::from_iter(rollbacks.map(|command| (command, None)));
    let lacking = groups
        .iter()
        .filter_map(|it| candidate(catalog, it, &pending, health));
    let mut lacking = Vec::from_iter(lacking);
    let sent = |it: &RepairCandidate| slots.sent_by_leader(it.group.id);
    lacking.sort_by_cached_key(|it| (it.waits, it.live, sent(it), it.group.id));
    let counts = replica_counts(catalog, &pending);
    let shares = health.final_shares(catalog);
    // A repair needs a slot on two nodes at once, so less urgent changes must not take each slot as it becomes free.
    let mut awaited = BTreeSet::new();
    let changes = lacking.into_iter().filter_map(move |candidate| {
        let spare = health.spare_nodes(catalog, &pending, &candidate.group, candidate.from);
        let spare = spare
            .into_iter()
            .filter(|(_, wait_reason)| wait_reason.is_none());
        let spare = spare.map(|(node, _)| (node, counts.get(&node).copied().unwrap_or(0)));
        let mut spare = BTreeMap::from_iter(spare);
        let heir = candidate
            .from
            .and_then(|it| pending.heirs.get(&it).copied());
        // The running nodes of a zone that is partly down take at most twice their final share, if the group has a choice.
        let has_room = |node: &NodeId, count: usize| {
            Some(*node) == heir || shares.get(node).is_none_or(|share| count < 2 * share)
        };
        let is_limited = candidate.is_urgent() && candidate.group.id != GroupId::PLACEMENT;
        if is_limited && spare.iter().any(|(node, count)| has_room(node, *count)) {
            spare.retain(|node, count| has_room(node, *count));
        }
        let to = place(catalog, &candidate, heir, &spare, &slots)?;
        let change = ChangeReplicas {
            group: candidate.group.id,
            to: Some(to),
            from: candidate.from,
        };
        let mut wait_reason = slots.repair_hold(&change);
        let mut nodes = slots.leader(change.group).into_iter().chain([to]);
        match (candidate.is_urgent(), wait_reason) {
            (true, Some(WaitReason::NodeLimit(..))) => awaited.extend(nodes),
            (false, None) if nodes.any(|it| awaited.contains(&it)) => {
                wait_reason = Some(WaitReason::Priority)
            }
            _ => {}
        }
        Some((Command::ChangeReplicas(change), wait_reason))
    });
    rollbacks.into_iter().chain(changes)
}

fn candidate(
    catalog: &Catalog,
    group: &Group,
    pending: &PendingChanges,
    health: &Health,
) -> Option<RepairCandidate> {
    let (nodes, dead) = (
        || group.replicas.iter().map(|replica| replica.node),
        &health.dead,
    );
    let live = nodes().filter(|node| health.is_live(*node)).count();
    let is_settled = group.state == GroupState::Active && !pending.replicas.contains_key(&group.id);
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
    (from.is_some() || has_few).then(|| RepairCandidate {
        group: group.clone(),
        live,
        from,
        waits: group.id == GroupId::PLACEMENT && !has_lost,
    })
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
        None => health.needs_voter(group, node),
    };
    is_due.then_some(Command::UndoReplicas(ChangeId {
        group: group.id,
        number: change.number,
    }))
}

/// Returns the node for a group's new replica, among the available nodes in `counts`. The order of preference is the
/// designated replacement `heir`, the zone with the fewest replicas of the group, and the node with the fewest replicas.
///
/// If the best node is busy, the group waits for it, unless a free node is good enough. Balancing would move the replica
/// away from any other node again.
fn place(
    catalog: &Catalog,
    candidate: &RepairCandidate,
    heir: Option<NodeId>,
    counts: &BTreeMap<NodeId, usize>,
    slots: &CopySlots<'_>,
) -> Option<NodeId> {
    let (replicas, from) = (&candidate.group.replicas, candidate.from);
    let stays = replicas.iter().filter(|replica| Some(replica.node) != from);
    let zones: Vec<&str> = stays
        .filter_map(|replica| Some(&*catalog.node(replica.node)?.node.zone))
        .collect();
    let ranked = counts.iter().filter_map(|(&node, &count)| {
        let zone = &catalog.node(node)?.node.zone;
        let neighbors = zones.iter().filter(|it| *it == zone).count();
        Some(((Some(node) != heir, neighbors), count, node))
    });
    let (best_rank, fewest, best) = ranked.clone().min()?;
    let is_urgent = candidate.is_urgent();
    let free = ranked.filter(|(.., node)| slots.can_receive(*node)).min();
    let free = free.filter(|&(rank, count, _)| match rank == best_rank {
        true => is_urgent || slots.changes < CONCURRENT_REPAIRS_MIN || count <= fewest + 1,
        false => is_urgent && slots.repairs < CONCURRENT_REPAIRS_MIN,
    });
    Some(free.map_or(best, |(.., node)| node))
}
