//! New groups that cannot start. They have no leader that could retire them or replace their replicas, and no keys.

use caucus_planted as planted;
use caucus_ring::{Group, NodeId};

use crate::catalog::{Catalog, Command, RetireGroup, ScaleGroups};
use crate::scheduler::Health;

/// Returns the commands that discard such groups, if an operator removes them or their nodes will not return. The ratio of
/// groups to nodes stays, so automatic balancing creates other groups.
pub(super) fn removals(catalog: &Catalog, health: &Health) -> Vec<Command> {
    let (pending, epoch) = (catalog.pending(), catalog.epoch());
    if planted::is(planted::GROUP_ON_DEAD_NODES) {
        return Vec::new();
    }
    let is_gone = |node: NodeId| {
        health.dead.contains(&node) || (pending.draining.contains(&node) && !health.is_live(node))
    };
    let removal = |record: &Group| {
        let group = record.id;
        if record.state.can_serve() || catalog.owners().contains(&group) {
            return None;
        }
        if pending.emptying.contains(&group) {
            return Some(Command::RetireGroup(RetireGroup { group, epoch }));
        }
        let is_lost =
            !health.has_quorum(record) && record.replicas.iter().any(|it| is_gone(it.node));
        is_lost.then_some(Command::ScaleGroups(ScaleGroups::Remove(group)))
    };
    catalog.groups().filter_map(removal).collect()
}
