//! Plans the initial groups of a cluster.

use std::collections::BTreeSet;

use caucus_ring::{Group, GroupId, NodeId, Replica, ReplicaId, ReplicaRole, Ring, VnodeSet};

use super::assign::{Candidate, assign};
use super::spread::by_weight;
use crate::catalog::{Catalog, ClusterSettings, GROUPS_MAX, GroupRecord};

/// The default number of data groups per shard node.
pub const GROUPS_PER_NODE_DEFAULT: usize = 2;

/// The reason why groups cannot be planned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanningError {
    /// The cluster is not initialized.
    #[error("the cluster is not initialized yet")]
    NotInitialized,
    /// The initial groups already exist.
    #[error("the cluster already has data groups")]
    GroupsExist,
    /// No node can host replicas.
    #[error("no usable node has the role shard")]
    NoShardNode,
}

/// Plans the initial groups on the `usable` shard nodes. The settings determine the number of groups and replicas
/// (fewer replicas if there are fewer nodes). The groups divide the ring evenly by arc length.
pub fn initial(
    catalog: &Catalog,
    usable: &BTreeSet<NodeId>,
) -> Result<Vec<GroupRecord>, PlanningError> {
    let settings = catalog.settings().ok_or(PlanningError::NotInitialized)?;
    let ring = Ring::shared(settings.vnodes).map_err(|_| PlanningError::NotInitialized)?;
    if catalog.groups().next().is_some() {
        return Err(PlanningError::GroupsExist);
    }
    let candidates = candidates(catalog, usable);
    if candidates.is_empty() {
        return Err(PlanningError::NoShardNode);
    }
    let groups = group_count(settings, candidates.len());
    let assigned = assign(&[], &candidates, groups, settings.replication as usize);
    let mut records = records(catalog, assigned);
    for (vnode, group) in ring.iter().zip(by_weight(ring.arcs(), groups)) {
        records[group].vnodes.insert(vnode);
    }
    Ok(records)
}

/// Plans additional groups. They start without vnodes and receive them through moves. The `oracle`'s node counts as
/// leading one more group than it does.
pub fn more_groups(
    catalog: &Catalog,
    usable: &BTreeSet<NodeId>,
    oracle: Option<NodeId>,
    count: usize,
) -> Result<Vec<GroupRecord>, PlanningError> {
    let settings = catalog.settings().ok_or(PlanningError::NotInitialized)?;
    let draining = catalog.pending().draining;
    let mut candidates = candidates(catalog, usable);
    candidates.retain(|candidate| !draining.contains(&candidate.node));
    if candidates.is_empty() {
        return Err(PlanningError::NoShardNode);
    }
    let nodes = |group: &Group| group.replicas.iter().map(|replica| replica.node).collect();
    let mut others: Vec<Vec<NodeId>> = catalog.groups().map(nodes).collect();
    others.extend(oracle.map(|node| vec![node]));
    let count = count.min(GROUPS_MAX as usize + 1);
    let assigned = assign(&others, &candidates, count, settings.replication as usize);
    Ok(records(catalog, assigned))
}

/// Builds records with the next free ids for groups on the assigned nodes.
fn records(catalog: &Catalog, assigned: Vec<Vec<NodeId>>) -> Vec<GroupRecord> {
    let mut next_replica = catalog.next_replica().0;
    let mut replica = |node| {
        next_replica += 1;
        Replica {
            id: ReplicaId(next_replica - 1),
            node,
            role: ReplicaRole::Voter,
        }
    };
    let groups = (catalog.next_group().0..).zip(assigned);
    let records = groups.map(|(id, nodes)| GroupRecord {
        id: GroupId(id),
        replicas: nodes.into_iter().map(&mut replica).collect(),
        vnodes: VnodeSet::new(),
    });
    records.collect()
}

fn candidates(catalog: &Catalog, usable: &BTreeSet<NodeId>) -> Vec<Candidate> {
    let shards = catalog
        .nodes()
        .map(|record| &record.node)
        .filter(|node| node.roles.shard);
    let usable = shards.filter(|node| usable.contains(&node.id));
    usable
        .map(|node| Candidate {
            node: node.id,
            zone: node.zone.clone(),
        })
        .collect()
}

fn group_count(settings: &ClusterSettings, nodes: usize) -> usize {
    let wanted = match settings.groups_wanted {
        0 => nodes.saturating_mul(GROUPS_PER_NODE_DEFAULT),
        wanted => wanted as usize,
    };
    // Every group needs at least one vnode.
    wanted
        .min(GROUPS_MAX as usize)
        .min(settings.vnodes as usize)
}
