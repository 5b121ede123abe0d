//! The state of nodes and groups, derived from the reports.

use std::collections::{BTreeMap, BTreeSet};

use caucus_accounts::Alarm;
use caucus_ring::{ClusterMap, Group, GroupId, NodeId, Replica};

use super::{Access, FollowerHealth};
use crate::placement::{BlockedWork, Contact, DiskReport, NodeReport, NodeStatus, ReplicaReport};

/// Nodes report every second. A node is silent once it has missed a report by another second.
pub const SILENT_AFTER_MS: u64 = 2000;
/// A write that waits for a stall of this length exceeds the default request timeout.
const HUNG_AFTER_MS: u64 = 5000;

/// Whether a node reports to the placement leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// The node's latest report is recent.
    Reporting,
    /// The placement leader is new, and the node's first report is still due.
    Pending,
    /// The node has missed its reports.
    Silent,
}

impl Liveness {
    /// The liveness of a node.
    pub fn of(seen: &NodeReport) -> Liveness {
        if seen.silent_ms >= SILENT_AFTER_MS {
            Liveness::Silent
        } else if seen.unheard {
            Liveness::Pending
        } else {
            Liveness::Reporting
        }
    }
}

/// The cluster map together with the reports.
#[derive(Debug)]
pub struct View<'a> {
    pub(super) map: &'a ClusterMap,
    /// False if no placement leader has responded.
    pub(super) has_reports: bool,
    pub(super) queried_disks: Option<&'a BTreeMap<NodeId, DiskReport>>,
    pub(super) alarms: &'a [Alarm],
    pub(super) unfinished_restores: usize,
    pub(super) follower: FollowerHealth,
    pub(super) are_holds_overridden: bool,
    pub(super) blocked: &'a [BlockedWork],
    /// The nodes that have been silent for long enough to be removed as dead.
    pub(super) suspects: &'a [u32],
    nodes: BTreeMap<u32, &'a NodeReport>,
    /// The replicas of reporting nodes, by group and replica id.
    replicas: BTreeMap<(u32, u64), &'a ReplicaReport>,
    /// Reporting nodes that some leader's messages do not reach. Requests from that leader's node fail likewise.
    cut_off: BTreeSet<NodeId>,
}

impl<'a> View<'a> {
    /// `reports` is `None` if no placement leader has responded.
    pub fn new(map: &'a ClusterMap, reports: Option<&'a [NodeReport]>) -> View<'a> {
        let nodes = reports.unwrap_or_default();
        let reporting = nodes
            .iter()
            .filter(|seen| Liveness::of(seen) == Liveness::Reporting);
        let replicas = reporting
            .filter_map(|seen| seen.about.as_ref())
            .flat_map(|about| &about.replicas);
        let mut view = View {
            map,
            has_reports: reports.is_some(),
            queried_disks: None,
            alarms: &[],
            unfinished_restores: 0,
            follower: FollowerHealth::default(),
            are_holds_overridden: false,
            blocked: &[],
            suspects: &[],
            nodes: nodes.iter().map(|seen| (seen.node, seen)).collect(),
            replicas: replicas.map(|r| ((r.group, r.replica), r)).collect(),
            cut_off: BTreeSet::new(),
        };
        view.cut_off = view.groups().flat_map(|g| view.cut_off_in(g)).collect();
        view
    }

    /// Both sides must agree: a follower with a slow disk responds late, but still receives heartbeats.
    fn cut_off_in(&self, group: &'a Group) -> impl Iterator<Item = NodeId> {
        let silent = self
            .leader(group)
            .map_or(&[][..], |(_, leader)| &leader.silent);
        let is_cut_off = move |voter: &&Replica| {
            let runs = self
                .replica(group, voter)
                .is_some_and(|r| r.stopped.is_empty());
            let lacks_leader = self.contact(group, voter).is_some_and(|c| !c.has_leader);
            silent.contains(&voter.id.0) && runs && lacks_leader
        };
        voters(group).filter(is_cut_off).map(|voter| voter.node)
    }

    /// The placement group, and the data groups that serve or own keys.
    pub(super) fn groups(&self) -> impl Iterator<Item = &'a Group> {
        let map = self.map;
        let counts = move |group: &&Group| map.is_in_use(group.id);
        std::iter::once(map.placement()).chain(map.groups().iter().filter(counts))
    }

    /// Whether a node has a replica of a data group, so that a compaction can free space on it.
    pub(super) fn stores_history(&self, node: NodeId) -> bool {
        let mut groups = self.map.groups().iter();
        groups.any(|group| group.replica_on(node).is_some())
    }

    pub(super) fn seen(&self, node: NodeId) -> Option<&'a NodeReport> {
        self.nodes.get(&node.0).copied()
    }

    /// A leader of the first release lists no nodes; they count as reporting.
    pub fn liveness(&self, node: NodeId) -> Liveness {
        self.seen(node).map_or(Liveness::Reporting, Liveness::of)
    }

    /// A node's current report. Nodes of the first release send none.
    pub fn about(&self, node: NodeId) -> Option<&'a NodeStatus> {
        let seen = self.seen(node)?;
        let is_current = Liveness::of(seen) == Liveness::Reporting;
        seen.about.as_ref().filter(|_| is_current)
    }

    pub(super) fn replica(&self, group: &Group, replica: &Replica) -> Option<&'a ReplicaReport> {
        self.replicas.get(&(group.id.0, replica.id.0)).copied()
    }

    fn contact(&self, group: &Group, replica: &Replica) -> Option<&'a Contact> {
        self.replica(group, replica)?.contact.as_ref()
    }

    /// The replica that reports leading with a quorum, in the highest term.
    pub(super) fn leader(&self, group: &'a Group) -> Option<(&'a Replica, &'a Contact)> {
        let replicas = group.replicas.iter();
        let contacts = replicas.filter_map(|r| Some((r, self.contact(group, r)?)));
        let leaders = contacts.filter(|(_, contact)| contact.leads && contact.has_leader);
        leaders.max_by_key(|(_, contact)| contact.term)
    }

    /// The node of the replica that reports leading the group with a quorum.
    pub fn leader_node(&self, group: &'a Group) -> Option<NodeId> {
        self.leader(group).map(|(replica, _)| replica.node)
    }

    /// Whether a node is not silent, and its replica of the group, if it has one, follows a leader.
    pub fn is_in_sync(&self, group: &Group, node: NodeId) -> bool {
        match group.replica_on(node) {
            Some(replica) => self.may_follow(group, replica),
            None => self.liveness(node) != Liveness::Silent,
        }
    }

    /// The requests that a group serves, apart from its need of the placement group.
    pub fn access(&self, group: &'a Group) -> Access {
        if !self.has_quorum(group) {
            return Access::Unavailable;
        }
        let leader = self
            .leader(group)
            .filter(|_| group.id != GroupId::PLACEMENT);
        match leader {
            Some((leader, _)) if self.cut_off.contains(&leader.node) => Access::Unavailable,
            Some((_, contact)) if contact.no_space => Access::ReadOnly,
            Some(_) if self.is_hung(group) => Access::ReadOnly,
            Some(_) | None => Access::ReadWrite,
        }
    }

    /// Whether every quorum of a group needs a node whose disk hangs.
    pub(super) fn is_hung(&self, group: &Group) -> bool {
        let hangs = |voter: &&Replica| {
            self.about(voter.node)
                .is_some_and(|it| it.stall_ms >= HUNG_AFTER_MS)
        };
        let working =
            voters(group).filter(|it| !hangs(it) && self.liveness(it.node) != Liveness::Silent);
        voters(group).any(|it| hangs(&it)) && working.count() < quorum(voters(group).count())
    }

    /// Whether a group has a leader that a quorum follows.
    pub fn has_quorum(&self, group: &'a Group) -> bool {
        if self.leader(group).is_some() {
            return true;
        }
        // A new leader may not have reported yet. Its followers vouch for it, unless a leader reports the loss of its quorum.
        let leads = |replica| self.contact(group, replica).is_some_and(|c| c.leads);
        let following = voters(group).filter(|voter| self.may_follow(group, voter));
        following.count() >= quorum(voters(group).count()) && !group.replicas.iter().any(leads)
    }

    /// Returns whether a replica follows a leader, or no report contradicts that.
    pub(super) fn may_follow(&self, group: &Group, replica: &Replica) -> bool {
        match (self.liveness(replica.node), self.replica(group, replica)) {
            (Liveness::Silent, _) => false,
            (Liveness::Pending, _) => true,
            (Liveness::Reporting, None) => self.about(replica.node).is_none(),
            (Liveness::Reporting, Some(report)) => {
                let contact = report.contact.as_ref();
                report.stopped.is_empty() && contact.is_none_or(|contact| contact.has_leader)
            }
        }
    }

    /// The entries that a replica lacks compared with the longest reported log of its group.
    pub(super) fn lag(&self, group: &Group, replica: &Replica) -> Option<u64> {
        let last = |replica| Some(self.replica(group, replica)?.last);
        let longest = group.replicas.iter().filter_map(last).max()?;
        Some(longest - last(replica)?)
    }
}

pub(super) fn voters(group: &Group) -> impl Iterator<Item = &Replica> {
    group.replicas.iter().filter(|replica| replica.role.votes())
}

pub(super) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}
