//! Membership changes of groups.
//!
//! ```text
//!   change ──▶ joins: learner, leaves: voter ──▶ the group's leader reconfigures Raft ──▶ end
//!                └──▶ undo: the learner leaves ────────────────────┘
//! ```
//!
//! The catalog decides and the group follows, so successive leaders of the group all work toward the same membership. A
//! rollback does not delete the change: it turns it into a change that only removes the joining replica. The removal of a
//! voter can be rolled back too, by a change in which no replica joins or leaves. The placement group changes its
//! membership in the same way.

use caucus_planted as planted;
use caucus_ring::{
    Group, GroupId, GroupState, NodeId, Replica, ReplicaChange, ReplicaId, ReplicaRole,
};

use super::change::{Change, HandlerResult};
use super::command::{ChangeId, ChangeReplicas};
use super::init::members;
use super::state::CatalogCluster;
use super::{CommandOutput, GroupFault, Refusal};

pub(super) fn change(cluster: &mut CatalogCluster, wanted: ChangeReplicas) -> HandlerResult {
    let ChangeReplicas {
        group: id,
        to,
        from,
    } = wanted;
    let group = cluster.group(id).ok_or(Refusal::UnknownGroup(id))?;
    let node_of = |id: Option<ReplicaId>| Some(group.replica(id?)?.node);
    if let Some(known) = cluster.pending.replicas.get(&id) {
        let is_same = node_of(known.joins) == to && node_of(known.leaves) == from;
        return match is_same {
            true => Ok((CommandOutput::Changing(known.number), Change::Nothing)),
            false => Err(Refusal::Changing(id)),
        };
    }
    if group.state != GroupState::Active {
        return Err(Refusal::Changing(id));
    }
    let has_one = |node: NodeId| group.replica_on(node).is_some();
    if from.is_none_or(|from| !has_one(from)) && to.is_none_or(has_one) {
        // The change is already in effect.
        return Ok((CommandOutput::Done, Change::Nothing));
    }
    let fault = |fault| Refusal::Group { group: id, fault };
    let leaves = from.map(|from| group.replica_on(from).ok_or(GroupFault::NoReplicaOn(from)));
    let leaves = leaves.transpose().map_err(fault)?.map(|replica| replica.id);
    let wanted = cluster.replicas_wanted(id);
    if to.is_none() && group.replicas.len() <= wanted {
        return Err(fault(GroupFault::Needed(wanted)));
    }
    let joins = to.map(|to| joining(cluster, &group, to));
    let joins = joins.transpose().map_err(fault)?;
    let mut replicas = group.replicas.clone();
    replicas.extend(joins);
    let may_replace = leaves.is_some()
        && cluster.replay_rules().has_room_for_successor()
        && !planted::is(planted::REPAIR_EXCEEDS_REPLICA_LIMIT);
    members(&replicas, may_replace).map_err(fault)?;
    let change = ReplicaChange {
        number: cluster.take_change_number(),
        joins: joins.map(|replica| replica.id),
        leaves,
    };
    if let Some(joins) = joins {
        // `joining` rules out an overflow.
        cluster.next_replica = ReplicaId(joins.id.0 + 1).max(cluster.next_replica);
    }
    cluster.pending.replicas.insert(id, change);
    cluster.set_replicas(id, replicas);
    Ok((CommandOutput::Changing(change.number), Change::Map))
}

/// Validates the destination node and returns its new learner replica.
fn joining(cluster: &CatalogCluster, group: &Group, node: NodeId) -> Result<Replica, GroupFault> {
    if group.replica_on(node).is_some() {
        return Err(GroupFault::NodeTwice(node));
    }
    if !cluster.can_hold(group.id, node) {
        return Err(match group.id {
            GroupId::PLACEMENT => GroupFault::NoPlacementNode(node),
            _ => GroupFault::NoShardNode(node),
        });
    }
    if cluster.pending.draining.contains(&node) {
        return Err(GroupFault::Draining(node));
    }
    let id = match planted::is(planted::PLACEMENT_ID_IS_NODE_ID) && group.id == GroupId::PLACEMENT {
        true => ReplicaId(node.0.into()),
        false => cluster.next_replica,
    };
    match id.0 < u64::MAX {
        true => Ok(Replica {
            id,
            node,
            role: ReplicaRole::Learner,
        }),
        false => Err(GroupFault::ReplicaIdTaken { id, next: id }),
    }
}

pub(super) fn undo(
    cluster: &mut CatalogCluster,
    ChangeId { group, number }: ChangeId,
) -> HandlerResult {
    let known = cluster.pending.replicas.get(&group).copied();
    let known = known.filter(|known| known.number == number);
    let joins = known.and_then(|known| known.joins);
    let leaves = known.and_then(|known| cluster.group(group)?.replica(known.leaves?).copied());
    let keeps_voter = leaves.is_some_and(|replica| replica.role.votes())
        && cluster.replay_rules().rolls_back_removals();
    if joins.is_none() && !keeps_voter {
        // The change has already completed or been rolled back.
        return Ok((CommandOutput::Done, Change::Nothing));
    }
    let rollback = ReplicaChange {
        number: cluster.take_change_number(),
        joins: None,
        leaves: joins,
    };
    cluster.pending.replicas.insert(group, rollback);
    Ok((CommandOutput::Changing(rollback.number), Change::Map))
}

/// Replaces the group's membership change with one that only removes a replica, and returns its number.
pub(super) fn begin_removal(
    cluster: &mut CatalogCluster,
    group: GroupId,
    replica: ReplicaId,
) -> u64 {
    let removal = ReplicaChange {
        number: cluster.take_change_number(),
        joins: None,
        leaves: Some(replica),
    };
    cluster.pending.replicas.insert(group, removal);
    removal.number
}

pub(super) fn end(
    cluster: &mut CatalogCluster,
    ChangeId { group: id, number }: ChangeId,
) -> HandlerResult {
    let known = cluster.pending.replicas.get(&id).copied();
    let known = known.filter(|known| known.number == number);
    let (Some(change), Some(group)) = (known, cluster.group(id)) else {
        return Ok((CommandOutput::Done, Change::Nothing));
    };
    let mut replicas = group.replicas;
    let place = |id: Option<ReplicaId>| {
        let mut replicas = replicas.iter();
        replicas.position(|replica| Some(replica.id) == id)
    };
    let (joins, leaves) = (place(change.joins), place(change.leaves));
    if let Some(joins) = joins {
        replicas[joins].role = ReplicaRole::Voter;
    }
    match (joins, leaves) {
        // The joining replica also takes the leaving replica's position in the leader preference order.
        (Some(joins), Some(leaves)) => {
            replicas.swap(joins, leaves);
            replicas.remove(joins);
        }
        (None, Some(leaves)) => drop(replicas.remove(leaves)),
        (_, None) => {}
    }
    cluster.set_replicas(id, replicas);
    cluster.pending.replicas.remove(&id);
    Ok((CommandOutput::Done, Change::Map))
}
