//! Commands that create and activate data groups.

use caucus_ring::{Group, GroupId, GroupState, ReplicaId, VnodeSet};

use super::change::{Change, HandlerResult, bounds};
use super::init::{GROUPS_MAX, initial_members};
use super::state::CatalogCluster;
use super::{CommandOutput, GroupFault, GroupRecord, Refusal};

pub(super) fn create(cluster: &mut CatalogCluster, records: Vec<GroupRecord>) -> HandlerResult {
    let total = cluster.groups.len() as u64 + records.len() as u64;
    bounds(
        "the number of new groups",
        records.len() as u64,
        1,
        GROUPS_MAX.into(),
    )?;
    bounds("the number of groups", total, 1, GROUPS_MAX.into())?;
    let next = check(cluster, &records)?;
    for record in records {
        for vnode in record.vnodes.iter() {
            cluster.owners[usize::from(vnode.0)] = record.id;
        }
        let state = GroupState::Bootstrapping;
        let group = Group {
            id: record.id,
            state,
            replicas: record.replicas,
        };
        cluster.groups.insert(record.id, group);
    }
    (cluster.next_group, cluster.next_replica) = next;
    Ok((CommandOutput::Done, Change::Map))
}

pub(super) fn activate(cluster: &mut CatalogCluster, id: GroupId) -> HandlerResult {
    let group = cluster
        .groups
        .get_mut(&id)
        .ok_or(Refusal::UnknownGroup(id))?;
    let change = match group.state {
        GroupState::Bootstrapping => Change::Map,
        GroupState::Active => Change::Nothing,
    };
    group.state = GroupState::Active;
    Ok((CommandOutput::Done, change))
}

/// Validates all records and returns the next free ids.
fn check(
    cluster: &CatalogCluster,
    records: &[GroupRecord],
) -> Result<(GroupId, ReplicaId), Refusal> {
    // The first groups must own all vnodes, and later groups none.
    let mut free = match cluster.groups.is_empty() {
        true => VnodeSet::full(cluster.settings.vnodes),
        false => VnodeSet::new(),
    };
    let mut next = (cluster.next_group, cluster.next_replica);
    for record in records {
        next = check_one(cluster, record, next, &free).map_err(|fault| Refusal::Group {
            group: record.id,
            fault,
        })?;
        free = free.difference(&record.vnodes);
    }
    match free.len() {
        0 => Ok(next),
        missing => Err(Refusal::VnodesMissing { missing }),
    }
}

/// Validates one record. Ids increase within a command, so comparing with the next free id also detects duplicates.
fn check_one(
    cluster: &CatalogCluster,
    record: &GroupRecord,
    (next_group, mut next_replica): (GroupId, ReplicaId),
    free: &VnodeSet,
) -> Result<(GroupId, ReplicaId), GroupFault> {
    let taken = GroupFault::IdTaken { next: next_group };
    if record.id < next_group {
        return Err(taken);
    }
    let following = GroupId(record.id.0.checked_add(1).ok_or(taken)?);
    initial_members(&record.replicas)?;
    let mut ids: Vec<ReplicaId> = record.replicas.iter().map(|replica| replica.id).collect();
    ids.sort_unstable();
    for id in ids {
        let taken = GroupFault::ReplicaIdTaken {
            id,
            next: next_replica,
        };
        if id < next_replica {
            return Err(taken);
        }
        next_replica = ReplicaId(id.0.checked_add(1).ok_or(taken)?);
    }
    for replica in &record.replicas {
        if !cluster.can_hold(GroupId(1), replica.node) {
            return Err(GroupFault::NoShardNode(replica.node));
        }
    }
    if !record.vnodes.is_subset(free) {
        return Err(GroupFault::Vnodes);
    }
    Ok((following, next_replica))
}
