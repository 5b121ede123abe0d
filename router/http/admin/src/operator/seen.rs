//! Describes the nodes and the groups of an observed cluster.

use caucus_access::ObservedCluster;
pub(super) use caucus_access::REPORT_TIMEOUT;
use caucus_api::health::Liveness;
use caucus_http_types::cluster::{
    self as shown, NodeRoles, NodeState, ReplicaChange, ReplicaOfNode,
};
use caucus_ring::{ClusterMap, Group, GroupState, Node, NodeId, ReplicaRole};

use super::ring::{Shares, shares};
use crate::call::HttpCall;
use crate::problem::{Code, Problem};

pub(super) async fn observe(call: &HttpCall<'_>) -> Result<ObservedCluster, Problem> {
    ObservedCluster::observe(&call.views.system)
        .await
        .ok_or_else(no_map)
}

pub(super) fn nodes(seen: &ObservedCluster) -> Vec<shown::NodeInfo> {
    seen.map.nodes().iter().map(|it| node(seen, it)).collect()
}

pub(super) fn node(seen: &ObservedCluster, node: &Node) -> shown::NodeInfo {
    let (id, about) = (node.id, seen.about(node.id));
    let groups = || seen.map.groups().iter();
    shown::NodeInfo {
        build_commit: about
            .map(|it| it.commit.clone())
            .filter(|it| !it.is_empty()),
        client_address: node.client_address.clone(),
        disk_bytes: about.map(|it| it.disk_bytes),
        free_bytes: seen.free_bytes(id),
        groups: None,
        in_placement: seen.map.placement().replica_on(id).is_some(),
        leads: groups().filter(|it| seen.leader(it) == Some(id)).count() as u64,
        level: about.map(|about| about.level),
        node: id.0,
        peer_address: node.peer_address.clone(),
        release: about.map(|it| it.release.clone()),
        replicas: groups().filter_map(|it| it.replica_on(id)).count() as u64,
        roles: NodeRoles {
            placement: node.roles.placement,
            router: node.roles.router,
            shard: node.roles.shard,
        },
        set_aside_bytes: about.map(|it| it.set_aside_bytes),
        silent_ms: seen.node_report(id).map(|it| it.silent_ms),
        state: node_state(seen, id),
        suspect: seen.is_suspect(id),
        zone: node.zone.clone(),
    }
}

fn node_state(seen: &ObservedCluster, node: NodeId) -> NodeState {
    let liveness = seen.node_report(node).map(Liveness::of);
    match seen.is_suspect(node) {
        None => NodeState::Unknown,
        Some(true) => NodeState::Suspect,
        Some(false) if liveness == Some(Liveness::Silent) => NodeState::Silent,
        Some(false) if seen.map.pending().draining.contains(&node) => NodeState::Draining,
        Some(false) if seen.about(node).is_some_and(|it| it.leaving) => NodeState::Leaving,
        Some(false) => NodeState::Up,
    }
}

pub(super) fn replicas_of_node(seen: &ObservedCluster, node: NodeId) -> Vec<ReplicaOfNode> {
    let replicas = seen.map.groups().iter().filter_map(|group| {
        let replica = group.replica_on(node)?;
        Some(ReplicaOfNode {
            behind: seen.behind(group, replica),
            group: group.id.0,
            leads: seen.leader(group) == Some(node),
            replica: replica.id.0,
            stopped: seen.stopped(group.id, replica).map(str::to_owned),
        })
    });
    replicas.collect()
}

pub(super) fn groups(seen: &ObservedCluster) -> Vec<shown::GroupInfo> {
    let (groups, shares) = (seen.map.groups().iter(), shares(&seen.map));
    groups.map(|it| group(seen, it, &shares)).collect()
}

pub(super) fn single_group(seen: &ObservedCluster, found: &Group) -> shown::GroupInfo {
    group(seen, found, &shares(&seen.map))
}

fn group(seen: &ObservedCluster, group: &Group, shares: &Shares) -> shown::GroupInfo {
    let (vnodes, arc_share) = shares.get(&group.id).copied().unwrap_or((0, 0.0));
    let change = seen.map.pending().replicas.get(&group.id);
    shown::GroupInfo {
        arc_share,
        change: change.map(|change| ReplicaChange {
            change: change.number,
            joins: change.joins.map(|id| id.0),
            leaves: change.leaves.map(|id| id.0),
        }),
        group: group.id.0,
        leader: seen.leader(group).map(|node| node.0),
        replicas: observed_replicas(seen, group),
        state: match group.state {
            GroupState::Bootstrapping => shown::GroupState::Bootstrapping,
            GroupState::Active => shown::GroupState::Active,
        },
        vnodes,
    }
}

/// Describes a group's replicas, with their lag.
pub(super) fn observed_replicas(seen: &ObservedCluster, group: &Group) -> Vec<shown::ReplicaInfo> {
    let mut described = replicas(&seen.map, group);
    for (shown, replica) in described.iter_mut().zip(&group.replicas) {
        shown.behind = Some(seen.behind(group, replica));
        shown.stopped = Some(seen.stopped(group.id, replica).map(str::to_owned));
    }
    described
}

/// Describes a group's replicas from the cluster map alone.
pub(super) fn replicas(map: &ClusterMap, group: &Group) -> Vec<shown::ReplicaInfo> {
    let replicas = group.replicas.iter().map(|replica| {
        let node = map.node(replica.node);
        shown::ReplicaInfo {
            behind: None,
            client_address: node.map(|node| node.client_address.clone()),
            node: replica.node.0,
            peer_address: node.map(|node| node.peer_address.clone()),
            replica: replica.id.0,
            role: match replica.role {
                ReplicaRole::Voter => shown::ReplicaRole::Voter,
                ReplicaRole::Learner => shown::ReplicaRole::Learner,
            },
            stopped: None,
        }
    });
    replicas.collect()
}

/// Returns the error of a node that has no cluster map yet.
pub fn no_map() -> Problem {
    Problem::new(Code::Unavailable, "the cluster map is not loaded yet")
}
