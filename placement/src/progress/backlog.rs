//! The estimated sizes of the running and the queued copies, in the bytes that the copies send.

use std::collections::BTreeMap;
use std::iter::once;

use caucus_ring::{Group, GroupId, PendingChanges, ReplicaId, Vnode, VnodeMove, VnodeSet};

use crate::catalog::Catalog;
use crate::planner::CopyKind;
use crate::scheduler::Health;

/// The result by which the catalog shows that a copy has completed.
#[derive(Clone, Copy, Debug)]
pub(super) enum CopyGoal {
    /// The group owns the vnode. A move of key ranges has no such vnode.
    Owner(GroupId, Option<Vnode>),
    /// The replica votes in the group.
    Voter(GroupId, ReplicaId),
}

impl CopyGoal {
    pub(super) fn kind(self) -> CopyKind {
        match self {
            CopyGoal::Owner(..) => CopyKind::Move,
            CopyGoal::Voter(..) => CopyKind::Replica,
        }
    }
}

pub(crate) struct CopyBacklog<'a> {
    catalog: &'a Catalog,
    pending: PendingChanges,
    pub(super) health: &'a Health,
    /// The change number, the goal and the size of each running copy.
    pub(super) running: Vec<(u64, CopyGoal, u64)>,
    /// The size of the accepted copies that have not started. Optional balancing counts once it is planned or running.
    pub(super) queued_bytes: u64,
}

impl<'a> CopyBacklog<'a> {
    /// The call visits all vnodes for each replica to copy, so it must not hold a lock that reports need.
    pub(crate) fn new(catalog: &'a Catalog, health: &'a Health) -> CopyBacklog<'a> {
        let mut backlog = CopyBacklog {
            catalog,
            pending: catalog.pending(),
            health,
            running: Vec::new(),
            queued_bytes: 0,
        };
        backlog.running = backlog.running_copies();
        backlog.queued_bytes =
            backlog.queued_vnodes() + backlog.queued_ranges() + backlog.queued_replicas();
        backlog
    }

    /// Whether no copy runs or waits, and no source group is cleaning up.
    pub(super) fn is_idle(&self) -> bool {
        self.queued_bytes == 0 && self.running.is_empty() && self.pending.moves.is_empty()
    }

    fn running_copies(&self) -> Vec<(u64, CopyGoal, u64)> {
        let moves = self.pending.moves.iter().filter(|it| !it.1.is_flipped);
        let moves = moves.map(|(number, known)| {
            let homes = known.vnodes.homes();
            let ranges = self.health.range_copy_bytes.iter();
            let ranges = ranges.filter(|(key, _)| self.moves_ranges(known, &key.0, key.1));
            let range_bytes: u64 = ranges.map(|(_, bytes)| *bytes).sum();
            let stored = self.health.weights.bytes_of(homes.iter());
            let goal = CopyGoal::Owner(known.to, homes.iter().next());
            let bytes = self.move_size(known.from, stored) + range_bytes;
            (*number, goal, bytes)
        });
        let replicas = self.pending.replicas.iter().filter_map(|(group, change)| {
            let goal = CopyGoal::Voter(*group, change.joins?);
            Some((change.number, goal, self.replica_size(*group)))
        });
        moves.chain(replicas).collect()
    }

    /// Whether a copy that no longer runs has completed. Otherwise it was rolled back, or has restarted under a new number.
    pub(super) fn is_complete(&self, change: u64, goal: CopyGoal) -> bool {
        match goal {
            CopyGoal::Owner(group, vnode) => {
                let owner = vnode.and_then(|it| self.catalog.owners().get(usize::from(it.0)));
                let known = self.pending.moves.get(&change);
                owner == Some(&group) || known.is_some_and(|it| it.is_flipped)
            }
            CopyGoal::Voter(group, replica) => {
                let known = self.catalog.group(group).and_then(|it| it.replica(replica));
                known.is_some_and(|it| it.role.votes())
            }
        }
    }

    fn queued_vnodes(&self) -> u64 {
        let pending = &self.pending;
        if pending.planned.is_empty() && pending.emptying.is_empty() {
            return 0;
        }
        let (mut planned, mut moving) = (VnodeSet::new(), VnodeSet::new());
        for step in &pending.planned {
            planned.union_with(&step.vnodes);
        }
        for known in pending.moves.values() {
            moving.union_with(&known.vnodes.homes());
        }
        let mut bytes = 0;
        for (vnode, owner) in (0..=u16::MAX).map(Vnode).zip(self.catalog.owners()) {
            let leaves = planned.contains(vnode) || pending.emptying.contains(owner);
            if leaves && !moving.contains(vnode) {
                bytes += self.move_size(*owner, self.health.weights.bytes_of(once(vnode)));
            }
        }
        bytes
    }

    fn queued_ranges(&self) -> u64 {
        let mut bytes = 0;
        for ((prefix, groups), size) in &self.health.range_copy_bytes {
            let mut moves = self.pending.moves.values();
            if !moves.any(|known| self.moves_ranges(known, prefix, *groups)) {
                bytes += *size;
            }
        }
        bytes
    }

    fn queued_replicas(&self) -> u64 {
        let (catalog, pending) = (self.catalog, &self.pending);
        let mut counts = BTreeMap::<GroupId, usize>::new();
        let plan = catalog.applied_plan().into_iter();
        for step in plan.flat_map(|it| &it.remaining.replicas) {
            if let (Some(group), Some(to)) = (catalog.group(step.group), step.to)
                && group.replica_on(to).is_none()
            {
                *counts.entry(group.id).or_default() += 1;
            }
        }
        let loses_nodes = !pending.draining.is_empty() || !self.health.dead.is_empty();
        if loses_nodes || !pending.resizing.is_empty() {
            for group in catalog.groups() {
                // A plan lists the repairs and drains too.
                let count = counts.entry(group.id).or_default();
                *count = self.missing_replicas(group).max(*count);
            }
        }
        let counts = counts.into_iter().filter(|it| it.1 > 0);
        let sizes = counts.map(|(group, count)| count as u64 * self.replica_size(group));
        sizes.sum()
    }

    /// Counts the replicas that a group needs, as far as nodes exist for them.
    fn missing_replicas(&self, group: &Group) -> usize {
        let (catalog, draining) = (self.catalog, &self.pending.draining);
        let nodes = group.replicas.iter().map(|it| it.node);
        let kept = nodes.filter(|it| !draining.contains(it) && !self.health.dead.contains(it));
        let wanted = catalog.replicas_wanted(group.id);
        let spare = self.health.usable.difference(draining).copied();
        let spare =
            spare.filter(|it| group.replica_on(*it).is_none() && catalog.can_hold(group.id, *it));
        spare.take(wanted.saturating_sub(kept.count())).count()
    }

    /// Whether a move copies the ranges that a directory transfers between two groups.
    fn moves_ranges(&self, known: &VnodeMove, prefix: &[u8], groups: (GroupId, GroupId)) -> bool {
        let mut directories = self.catalog.splits().directories.iter();
        (known.from, known.to) == groups
            && directories.any(|it| it.prefix == prefix && known.vnodes.vnodes().contains(it.vnode))
    }

    fn move_size(&self, from: GroupId, stored: u64) -> u64 {
        let costs = &self.health.weights.costs;
        costs.bytes(CopyKind::Move, from, stored)
    }

    fn replica_size(&self, group: GroupId) -> u64 {
        let weights = &self.health.weights;
        let stored = weights.group_bytes(self.catalog, group);
        weights.costs.bytes(CopyKind::Replica, group, stored)
    }
}
