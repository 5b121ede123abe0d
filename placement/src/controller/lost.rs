//! Nodes that a group recovery has declared lost. They cannot return, so the controller does not wait for `dead_after`.

use caucus_ring::{Group, GroupState, NodeId};

use super::takeover::has_replicas;
use crate::catalog::{Catalog, ChangeReplicas, Command, NodeChange};
use crate::scheduler::Health;

fn lost(catalog: &Catalog) -> impl Iterator<Item = NodeId> {
    let nodes = catalog.nodes().map(|record| record.node.id);
    nodes.filter(|node| catalog.is_lost(*node))
}

/// Returns the node health with all lost nodes dead.
pub(super) fn adjust(catalog: &Catalog, mut health: Health) -> Health {
    for node in lost(catalog) {
        health.usable.remove(&node);
        health.dead.insert(node);
    }
    health
}

/// Returns the command that removes a lost node whose replicas have all been replaced, or else one of its replicas that
/// no node can replace.
pub(crate) fn next(catalog: &Catalog) -> Option<Command> {
    match lost(catalog).find(|node| !has_replicas(catalog, *node)) {
        Some(node) => Some(Command::ChangeNode(node, NodeChange::Remove)),
        None => lost(catalog).find_map(|node| shrink(catalog, node)),
    }
}

/// Removes a fenced voter from a group that already has a replica on every remaining node. The voter would otherwise
/// count toward the size of the quorum forever.
fn shrink(catalog: &Catalog, from: NodeId) -> Option<Command> {
    let (pending, placement) = (catalog.pending(), catalog.placement()?);
    let has_spare_node = |group: &Group| {
        catalog.nodes().map(|record| record.node.id).any(|node| {
            let is_eligible = catalog.can_hold(group.id, node) && !pending.draining.contains(&node);
            is_eligible && group.replica_on(node).is_none()
        })
    };
    let group = catalog.groups().chain([&placement]).find(|group| {
        let lost = group.replicas.iter().filter(|it| catalog.is_lost(it.node));
        group.replica_on(from).is_some()
            && group.state == GroupState::Active
            && !pending.replicas.contains_key(&group.id)
            && 2 * lost.count() < group.replicas.len()
            && !has_spare_node(group)
    })?;
    Some(Command::ChangeReplicas(ChangeReplicas {
        group: group.id,
        to: None,
        from: Some(from),
    }))
}
