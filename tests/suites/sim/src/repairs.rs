//! Checks that the cluster repairs a lost or corrupt disk wherever the other replicas allow it.

use caucus_ring::{ClusterMap, Group, GroupId, ReplicaId};

use crate::host::{ProcessHandles, SimDiskDamage};
use crate::wire::address;
use crate::world::SimWorld;

/// Describes a repair that is possible and has not happened yet, or a replica that the cluster will never repair.
pub(crate) fn missing(world: &SimWorld) -> Option<String> {
    world.nodes().find_map(|host| {
        // No fault takes synced data from a quorum, so no leader may lack a committed entry.
        let replicas = world.hosts[host].alive()?.replicas;
        if let Some((group, _)) = replicas.contradicted_replicas().first() {
            return Some(format!("host {host}: group {group} has lost writes"));
        }
        let damage = world.hosts[host].damage()?;
        // A node that is refused, or cannot start, needs an operator.
        let alive = world.hosts[host].alive()?;
        let map = alive.router.map()?;
        let missing = match damage {
            SimDiskDamage::Wiped | SimDiskDamage::Lost => None,
            SimDiskDamage::Replaced => predecessor(&map, &address(host)),
            SimDiskDamage::Corrupt => corrupt_replica(&map, &alive),
        };
        missing.map(|what| format!("host {host}: {what}"))
    })
}

fn has_spare_voter(group: &Group) -> bool {
    group.replicas.iter().filter(|it| it.role.votes()).count() >= 3
}

/// Describes an old node at this address that still has a replica.
fn predecessor(map: &ClusterMap, address: &str) -> Option<String> {
    let mut nodes = map.nodes().iter().filter(|it| it.peer_address == address);
    let (old, new) = (nodes.next()?.id, nodes.next()?.id);
    let mut groups = map.groups().iter().chain([map.placement()]);
    let group = groups.find(|group| group.replica_on(old).is_some() && has_spare_voter(group))?;
    let is_recorded = map.pending().heirs.get(&old) == Some(&new);
    let can_move = is_recorded && group.replica_on(new).is_none();
    // An operator's drains may leave too few nodes for the replacement.
    (can_move || map.pending().draining.is_empty()).then(|| {
        format!(
            "node {new} has not replaced node {old} in group {}",
            group.id
        )
    })
}

fn corrupt_replica(map: &ClusterMap, alive: &ProcessHandles) -> Option<String> {
    alive
        .replicas
        .corrupt_replicas()
        .into_iter()
        .find_map(|corrupt| {
            let group = map.group(GroupId(corrupt.group))?;
            let node = group.replica(ReplicaId(corrupt.replica))?.node;
            let is_due = has_spare_voter(group) && !map.pending().draining.contains(&node);
            is_due.then(|| format!("{corrupt:?} has not been rebuilt"))
        })
}
