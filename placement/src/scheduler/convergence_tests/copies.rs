//! The changes that the groups carry out. Each has a fixed cost, and then copies its bytes within the rate limit of its sender.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_ring::{GroupId, GroupState, NodeId, Vnode};

use super::modelled_cluster::ModelledCluster;
use crate::catalog::{Catalog, ChangeId, Command, MoveStep, RetireGroup};
use crate::planner::CopyKind;

/// The rate at which the destination of one move applies its keys (`tests/bench/run tenfold`).
const MOVE_BYTES_PER_S_MAX: f64 = 26e6;
/// The fixed costs, which `tests/bench/run lifecycle` calibrates.
const MOVE_TIME: Duration = Duration::from_millis(300);
const REPLICA_CHANGE_TIME: Duration = Duration::from_millis(1000);
const GROUP_START_TIME: Duration = Duration::from_millis(1000);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum GroupTask {
    Move(u64),
    Replicas(GroupId, u64),
    GroupStart(GroupId),
}

#[derive(Clone, Copy)]
struct RunningCopy {
    /// The group whose leader sends the bytes.
    source: GroupId,
    kind: CopyKind,
    fixed_time: Duration,
    bytes: f64,
}

#[derive(Default)]
pub(super) struct ModelledCopies {
    /// The size of each vnode.
    pub(super) vnode_bytes: Vec<u64>,
    /// The bytes that all nodes have received. A move counts once for each replica of its destination.
    pub(super) received_bytes: u64,
    running: BTreeMap<GroupTask, RunningCopy>,
}

impl ModelledCopies {
    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn group_bytes(&self, catalog: &Catalog, group: GroupId) -> u64 {
        let vnodes = catalog.owners().iter().zip(&self.vnode_bytes);
        vnodes.filter(|it| *it.0 == group).map(|it| it.1).sum()
    }

    /// Starts the catalog's new changes, and drops those that were rolled back.
    pub(super) fn follow(&mut self, catalog: &Catalog) {
        let (pending, earlier) = (catalog.pending(), std::mem::take(&mut self.running));
        let moves = pending.moves.keys().map(|number| GroupTask::Move(*number));
        let replicas = pending.replicas.iter();
        let replicas = replicas.map(|(group, it)| GroupTask::Replicas(*group, it.number));
        let starting = catalog.groups().filter(|it| it.state != GroupState::Active);
        let starts = starting.map(|it| GroupTask::GroupStart(it.id));
        for change in moves.chain(replicas).chain(starts) {
            let known = earlier.get(&change).copied();
            let copy = known.unwrap_or_else(|| self.start(catalog, change));
            self.running.insert(change, copy);
        }
    }

    fn start(&mut self, catalog: &Catalog, change: GroupTask) -> RunningCopy {
        let pending = catalog.pending();
        let size = |vnode: Vnode| self.vnode_bytes[usize::from(vnode.0)];
        let (source, kind, fixed_time, bytes) = match change {
            GroupTask::Move(number) => {
                let known = &pending.moves[&number];
                let bytes: u64 = known.vnodes.homes().iter().map(size).sum();
                self.received_bytes += bytes * catalog.replicas_wanted(known.to) as u64;
                (known.from, CopyKind::Move, MOVE_TIME, bytes)
            }
            GroupTask::Replicas(group, _) => {
                let joins = pending.replicas[&group].joins;
                let bytes = joins.map_or(0, |_| self.group_bytes(catalog, group));
                self.received_bytes += bytes;
                (group, CopyKind::Replica, REPLICA_CHANGE_TIME, bytes)
            }
            GroupTask::GroupStart(group) => (group, CopyKind::Replica, GROUP_START_TIME, 0),
        };
        RunningCopy {
            source,
            kind,
            fixed_time,
            bytes: bytes as f64,
        }
    }

    /// Lets the copies run for a time, and returns whether one of them has completed.
    pub(super) fn advance(&mut self, cluster: &mut ModelledCluster, time: Duration) -> bool {
        let sender = |it: &RunningCopy| cluster.leaders.get(&it.source).copied();
        let mut sharing = BTreeMap::<Option<NodeId>, f64>::new();
        for copy in self.running.values().filter(|it| it.fixed_time.is_zero()) {
            *sharing.entry(sender(copy)).or_default() += 1.0;
        }
        let limits = cluster.limits;
        for copy in self.running.values_mut() {
            if !copy.fixed_time.is_zero() {
                copy.fixed_time = copy.fixed_time.saturating_sub(time);
                continue;
            }
            let share = |limit: u64| limit as f64 / sharing[&sender(copy)];
            let rate = match copy.kind {
                CopyKind::Move => share(limits.move_bytes_per_second).min(MOVE_BYTES_PER_S_MAX),
                CopyKind::Replica => share(limits.snapshot_bytes_per_second),
            };
            copy.bytes -= rate * time.as_secs_f64();
        }
        let count = self.running.len();
        self.running.retain(|change, copy| {
            let is_complete = copy.fixed_time.is_zero() && copy.bytes <= 0.0;
            if is_complete {
                complete(&mut cluster.catalog, *change);
            }
            !is_complete
        });
        self.running.len() < count
    }
}

fn complete(catalog: &mut Catalog, change: GroupTask) {
    let commands = match change {
        GroupTask::Move(number) => {
            Vec::from([MoveStep::Flip, MoveStep::End].map(|it| Command::StepMove(number, it)))
        }
        GroupTask::Replicas(group, number) => {
            vec![Command::EndReplicas(ChangeId { group, number })]
        }
        GroupTask::GroupStart(group) => vec![Command::ActivateGroup(group)],
    };
    for command in commands {
        catalog.apply(command).response.unwrap();
    }
}

/// Retires the groups that have become empty, as their leaders do.
pub(super) fn retire_groups(catalog: &mut Catalog) {
    let pending = catalog.pending();
    for &group in &pending.emptying {
        if pending.is_emptied(group, catalog.owners(), catalog.splits()) {
            let epoch = catalog.epoch();
            let retire = Command::RetireGroup(RetireGroup { group, epoch });
            catalog.apply(retire).response.unwrap();
        }
    }
}
