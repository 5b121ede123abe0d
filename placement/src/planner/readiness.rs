//! The groups that can take keys.

use std::collections::BTreeSet;

use caucus_ring::{Group, GroupId, GroupState, NodeId};

use crate::catalog::Catalog;

/// Returns the groups that can take keys.
pub fn receiving_groups(catalog: &Catalog) -> impl Iterator<Item = GroupId> + '_ {
    let emptying = catalog.pending().emptying;
    let active = catalog.groups();
    let active = active.filter(|group| group.state == GroupState::Active);
    let ids = active.map(|group| group.id);
    ids.filter(move |id| !emptying.contains(id))
}

/// Returns the groups that lack a majority of voters on `able` nodes.
pub fn unready_groups(catalog: &Catalog, able: &BTreeSet<NodeId>) -> BTreeSet<GroupId> {
    let is_unready = |group: &&Group| {
        let voters = group.replicas.iter().filter(|it| it.role.votes());
        2 * voters.clone().filter(|it| able.contains(&it.node)).count() <= voters.count()
    };
    let groups = catalog.groups().filter(is_unready);
    groups.map(|group| group.id).collect()
}
