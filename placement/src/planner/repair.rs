//! Plans the replacement of replicas on draining or dead nodes, and new replicas for under-replicated groups.

use std::collections::BTreeSet;

use caucus_ring::{FormatLevel, Group, GroupId, GroupState, NodeId};

use super::PlannerLimits;
use crate::catalog::{Catalog, ChangeId, ChangeReplicas, Command};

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

/// Returns the next membership change, if one is needed and possible. Groups with the fewest live replicas have
/// priority.
///
/// `usable` holds the live nodes, and `dead` the nodes that have exceeded the dead timeout.
pub fn repair(
    catalog: &Catalog,
    usable: &BTreeSet<NodeId>,
    dead: &BTreeSet<NodeId>,
    limits: PlannerLimits,
) -> Option<Command> {
    let pending = catalog.pending();
    if !pending.supports(FormatLevel::Moves) {
        return None;
    }
    let placement = catalog.placement()?;
    let groups = || std::iter::once(&placement).chain(catalog.groups());
    let mut busy = BTreeSet::new();
    for (id, change) in &pending.replicas {
        let group = groups().find(|group| group.id == *id);
        let joins = change.joins.and_then(|joins| group?.replica(joins));
        let Some(joins) = joins else { continue };
        if dead.contains(&joins.node) || pending.draining.contains(&joins.node) {
            return Some(Command::UndoReplicas(ChangeId {
                group: *id,
                number: change.number,
            }));
        }
        busy.insert(joins.node);
    }
    if pending.replicas.len() >= limits.replica_changes {
        return None;
    }
    let goes = |node: &NodeId| pending.draining.contains(node) || dead.contains(node);
    let lacking = |group| {
        let group: &Group = group;
        let nodes = || group.replicas.iter().map(|replica| replica.node);
        let live = nodes().filter(|node| usable.contains(node)).count();
        let is_settled =
            group.state == GroupState::Active && !pending.replicas.contains_key(&group.id);
        // A membership change needs a quorum.
        if !is_settled || 2 * live <= group.replicas.len() {
            return None;
        }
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
    lacking
        .into_iter()
        .find_map(|RepairCandidate { group, from, .. }| {
            let to = place(catalog, group, from, |node| {
                usable.contains(node) && !busy.contains(node) && !goes(node)
            })?;
            Some(Command::ChangeReplicas(ChangeReplicas {
                group: group.id,
                to: Some(to),
                from,
            }))
        })
}

/// Returns the best node for a new replica of `group` that replaces the one on `from`. The order of preference is the
/// designated replacement of `from`, the zone with the fewest replicas of the group, and the node with the fewest replicas.
fn place(
    catalog: &Catalog,
    group: &Group,
    from: Option<NodeId>,
    may: impl Fn(&NodeId) -> bool,
) -> Option<NodeId> {
    let replicas = group.replicas.iter();
    let stays = replicas.filter(|replica| Some(replica.node) != from);
    let zones: Vec<&str> = stays
        .filter_map(|replica| Some(&*catalog.node(replica.node)?.node.zone))
        .collect();
    let nodes = catalog.nodes().map(|record| &record.node);
    let free = nodes.filter(|node| {
        let has_none = group.replica_on(node.id).is_none();
        catalog.can_hold(group.id, node.id) && may(&node.id) && has_none
    });
    let load = |id: NodeId| {
        catalog
            .groups()
            .filter(|g| g.replica_on(id).is_some())
            .count()
    };
    let heirs = catalog.pending().heirs;
    let heir = from.and_then(|from| heirs.get(&from).copied());
    let best = free.min_by_key(|node| {
        let is_other = Some(node.id) != heir;
        (
            is_other,
            zones.iter().filter(|zone| **zone == node.zone).count(),
            load(node.id),
            node.id,
        )
    });
    best.map(|node| node.id)
}
