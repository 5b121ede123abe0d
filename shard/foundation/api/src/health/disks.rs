//! Full disks, with the remedy that matches what has filled them.

use std::collections::{BTreeMap, BTreeSet};

use caucus_accounts::AlarmKind;
use caucus_ring::{Group, GroupId, Node, NodeId};

use super::{Access, HealthProblem, Kind, Status, View, listed};
use crate::placement::{DiskReport, NodeStatus};

/// A longer age could keep the history that fills the disk, and is unknown to a node that has just started.
const COMPACT: &str = "`caucus compact --keep 0s`";
const HISTORY_LOSS: &str = "discards all history, even under a hold";
/// The advice adds this fraction of a refused snapshot, because the state grows until the leader's next attempt.
const SNAPSHOT_GROWTH_DIVISOR: u64 = 4;

impl<'a> View<'a> {
    /// Adds the responses of the nodes that were queried directly, because no placement leader has responded.
    #[must_use]
    pub fn with_queried_disks(mut self, disks: &'a BTreeMap<NodeId, DiskReport>) -> Self {
        self.queried_disks = Some(disks);
        self
    }

    pub(super) fn queried_disk(&self, node: NodeId) -> Option<&'a DiskReport> {
        self.queried_disks?.get(&node)
    }

    /// Returns the numbers of those nodes whose disk is known to be below its reserve.
    pub(super) fn low_nodes(&self, nodes: &BTreeSet<NodeId>) -> Vec<u32> {
        let is_low = |node: &&NodeId| {
            self.about(**node).is_some_and(|about| about.low_space)
                || self.queried_disk(**node).is_some_and(|disk| disk.is_low)
        };
        nodes.iter().filter(is_low).map(|node| node.0).collect()
    }

    /// A disk is full if it is below its reserve, or lacks the room for a snapshot that the node needs.
    pub(super) fn full_disk(&self, node: &Node) -> Option<HealthProblem> {
        let (is_low, free_bytes, disk) = match self.about(node.id) {
            Some(about) => (about.low_space, about.free_bytes, about.disk.as_ref()),
            None => {
                let disk = self.queried_disk(node.id)?;
                (disk.is_low, disk.free_bytes, Some(disk))
            }
        };
        if !is_low && disk.is_none_or(|it| it.snapshot_bytes == 0) {
            return None;
        }
        let (status, effect) = self.failing_writes(node, |_| self.has_reports && is_low);
        let (number, free_mib) = (node.id, free_bytes >> 20);
        let sizes = disk.map(sizes).unwrap_or_default();
        Some(HealthProblem {
            status,
            kind: Kind::DiskFull,
            problem: format!(
                "the disk of node {number} is full ({free_mib} MiB free{sizes}){effect}"
            ),
            advice: self.disk_advice(number, disk, status),
        })
    }

    /// Returns the step that precedes the start of a silent node, if a full disk may have ended its process.
    pub(super) fn space_before_start(&self, node: NodeId) -> Option<String> {
        let about = self.seen(node)?.about.as_ref()?;
        // A node exits only when no space is left, so the free space of its last report is gone.
        let bytes = about.disk.as_ref().map(|disk| {
            let own_bytes = disk.needed_bytes.saturating_add(disk.free_bytes);
            own_bytes.saturating_add(self.catch_up_bytes(node))
        });
        let space = add_space(node, bytes);
        (about.low_space).then(|| format!("{space}, whose disk was full at its last report"))
    }

    /// Estimates the space for the writes that a node has missed. Its store grows to the current size of the other replicas,
    /// and holds a second copy of one group during a snapshot.
    fn catch_up_bytes(&self, node: NodeId) -> u64 {
        // A report has no sizes of single replicas, so each data replica counts with an equal share of its store.
        let share = |about: &NodeStatus| {
            let replicas = about.replicas.iter();
            let count = replicas
                .filter(|it| it.group != GroupId::PLACEMENT.0)
                .count();
            about.disk_bytes / count.max(1) as u64
        };
        let size = |group: &Group| {
            let others = group.replicas.iter().filter(|it| it.node != node);
            others.filter_map(|it| self.about(it.node)).map(share).max()
        };
        let groups = self.map.groups().iter();
        let hosted = groups.filter(|it| it.replica_on(node).is_some());
        let sizes: Vec<u64> = hosted.filter_map(size).collect();
        let last_report = self.seen(node).and_then(|seen| seen.about.as_ref());
        let total_bytes = sizes.iter().copied().fold(0, u64::saturating_add);
        let growth_bytes = total_bytes.saturating_sub(last_report.map_or(0, |it| it.disk_bytes));
        growth_bytes.saturating_add(sizes.into_iter().max().unwrap_or(0))
    }

    /// Returns the step that gives a running node enough space to recover and to catch up.
    fn space_step(&self, node: NodeId, disk: Option<&DiskReport>) -> String {
        let bytes = disk.map(|disk| {
            let missed_bytes = match disk.snapshot_bytes == 0 && self.is_paused(node) {
                true => self.catch_up_bytes(node),
                false => disk.snapshot_bytes / SNAPSHOT_GROWTH_DIVISOR,
            };
            disk.needed_bytes.saturating_add(missed_bytes)
        });
        add_space(node, bytes)
    }

    fn disk_advice(&self, node: NodeId, disk: Option<&DiskReport>, status: Status) -> String {
        let space = self.space_step(node, disk);
        if let Some(bytes @ 1..) = disk.map(|it| it.snapshot_bytes) {
            let mib = bytes.div_ceil(1 << 20);
            return format!("{space}, because the node needs {mib} MiB of snapshots to catch up");
        } else if !self.stores_history(node) {
            return space;
        }
        let unreachable = format!("{space}, because the node cannot apply a compaction now");
        if !self.can_compact(node) {
            return unreachable;
        }
        match (disk, self.is_paused(node)) {
            (Some(disk), false) => self.remedies(node, disk, status, None).unwrap_or(space),
            (Some(disk), true) => self
                .rebuild_step(node)
                .and_then(|step| self.remedies(node, disk, status, Some(&step)))
                .unwrap_or(unreachable),
            (None, false) => format!(
                "free or add disk space, or run {COMPACT}, which {HISTORY_LOSS}; the node recovers by itself"
            ),
            (None, true) => unreachable,
        }
    }

    /// Returns the remedies in order of preference, or `None` if only more space helps. `rebuild` is the step that follows
    /// a compaction which cannot reach the node.
    fn remedies(
        &self,
        node: NodeId,
        disk: &DiskReport,
        status: Status,
        rebuild: Option<&str>,
    ) -> Option<String> {
        let space = self.space_step(node, Some(disk));
        let then = rebuild.unwrap_or_default();
        let files = (disk.other_bytes >= disk.needed_bytes)
            .then(|| format!("remove other files from the disk: {space}"));
        let own_bytes = match self.follower.is_primary() {
            true => disk.history_bytes.saturating_add(disk.live_bytes),
            false => 0,
        };
        let has_history = disk.history_bytes >= disk.needed_bytes;
        // A deletion first moves the values to the history, so a large one would use up the reserve.
        let steps = format!("at most 4 MiB at a time, and run {COMPACT} after each deletion");
        let rest = if own_bytes <= disk.other_bytes || own_bytes < disk.needed_bytes {
            files.clone()
        } else if rebuild.is_none() {
            Some(format!(
                "delete keys, {steps}, until the problem ends; the compaction {HISTORY_LOSS}; or {space}"
            ))
        } else {
            // The node's sizes do not follow the deletions, so the advice names their total.
            let bytes = disk.needed_bytes.saturating_sub(disk.history_bytes);
            let mib = bytes.div_ceil(1 << 20);
            (!has_history).then(|| {
                format!(
                    "delete {mib} MiB of keys, {steps}{then}; the compaction {HISTORY_LOSS}; or {space}"
                )
            })
        };
        if !has_history {
            return rest;
        }
        let compaction = format!("run {COMPACT}, which {HISTORY_LOSS}{then}");
        // While clients are unaffected, the whole cluster should not lose its history for another program's files.
        let spares_history = status == Status::Degraded && disk.other_bytes > disk.history_bytes;
        Some(match files.filter(|_| spares_history) {
            Some(files) => format!("{files}; or {compaction}"),
            // The size of the history is an estimate, so the advice includes the next remedy.
            None => format!(
                "{compaction}; if the problem remains after two minutes, {}",
                rest.unwrap_or(space)
            ),
        })
    }

    /// A paused node receives no compaction, but a rebuild deletes its replica first, and then copies the compacted state.
    fn rebuild_step(&self, node: NodeId) -> Option<String> {
        let groups = self.rebuildable_groups(node);
        let (first, others) = groups.split_first()?;
        let others = match others.is_empty() {
            true => String::new(),
            false => format!(" and likewise for {}", listed("group", others.to_vec())),
        };
        Some(format!(
            ", then run `caucus group rebuild {first} --node {node}`{others}, because replication to the node is paused"
        ))
    }

    /// Whether a client's compaction would succeed, and the node's replicas are running.
    fn can_compact(&self, node: NodeId) -> bool {
        let mut alarms = self.alarms.iter();
        let is_admitted =
            self.follower.has_all_keys() && !alarms.any(|it| it.kind() == AlarmKind::Corrupt);
        let is_available = |group| self.access(group) != Access::Unavailable;
        let is_running = |about: &NodeStatus| about.replicas.iter().all(|it| it.stopped.is_empty());
        is_admitted && self.groups().all(is_available) && self.about(node).is_some_and(is_running)
    }

    /// A leader pauses its replication to a node that is out of space, as long as a quorum has room.
    fn is_paused(&self, node: NodeId) -> bool {
        let groups = self.groups().filter(|it| it.replica_on(node).is_some());
        let mut leaders = groups.filter_map(|group| self.leader(group));
        self.about(node).is_some_and(|about| about.is_out_of_space)
            && leaders.any(|(_, leader)| !leader.no_space)
    }
}

fn sizes(disk: &DiskReport) -> String {
    let [history, live, other] =
        [disk.history_bytes, disk.live_bytes, disk.other_bytes].map(|bytes| bytes >> 20);
    format!(
        "; about {history} MiB of history, {live} MiB of live data and {other} MiB of other files"
    )
}

fn add_space(node: NodeId, bytes: Option<u64>) -> String {
    let amount = bytes.map(|it| format!("at least {} MiB of ", it.div_ceil(1 << 20)));
    let amount = amount.unwrap_or_default();
    format!("free or add {amount}disk space on node {node}")
}
