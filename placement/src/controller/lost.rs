//! Nodes that a group recovery has declared lost. They cannot return, so the controller does not wait for `dead_after`.

use caucus_ring::NodeId;

use super::takeover::has_replicas;
use crate::catalog::{Catalog, Command, NodeChange};
use crate::reports::Health;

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

/// Returns the command that removes a lost node whose replicas have all been replaced.
pub(super) fn next(catalog: &Catalog) -> Option<Command> {
    let node = lost(catalog).find(|node| !has_replicas(catalog, *node))?;
    Some(Command::ChangeNode(node, NodeChange::Remove))
}
