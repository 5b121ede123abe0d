//! Plans the removal of replicas after the replication factor was lowered.

use caucus_ring::{Group, GroupState, Node};

use super::Health;
use crate::catalog::{Catalog, ChangeReplicas};
use crate::planner::{members, replica_counts};

/// Returns the next removal of a surplus replica. Only the nodes with a current report count as live.
pub(crate) fn shrink(catalog: &Catalog, health: &Health) -> Option<ChangeReplicas> {
    let live = &health.reporting;
    let (pending, placement) = (catalog.pending(), catalog.placement());
    let is_due = |group: &&Group| {
        let live_count = group
            .replicas
            .iter()
            .filter(|it| live.contains(&it.node))
            .count();
        pending.resizing.contains(&group.id)
            && !pending.replicas.contains_key(&group.id)
            && group.state == GroupState::Active
            && group.replicas.len() > catalog.replicas_wanted(group.id)
            && 2 * live_count > group.replicas.len()
    };
    let due = catalog.groups().chain(&placement).filter(is_due);
    // Disputed groups come last, because admission holds their changes back.
    let group = due.min_by_key(|it| health.disputed.contains(&it.id))?;
    let (members, counts) = (members(catalog, group), replica_counts(catalog, &pending));
    // A silent or impaired node loses its replica first, so the remaining voters keep their live majority.
    let from = members.iter().max_by_key(|node| {
        let is_neighbor = |other: &&&Node| other.zone == node.zone;
        (
            !live.contains(&node.id),
            !health.is_writable(node.id),
            health.impaired.contains_key(&node.id),
            pending.draining.contains(&node.id),
            members.iter().filter(is_neighbor).count(),
            group.preferred_leader() != Some(node.id),
            counts.get(&node.id),
        )
    })?;
    Some(ChangeReplicas {
        group: group.id,
        to: None,
        from: Some(from.id),
    })
}
