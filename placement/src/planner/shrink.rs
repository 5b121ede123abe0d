//! Plans the removal of replicas after the replication factor was lowered.

use std::collections::BTreeSet;

use caucus_ring::{Group, GroupState, Node, NodeId};

use super::even::members;
use crate::catalog::{Catalog, ChangeReplicas};

/// Returns the next removal of a surplus replica. `live` holds the nodes with a current report: a removal cannot be
/// undone, and waits for a quorum of the remaining voters.
pub fn shrink(catalog: &Catalog, live: &BTreeSet<NodeId>) -> Option<ChangeReplicas> {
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
    let group = catalog.groups().chain(&placement).find(is_due)?;
    let members = members(catalog, group);
    // A silent node loses its replica first, so the remaining voters keep their live majority.
    let from = members.iter().max_by_key(|node| {
        let is_neighbor = |other: &&&Node| other.zone == node.zone;
        let load = catalog
            .groups()
            .filter(|it| it.replica_on(node.id).is_some());
        (
            !live.contains(&node.id),
            pending.draining.contains(&node.id),
            members.iter().filter(is_neighbor).count(),
            group.preferred_leader() != Some(node.id),
            load.count(),
        )
    })?;
    Some(ChangeReplicas {
        group: group.id,
        to: None,
        from: Some(from.id),
    })
}
