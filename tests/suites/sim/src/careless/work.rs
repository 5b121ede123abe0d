//! The work that accepted commands have left. It derives from the map and the plans, and not from the status.

use caucus_api::placement::PlanStatus;
use caucus_api::placement::plan_status::PlanState;
use caucus_ring::{ClusterMap, Group};

use super::cluster::OperatedCluster;
use super::commands::SHORT_RESERVATION;
use super::machines::all_groups;

/// Describes each unfinished change. Progress changes the descriptions, but a restart of the same step does not.
pub(super) fn unfinished(cluster: &OperatedCluster, plans: &[PlanStatus]) -> Vec<String> {
    let (map, pending) = (&cluster.map, cluster.map.pending());
    let mut work = Vec::new();
    for group in all_groups(map) {
        let id = group.id;
        let changes = [
            (!group.state.can_serve(), "start"),
            (pending.replicas.contains_key(&id), "membership change"),
            (pending.resizing.contains(&id), "resizing"),
            (pending.emptying.contains(&id), "removal"),
            (pending.move_of(id).is_some(), "move"),
            (
                pending.planned.iter().any(|it| it.from == id),
                "queued move",
            ),
            (is_draining(map, group), "drain"),
        ];
        let nodes = Vec::from_iter(group.replicas.iter().map(|it| it.node.0));
        let vnodes = map.owners().iter().filter(|it| **it == id).count();
        for (_, name) in changes.iter().filter(|it| it.0) {
            work.push(format!(
                "{name} of group {id} ({vnodes} vnodes, nodes {nodes:?})"
            ));
        }
    }
    let splits = map
        .splits()
        .directories
        .iter()
        .filter(|it| it.target.is_some());
    work.extend(splits.map(|it| format!("split of {}", it.prefix.escape_ascii())));
    let rules = pending.rules.change.iter();
    work.extend(rules.map(|it| format!("routing rules {}", it.rules.version())));
    let stop = pending.stop.filter(|it| it.seconds == SHORT_RESERVATION);
    work.extend(stop.map(|it| format!("reservation of node {}", it.node)));
    let removals = cluster
        .removals
        .iter()
        .filter(|it| map.node(**it).is_some());
    work.extend(removals.map(|it| format!("removal of node {it}")));
    let running = plans.iter().filter(|it| it.state() == PlanState::Running);
    work.extend(running.map(|it| format!("plan {} ({} changes)", it.id, it.changes_left)));
    let joining = cluster
        .machines
        .iter()
        .enumerate()
        .filter(|it| it.1.node.is_none() && !it.1.is_lost);
    work.extend(joining.map(|it| format!("registration of host {}", it.0)));
    work
}

fn is_draining(map: &ClusterMap, group: &Group) -> bool {
    group
        .replicas
        .iter()
        .any(|it| map.pending().draining.contains(&it.node))
}

/// Returns the number of nodes that may have replicas.
pub(super) fn eligible_nodes(map: &ClusterMap) -> usize {
    let shards = map.nodes().iter().filter(|it| it.roles.shard);
    shards
        .filter(|it| !map.pending().draining.contains(&it.id))
        .count()
}

/// Whether a group has more replicas than the drains leave nodes for.
pub(super) fn lacks_nodes(map: &ClusterMap) -> bool {
    all_groups(map).any(|it| it.replicas.len() > eligible_nodes(map))
}
