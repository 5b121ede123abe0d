//! Rebuilds of replicas in place.
//!
//! ```text
//!   begin ──▶ change 7: replica 11 leaves ──▶ end ──▶ change 8: replica 14 joins on the same node ──▶ end
//! ```
//!
//! A node hosts one replica of a group, so the old replica leaves first. Both steps are ordinary membership changes: the
//! node deletes the old data only after the other voters have committed the removal, and the new replica has a new id.

use caucus_ring::{GroupId, GroupState, NodeId, ReplicaId};

use super::change::{Change, HandlerResult};
use super::state::CatalogCluster;
use super::{Catalog, ChangeId, ChangeReplicas, CommandOutput, GroupFault, Refusal, replicas};

/// The number of automatic rebuilds of one group's replica on one node. A rebuild by an operator resets the count.
pub const AUTOMATIC_REBUILDS_MAX: u32 = 3;
/// With fewer voters, the others are no quorum.
const VOTERS_MIN: usize = 3;

/// The arguments of [`Command::Rebuild`](super::Command::Rebuild).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rebuild {
    /// The group.
    pub group: GroupId,
    /// The replica to replace. The command has no effect once this replica is gone.
    pub replica: ReplicaId,
    /// Whether the controller made the request, which then counts towards [`AUTOMATIC_REBUILDS_MAX`].
    pub is_automatic: bool,
}

/// The rebuilds of one group's replica on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RebuildRecord {
    /// The number of automatic rebuilds since the last one by an operator.
    pub(super) automatic: u32,
    /// The latest membership change of the last rebuild. The rebuild is running while that change is.
    pub(super) change: u64,
}

pub(super) fn begin(cluster: &mut CatalogCluster, wanted: Rebuild) -> HandlerResult {
    let id = wanted.group;
    let group = cluster.group(id).ok_or(Refusal::UnknownGroup(id))?;
    let Some(old) = group.replica(wanted.replica).copied() else {
        return Ok((CommandOutput::Done, Change::Nothing));
    };
    let record = cluster.rebuilds.get(&(id, old.node));
    let record = record.copied().unwrap_or_default();
    let fault = |fault| Refusal::Group { group: id, fault };
    let voters = group.replicas.iter().filter(|it| it.role.votes()).count();
    let is_replaced = match cluster.pending.replicas.get(&id) {
        Some(change) if change.number == record.change && change.leaves == Some(old.id) => {
            return Ok((CommandOutput::Changing(change.number), Change::Nothing));
        }
        // A learner's join is rolled back. If the join was part of a move, the source replica stays instead.
        Some(change) if change.joins == Some(old.id) => change.leaves.is_none(),
        Some(_) => return Err(Refusal::Changing(id)),
        None if group.state != GroupState::Active => return Err(Refusal::Changing(id)),
        None if voters < VOTERS_MIN => return Err(fault(GroupFault::NoSpareVoter(old.node))),
        None => true,
    };
    if cluster.pending.draining.contains(&old.node) {
        return Err(fault(GroupFault::Draining(old.node)));
    }
    let automatic = match wanted.is_automatic {
        true => record.automatic + 1,
        false => 0,
    };
    if automatic > AUTOMATIC_REBUILDS_MAX {
        return Err(fault(GroupFault::RebuildLimit(old.node)));
    }
    let number = replicas::begin_removal(cluster, id, old.id);
    prune(cluster);
    let change = if is_replaced { number } else { 0 };
    let record = RebuildRecord { automatic, change };
    cluster.rebuilds.insert((id, old.node), record);
    Ok((CommandOutput::Changing(number), Change::Map))
}

/// Completes a membership change. If the change was the removal of a rebuild, the new replica's join starts.
pub(super) fn end_change(cluster: &mut CatalogCluster, id: ChangeId) -> HandlerResult {
    let current = cluster.pending.replicas.get(&id.group);
    let is_removal = current.is_some_and(|it| it.number == id.number && it.joins.is_none());
    let ended = replicas::end(cluster, id)?;
    let mut records = cluster.rebuilds.iter();
    let found = records.find(|((group, _), it)| *group == id.group && it.change == id.number);
    let Some((&(group, node), &record)) = found.filter(|_| is_removal) else {
        return Ok(ended);
    };
    let join = ChangeReplicas {
        group,
        to: Some(node),
        from: None,
    };
    // If the node no longer accepts replicas, the planner finds another node for the under-replicated group.
    if let Ok((CommandOutput::Changing(change), _)) = replicas::change(cluster, join) {
        let record = RebuildRecord { change, ..record };
        cluster.rebuilds.insert((group, node), record);
    }
    Ok(ended)
}

/// Drops the records of removed groups and nodes.
fn prune(cluster: &mut CatalogCluster) {
    let (groups, nodes) = (&cluster.groups, &cluster.nodes);
    cluster.rebuilds.retain(|(group, node), _| {
        (*group == GroupId::PLACEMENT || groups.contains_key(group)) && nodes.contains_key(node)
    });
}

impl Catalog {
    /// Returns the node whose rebuild a membership change belongs to.
    pub(crate) fn rebuilding_node(&self, id: ChangeId) -> Option<NodeId> {
        let mut records = self.cluster.as_ref()?.rebuilds.iter();
        let found = records.find(|((group, _), it)| *group == id.group && it.change == id.number);
        found.map(|((_, node), _)| *node)
    }

    /// Returns the groups whose replica on a node is being rebuilt.
    pub fn running_rebuilds(&self, node: NodeId) -> Vec<GroupId> {
        self.rebuilds_where(node, |record, change| change == Some(record.change))
    }

    /// Returns the groups whose replica on a node is no longer rebuilt automatically.
    pub fn exhausted_rebuilds(&self, node: NodeId) -> Vec<GroupId> {
        self.rebuilds_where(node, |record, _| record.automatic >= AUTOMATIC_REBUILDS_MAX)
    }

    /// `test` receives the record and the number of the group's current membership change.
    fn rebuilds_where(
        &self,
        node: NodeId,
        test: impl Fn(&RebuildRecord, Option<u64>) -> bool,
    ) -> Vec<GroupId> {
        let Some(cluster) = &self.cluster else {
            return Vec::new();
        };
        let change = |group| cluster.pending.replicas.get(group).map(|it| it.number);
        let records = cluster.rebuilds.iter();
        let found =
            records.filter(|((group, on), record)| *on == node && test(record, change(group)));
        found.map(|((group, _), _)| *group).collect()
    }
}
