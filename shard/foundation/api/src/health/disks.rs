//! Full disks, with the remedy that matches what has filled them.

use std::collections::{BTreeMap, BTreeSet};

use caucus_accounts::AlarmKind;
use caucus_ring::{Node, NodeId};

use super::{Access, HealthProblem, Kind, View};
use crate::placement::{DiskReport, NodeStatus};

/// A longer age could keep the history that fills the disk, and is unknown to a node that has just started.
const COMPACT: &str = "`caucus compact --keep 0s`";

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

    pub(super) fn full_disk(&self, node: &Node) -> Option<HealthProblem> {
        let (free_bytes, disk) = match self.about(node.id) {
            Some(about) => about
                .low_space
                .then_some((about.free_bytes, about.disk.as_ref()))?,
            None => {
                let disk = self.queried_disk(node.id).filter(|disk| disk.is_low)?;
                (disk.free_bytes, Some(disk))
            }
        };
        let (status, effect) = self.failing_writes(node, |_| self.has_reports);
        let (number, free_mib) = (node.id, free_bytes >> 20);
        let sizes = disk.map(sizes).unwrap_or_default();
        Some(HealthProblem {
            status,
            kind: Kind::DiskFull,
            problem: format!(
                "the disk of node {number} is full ({free_mib} MiB free{sizes}){effect}"
            ),
            advice: self.disk_advice(number, disk),
        })
    }

    /// Returns the step that precedes the start of a silent node, if a full disk may have ended its process.
    pub(super) fn space_before_start(&self, node: NodeId) -> Option<String> {
        let about = self.seen(node)?.about.as_ref()?;
        let space = add_space(node, about.disk.as_ref());
        (about.low_space).then(|| format!("{space}, whose disk was full at its last report"))
    }

    fn disk_advice(&self, node: NodeId, disk: Option<&DiskReport>) -> String {
        let space = add_space(node, disk);
        if !self.stores_history(node) {
            return space;
        } else if !self.can_compact(node) {
            return format!("{space}, because the node cannot apply a compaction now");
        }
        let Some(disk) = disk else {
            return format!(
                "free or add disk space, or discard history with {COMPACT}; the node recovers by itself"
            );
        };
        let live_bytes = match self.follower.is_primary() {
            true => disk.live_bytes,
            false => 0,
        };
        // A deletion first moves the values to the history, so a large one would use up the reserve.
        let rest = if live_bytes > disk.other_bytes && live_bytes >= disk.needed_bytes {
            format!(
                "delete keys, at most 4 MiB at a time, and run {COMPACT} after each deletion, until the problem ends; \
                 or {space}"
            )
        } else if disk.other_bytes >= disk.needed_bytes {
            format!("remove other files from the disk: {space}")
        } else {
            space
        };
        // The size of the history is an estimate, so the advice includes the next remedy.
        match disk.history_bytes >= disk.needed_bytes {
            true => format!(
                "run {COMPACT}, which discards all history, even under a hold; if the problem remains after two \
                 minutes, {rest}"
            ),
            false => rest,
        }
    }

    /// Whether a client's compaction would succeed, and reach the node's replicas.
    fn can_compact(&self, node: NodeId) -> bool {
        let mut alarms = self.alarms.iter();
        let is_admitted =
            self.follower.has_all_keys() && !alarms.any(|it| it.kind() == AlarmKind::Corrupt);
        let is_available = |group| self.access(group) != Access::Unavailable;
        let is_replicating = |about| self.is_replicating(node, about);
        is_admitted
            && self.groups().all(is_available)
            && self.about(node).is_some_and(is_replicating)
    }

    /// A leader pauses its replication to a node that is out of space, as long as a quorum has room.
    fn is_replicating(&self, node: NodeId, about: &NodeStatus) -> bool {
        let groups = self.groups().filter(|it| it.replica_on(node).is_some());
        let mut leaders = groups.filter_map(|group| self.leader(group));
        let is_paused = about.is_out_of_space && leaders.any(|(_, leader)| !leader.no_space);
        !is_paused && about.replicas.iter().all(|it| it.stopped.is_empty())
    }
}

fn sizes(disk: &DiskReport) -> String {
    let [history, live, other] =
        [disk.history_bytes, disk.live_bytes, disk.other_bytes].map(|bytes| bytes >> 20);
    format!(
        "; about {history} MiB of history, {live} MiB of live data and {other} MiB of other files"
    )
}

fn add_space(node: NodeId, disk: Option<&DiskReport>) -> String {
    let amount = disk.map(|it| format!("at least {} MiB of ", it.needed_bytes.div_ceil(1 << 20)));
    let amount = amount.unwrap_or_default();
    format!("free or add {amount}disk space on node {node}")
}
