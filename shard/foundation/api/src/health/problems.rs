//! The problems of a cluster, each with its remedy.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{Group, GroupId, Node, NodeId};

use super::view::{Liveness, View, quorum};
use super::{Access, HealthProblem, Kind, Status, listed};
use crate::placement::{HealthSummary, NodeStatus};

/// A smaller lag is normal under load, because reports are up to a second apart.
pub(super) const BEHIND_ENTRIES: u64 = 20_000;

impl View<'_> {
    /// All problems, the most severe first.
    pub fn problems(&self) -> Vec<HealthProblem> {
        if !self.has_reports {
            let mut found = self.no_quorum([self.map.placement()]);
            found.extend(self.map.nodes().iter().filter_map(|it| self.full_disk(it)));
            return found;
        }
        let groups = self.groups();
        let without_quorum = groups.filter(|group| !self.has_quorum(group));
        let mut found = self.no_quorum(without_quorum);
        for node in self.map.nodes() {
            found.extend(self.silence(node));
            if let Some(about) = self.about(node.id) {
                found.extend(self.full_disk(node));
                found.extend(self.stall(node, about));
                found.extend(self.corrupt_store(node, about));
                found.extend(of_report(node, about));
                found.extend(self.rebuilding(node.id));
                found.extend(self.of_replicas(node, about));
            }
        }
        found.extend(self.failing_requests());
        found.extend(self.missing_replicas());
        found.extend(self.blocked_work());
        found.extend(self.alarm());
        found.extend(self.nearly_full_idempotency_tables());
        found.extend(self.impaired_checks());
        found.extend(self.follower.problem());
        found.extend(self.mismatches());
        found.extend(self.unfinished_restore());
        found.extend(self.overridden_holds());
        found.extend(self.lost_writes());
        found.extend(self.mixed_releases());
        found.sort_by_key(|problem| (Reverse(problem.status), problem.kind));
        found
    }

    /// The result without texts, for the response to every report.
    pub fn summary(&self) -> HealthSummary {
        let problems = self.problems();
        let kinds: BTreeSet<Kind> = problems.iter().map(|problem| problem.kind).collect();
        let with = |access| {
            let groups = self.groups().filter(|group| self.access(group) == access);
            groups.map(|group| group.id.0).collect()
        };
        HealthSummary {
            kinds: kinds.iter().map(|kind| kind.name().to_owned()).collect(),
            unavailable: with(Access::Unavailable),
            read_only: with(Access::ReadOnly),
            tolerated_nodes: self.tolerance().nodes as u32,
        }
    }

    /// One problem for the placement group, and one for the data groups of each set of nodes.
    fn no_quorum<'g>(&self, groups: impl IntoIterator<Item = &'g Group>) -> Vec<HealthProblem> {
        let mut by_nodes: BTreeMap<(bool, bool, BTreeSet<NodeId>), Vec<u32>> = BTreeMap::new();
        for group in groups {
            // A learner of the map may already vote in the group's log, even while its change is rolled back.
            let is_changing = self.map.pending().replicas.contains_key(&group.id);
            let nodes = group.replicas.iter().map(|it| it.node).collect();
            let key = (group.id != GroupId::PLACEMENT, is_changing, nodes);
            by_nodes.entry(key).or_default().push(group.id.0);
        }
        let problems = by_nodes.into_iter().map(|(key, groups)| {
            let (holds_data, is_changing, nodes) = key;
            let (subject, effect) = match (holds_data, groups.len()) {
                (false, _) => ("the placement group has".to_owned(), "all writes"),
                (true, 1) => (listed("group", groups) + " has", "requests for its keys"),
                (true, _) => (listed("group", groups) + " have", "requests for their keys"),
            };
            HealthProblem {
                status: Status::Unavailable,
                kind: Kind::NoQuorum,
                problem: format!("{subject} no leader with a quorum: {effect} fail"),
                advice: self.quorum_advice(&nodes, is_changing),
            }
        });
        problems.collect()
    }

    /// The advice names no recovery command, because silent nodes may have a quorum on the other side of a partition.
    fn quorum_advice(&self, nodes: &BTreeSet<NodeId>, is_changing: bool) -> String {
        let low = self.low_nodes(nodes);
        let is_up = |node: &&NodeId| match self.has_reports {
            true => self.liveness(**node) != Liveness::Silent,
            // A node that responds may have lost its replica, so a response counts only beside a full disk.
            false => !low.is_empty() && self.queried_disk(**node).is_some(),
        };
        let names = listed("node", nodes.iter().map(|node| node.0));
        // A membership change needs a majority of both the old and the new voters.
        let (needed, share) = match is_changing {
            true => (nodes.len(), "all"),
            false => (quorum(nodes.len()), "a majority"),
        };
        match nodes.iter().filter(is_up).count() >= needed {
            true if !low.is_empty() => format!(
                "free disk space on {} first; if no leader is elected then, check the logs and the network",
                listed("node", low)
            ),
            true => {
                format!("check the logs and the disks of {names}, and the network between them")
            }
            false => format!(
                "start {share} of {names} and check the network to them; only if their data is lost, follow the \
                 disaster recovery runbook"
            ),
        }
    }

    fn silence(&self, node: &Node) -> Option<HealthProblem> {
        let (number, address) = (node.id, &node.peer_address);
        let (problem, advice) = match self.liveness(node.id) {
            Liveness::Reporting => return None,
            Liveness::Pending => (
                format!("node {number} ({address}) has not reported to the new placement leader"),
                "check again in a few seconds".to_owned(),
            ),
            Liveness::Silent => {
                let seconds = self.seen(node.id)?.silent_ms / 1000;
                let advice = self.silence_advice(node.id, address);
                let problem = format!("node {number} ({address}) has been silent for {seconds} s");
                (problem, advice)
            }
        };
        Some(degraded(Kind::NodeSilent, problem, advice))
    }

    fn corrupt_store(&self, node: &Node, about: &NodeStatus) -> Option<HealthProblem> {
        let (number, cause) = (node.id, &about.corruption);
        (!cause.is_empty()).then(|| {
            let problem = format!("the store of node {number} is corrupt: {cause}");
            degraded(Kind::Corruption, problem, self.store_advice(number))
        })
    }

    fn stall(&self, node: &Node, about: &NodeStatus) -> Option<HealthProblem> {
        if about.stall_ms == 0 {
            return None;
        }
        let (number, seconds) = (node.id, about.stall_ms as f64 / 1000.0);
        let (status, effect) = self.failing_writes(node, |group| self.is_hung(group));
        Some(HealthProblem {
            status,
            kind: Kind::NodeStalled,
            problem: format!(
                "node {number} has waited {seconds:.1} s for its disk, or for a replica that hangs{effect}"
            ),
            advice: format!(
                "check the disk and the log of node {number}; the node recovers by itself once the disk responds"
            ),
        })
    }

    /// The severity and the effect of a node's problem that makes the `affected` groups read-only.
    pub(super) fn failing_writes(
        &self,
        node: &Node,
        affected: impl Fn(&Group) -> bool,
    ) -> (Status, String) {
        let groups = self
            .groups()
            .filter(|g| g.replica_on(node.id).is_some() && affected(g));
        let read_only = groups.filter(|group| self.access(group) == Access::ReadOnly);
        let read_only: Vec<u32> = read_only.map(|group| group.id.0).collect();
        match read_only.is_empty() {
            true => (Status::Degraded, String::new()),
            false => (
                Status::Unavailable,
                format!(": writes to {} fail", listed("group", read_only)),
            ),
        }
    }

    /// Whether a node may still be about to start its replica of a group. A node reports from its start, but needs the map for
    /// its data replicas, and starts them one at a time.
    fn is_starting(about: &NodeStatus, group: &Group) -> bool {
        about.catching_up && !about.has_failed_start && group.id != GroupId::PLACEMENT
    }

    /// One problem for each cause, however many replicas it affects.
    fn of_replicas(&self, node: &Node, about: &NodeStatus) -> Vec<HealthProblem> {
        let mut stopped: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
        let (mut unreachable, mut behind, mut lag_max) = (Vec::new(), Vec::new(), 0);
        for group in self.groups() {
            let Some(replica) = group.replica_on(node.id) else {
                continue;
            };
            let report = self.replica(group, replica);
            let cause = match report {
                Some(report) => Some(&*report.stopped).filter(|cause| !cause.is_empty()),
                None if Self::is_starting(about, group) => continue,
                None => (replica.role.votes() && !about.leaving).then_some("not running"),
            };
            let leader = self.leader(group);
            let lag = self.lag(group, replica).unwrap_or(0);
            if let Some(cause) = cause {
                stopped.entry(cause).or_default().push(group.id.0);
            } else if leader.is_some_and(|(_, leader)| leader.silent.contains(&replica.id.0)) {
                unreachable.push(group.id.0);
            } else if lag > BEHIND_ENTRIES {
                behind.push(group.id.0);
                lag_max = lag_max.max(lag);
            }
        }
        let number = node.id;
        let stopped = stopped.into_iter().map(|(cause, groups)| {
            let advice = self.stopped_advice(number, &groups);
            let groups = listed("group", groups);
            let problem = format!("node {number} has stopped replicas ({groups}): {cause}");
            degraded(Kind::ReplicaStopped, problem, advice)
        });
        let mut found: Vec<HealthProblem> = stopped.collect();
        if !unreachable.is_empty() {
            found.push(self.unreachable(node, unreachable));
        }
        if !behind.is_empty() {
            let groups = listed("group", behind);
            let problem = format!("node {number} is up to {lag_max} entries behind in {groups}");
            let advice =
                format!("if the lag persists, check the disk and the network of node {number}");
            found.push(degraded(Kind::ReplicaBehind, problem, advice));
        }
        found
    }

    fn unreachable(&self, node: &Node, groups: Vec<u32>) -> HealthProblem {
        let (number, groups) = (node.id, listed("group", groups));
        let is_lost = |group: &&Group| {
            let is_led = self.leader(group).is_some_and(|(l, _)| l.node == node.id);
            is_led && self.access(group) == Access::Unavailable
        };
        let led: Vec<u32> = self.groups().filter(is_lost).map(|g| g.id.0).collect();
        let (status, effect) = match led.is_empty() {
            true => (Status::Degraded, String::new()),
            false => (
                Status::Unavailable,
                format!(
                    ": requests for {}, which it leads, fail",
                    listed("group", led)
                ),
            ),
        };
        HealthProblem {
            status,
            kind: Kind::NodeUnreachable,
            problem: format!("node {number} does not respond to the leader of {groups}{effect}"),
            advice: format!(
                "check that other nodes can resolve and reach {}",
                node.peer_address
            ),
        }
    }

    fn mixed_releases(&self) -> Option<HealthProblem> {
        let mut releases: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
        for node in self.map.nodes() {
            if let Some(about) = self.about(node.id) {
                releases.entry(&about.release).or_default().push(node.id.0);
            }
        }
        if releases.len() < 2 {
            return None;
        }
        let each = releases.into_iter();
        let each = each.map(|(release, nodes)| format!("{release} on {}", listed("node", nodes)));
        let each: Vec<String> = each.collect();
        let problem = format!("nodes run different releases: {}", each.join("; "));
        let advice = "finish the rolling restart with the newest release".to_owned();
        Some(degraded(Kind::MixedReleases, problem, advice))
    }
}

/// The problems that a node reports of itself.
fn of_report(node: &Node, about: &NodeStatus) -> Vec<HealthProblem> {
    let number = node.id;
    let mut found = Vec::new();
    if about.leaving {
        let problem = format!("node {number} is shutting down");
        let advice = "start it again before you stop another node".to_owned();
        found.push(degraded(Kind::NodeStopping, problem, advice));
    } else if about.catching_up {
        let problem = format!("node {number} has started, and its replicas have not caught up");
        let advice = "wait until it is ready before you stop another node".to_owned();
        found.push(degraded(Kind::NodeCatchingUp, problem, advice));
    }
    if !about.relayed_nodes.is_empty() {
        let others = listed("node", about.relayed_nodes.iter().copied());
        let problem = format!("node {number} reaches {others} only through another node");
        let advice =
            format!("check the network and the firewall between node {number} and {others}");
        found.push(degraded(Kind::LinkCut, problem, advice));
    }
    if about.is_certificate_expired {
        let problem = format!("the peer certificate of node {number} has expired");
        let advice = "replace the certificate before any node restarts, because new links fail; the node reloads the file";
        found.push(degraded(
            Kind::CertificateExpired,
            problem,
            advice.to_owned(),
        ));
    }
    if !about.audit_failure.is_empty() {
        let cause = &about.audit_failure;
        let problem =
            format!("node {number} cannot write its audit log and refuses changes: {cause}");
        let advice =
            "make `audit.file` writable, or free space on its disk; the node recovers by itself";
        found.push(degraded(Kind::AuditFailing, problem, advice.to_owned()));
    }
    for limit in &about.reached_connection_limits {
        let problem = format!("node {number} has reached its connection limit, {limit}");
        let advice = "close unused clients, or raise that setting and the open file limit (`LimitNOFILE=`) and restart the \
                      node; `listen.connections_per_address_max` and `caucus role set --connections` limit single clients";
        found.push(degraded(Kind::ConnectionLimit, problem, advice.to_owned()));
    }
    if !about.backup_failure.is_empty() {
        let problem = format!("backups fail on node {number}: {}", about.backup_failure);
        let advice = "check the destination `backup.to`, its credentials and `backup.key_file`";
        found.push(degraded(Kind::BackupFailing, problem, advice.to_owned()));
    }
    found
}

fn degraded(kind: Kind, problem: String, advice: String) -> HealthProblem {
    HealthProblem {
        status: Status::Degraded,
        kind,
        problem,
        advice,
    }
}
