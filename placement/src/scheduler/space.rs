//! Whether a copy fits on the disks that would receive it. A copy of unknown size fits, and so does any copy to a disk of
//! unknown size.

use std::collections::BTreeMap;

use caucus_api::placement::NodeStatus;
use caucus_ring::{GroupId, NodeId, PendingChanges, VnodeMove};

use super::policy::Condition;
use super::{Action, Health, NodeImpairment, WaitReason};
use crate::catalog::{Catalog, Command, SplitCommand};

/// The default of `storage.free_space_reserve_bytes`. The engine limits it to a quarter of the disk.
const DEFAULT_RESERVE_BYTES: u64 = 64 << 20;
/// The size at which a Raft log is purged by default.
const LOG_BYTES_MAX: u64 = 64 << 20;

/// The reserves of the nodes. Only the report of a low disk reveals its reserve, so other nodes count with the default.
#[derive(Debug, Default)]
pub(crate) struct DiskReserves(BTreeMap<NodeId, u64>);

impl DiskReserves {
    pub(crate) fn record(&mut self, catalog: &Catalog, node: NodeId, about: &NodeStatus) {
        let Some(disk) = about.disk.as_ref().filter(|it| it.is_low) else {
            return;
        };
        // A low disk asks for twice its reserve, and stops being low at 1.25 times the reserve.
        let target = disk.free_bytes.saturating_add(disk.needed_bytes);
        let reserve = target.saturating_sub(disk.snapshot_bytes) / 2;
        self.0.retain(|id, _| catalog.node(*id).is_some());
        self.0.insert(node, reserve + reserve / 4);
    }

    /// Discards the reserve of a node that has restarted, possibly with another setting.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Returns a node's free space above its reserve, unless the node reports no size.
    pub(crate) fn headroom(&self, node: NodeId, about: &NodeStatus) -> Option<u64> {
        let default =
            DEFAULT_RESERVE_BYTES.min(about.free_bytes.saturating_add(about.disk_bytes) / 4);
        let reserve = self.0.get(&node).copied().unwrap_or(default);
        (about.free_bytes > 0).then_some(match about.low_space {
            true => 0,
            false => about.free_bytes.saturating_sub(reserve),
        })
    }
}

/// Returns the space that a move takes on each replica of its destination, where the data also passes through the Raft log.
fn with_log(bytes: u64) -> u64 {
    bytes.saturating_add(bytes.min(LOG_BYTES_MAX))
}

impl Health {
    /// Returns the hold of an action that starts a copy which does not fit.
    pub(crate) fn copy_hold(
        &self,
        catalog: &Catalog,
        pending: &PendingChanges,
        action: &Action,
    ) -> Option<WaitReason> {
        let (to, bytes) = match action {
            Action::Command(Command::BeginMove(begun)) => {
                (begun.to, self.weights.bytes_of(begun.vnodes.iter()))
            }
            Action::Command(Command::Split(SplitCommand::BeginMove { prefix, from, to })) => {
                (*to, *self.move_bytes.get(&(prefix.clone(), (*from, *to)))?)
            }
            Action::Command(Command::ChangeReplicas(change)) => {
                let (group, to) = (catalog.group(change.group)?, change.to?);
                // A repeated command places no replica.
                if group.replica_on(to).is_some() {
                    return None;
                }
                let bytes = self.weights.group_bytes(catalog, group.id);
                return self.replica_hold(catalog, pending, to, bytes);
            }
            Action::Command(_) | Action::Transfer { .. } => return None,
        };
        let nodes = catalog.group(to)?.replicas.iter().map(|it| it.node);
        let holds = nodes.filter(|node| self.is_live(*node)).filter_map(|node| {
            let room = *self.headroom.get(&node)?;
            self.shortage(catalog, pending, (node, room), with_log(bytes))
        });
        holds.min_by_key(|wait_reason| wait_reason.is_temporary())
    }

    /// Returns the hold of a new replica of this size that does not fit on `node`.
    pub(super) fn replica_hold(
        &self,
        catalog: &Catalog,
        pending: &PendingChanges,
        node: NodeId,
        bytes: u64,
    ) -> Option<WaitReason> {
        let mut room = *self.headroom.get(&node)?;
        // A low disk is the last resort. Its copy is rolled back once the free space is less than the replica's size.
        if let Some(NodeImpairment::Low(free_bytes)) = self.impaired.get(&node) {
            room = *free_bytes / 2;
        }
        self.shortage(catalog, pending, (node, room), bytes)
    }

    /// Returns the estimated size of a running move.
    pub(super) fn moved_bytes(&self, known: &VnodeMove) -> u64 {
        let ranges = self.move_bytes.iter();
        let ranges = ranges.filter(|(key, _)| key.1 == (known.from, known.to));
        let range_bytes: u64 = ranges.map(|(_, size)| *size).sum();
        let vnodes = known.vnodes.homes();
        self.weights.bytes_of(vnodes.iter()) + range_bytes
    }

    /// The progress of a running copy does not show its size on disk, so that copy counts in full until it ends.
    fn shortage(
        &self,
        catalog: &Catalog,
        pending: &PendingChanges,
        (node, room): (NodeId, u64),
        bytes: u64,
    ) -> Option<WaitReason> {
        if bytes == 0 {
            return None;
        }
        let factor = self.estimate_factors.get(&node).copied().unwrap_or(1);
        let Some(left) = (room / factor).checked_sub(bytes) else {
            let bytes = bytes.saturating_mul(factor);
            return Some(WaitReason::CopyTooLarge { node, bytes });
        };
        let replica = |id: GroupId| catalog.group(id)?.replica_on(node).map(|it| it.id);
        let mut joining = 0;
        for (group, change) in &pending.replicas {
            if change.joins.is_some() && change.joins == replica(*group) {
                joining += self.weights.group_bytes(catalog, *group);
            }
        }
        let mut moving = 0;
        for known in pending.moves.values() {
            if !known.is_flipped && replica(known.to).is_some() {
                moving += with_log(self.moved_bytes(known));
            }
        }
        if joining > left {
            return Some(WaitReason::Waits(Condition::ReplicaChange));
        }
        (joining + moving > left).then_some(WaitReason::Waits(Condition::Move))
    }
}
