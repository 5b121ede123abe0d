//! A point-in-time view of the cluster.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use caucus_access::Frontend;
use caucus_accounts::Alarm;
use caucus_api::health::{FollowerHealth, Liveness, View};
use caucus_api::placement::{DiskReport, NodeReport, NodeStatus, ReplicaReport, Reported};
use caucus_ring::{ClusterMap, Group, GroupId, Node, NodeId, Replica};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::ring::{Shares, shares};
use crate::problem::{Code, Problem};

/// The timeout for the placement leader's reports. It outlasts an ordinary election.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_millis(1500);

/// The cluster map and the nodes' reports at one point in time.
pub(super) struct ObservedCluster {
    pub(super) map: Arc<ClusterMap>,
    /// The nodes' reports; `None` if no placement leader responded.
    pub(super) reported: Option<Reported>,
    /// Without a placement leader, the disks of the nodes that have responded directly.
    disks: BTreeMap<NodeId, DiskReport>,
    alarms: Vec<Alarm>,
    unfinished_restores: usize,
    follower: FollowerHealth,
    /// The leader of each group as cached by this router, which may be stale.
    cached_leaders: HashMap<GroupId, NodeId>,
    /// The groups without a quorum. They have no leader, whatever was last reported or cached.
    without_quorum: HashSet<GroupId>,
}

impl ObservedCluster {
    pub(super) async fn observe(frontend: &Frontend) -> Result<ObservedCluster, Problem> {
        let map = frontend.map().ok_or_else(no_map)?;
        let groups = map.groups().iter().map(|group| group.id);
        let cached_leaders = groups.filter_map(|id| Some((id, frontend.leader(id)?)));
        let mut cached_leaders: HashMap<GroupId, NodeId> = cached_leaders.collect();
        if let Ok(leader @ 1..) = u32::try_from(frontend.placement_facts().leader) {
            cached_leaders.insert(GroupId::PLACEMENT, NodeId(leader));
        }
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let mut seen = ObservedCluster {
            cached_leaders,
            reported: frontend.placement_report(deadline).await,
            disks: BTreeMap::new(),
            alarms: frontend.alarms(),
            unfinished_restores: frontend.unfinished_restore_count(),
            follower: frontend.follower_health(),
            map,
            without_quorum: HashSet::from([GroupId::PLACEMENT]),
        };
        if seen.reported.is_some() {
            let view = seen.view();
            let groups = seen.map.groups().iter().chain([seen.map.placement()]);
            let lost = groups.filter(|group| !view.has_quorum(group));
            seen.without_quorum = lost.map(|group| group.id).collect();
        } else {
            seen.disks = frontend.query_disks().await;
        }
        Ok(seen)
    }

    /// Returns the input of the health model.
    pub(super) fn view(&self) -> View<'_> {
        let reports = self.reported.as_ref().map(|reported| &*reported.nodes);
        let view = View::new(&self.map, reports).with_alarms(&self.alarms);
        let view = view.with_unfinished_restores(self.unfinished_restores);
        let view = view.with_follower(self.follower.clone());
        match &self.reported {
            Some(reported) => view.with_findings(reported),
            None => view.with_queried_disks(&self.disks),
        }
    }

    /// Returns the placement leader's record of a node, or `None` if the release does not report it.
    pub(super) fn node_report(&self, node: NodeId) -> Option<&NodeReport> {
        let nodes = &self.reported.as_ref()?.nodes;
        nodes.iter().find(|seen| seen.node == node.0)
    }

    fn about(&self, node: NodeId) -> Option<&NodeStatus> {
        self.node_report(node)?.about.as_ref()
    }

    /// Returns a replica's status as its own node reported it.
    pub(super) fn report(&self, group: GroupId, replica: &Replica) -> Option<&ReplicaReport> {
        let replicas = &self.about(replica.node)?.replicas;
        replicas
            .iter()
            .find(|report| (report.group, report.replica) == (group.0, replica.id.0))
    }

    /// Returns a group's leader, preferring the leader's own report to the router's cache.
    pub(super) fn leader(&self, group: &Group) -> Option<NodeId> {
        if self.without_quorum.contains(&group.id) {
            return None;
        }
        let reports = self
            .reported
            .as_ref()
            .map_or(&[][..], |report| &report.leads);
        let leads = reports.iter().find(|leads| leads.group == group.id.0);
        let replica = leads.and_then(|leads| {
            let mut replicas = group.replicas.iter();
            replicas.find(|replica| replica.id.0 == leads.replica)
        });
        match replica {
            Some(replica) => Some(replica.node),
            None => self.cached_leaders.get(&group.id).copied(),
        }
    }

    /// Returns the number of log entries by which a replica lags the leader. Reports are up to a second apart, so a
    /// busy group rarely shows zero.
    pub(super) fn behind(&self, group: &Group, replica: &Replica) -> Option<u64> {
        let leader = group.replica_on(self.leader(group)?)?;
        let last = self.report(group.id, leader)?.last;
        Some(last.saturating_sub(self.report(group.id, replica)?.last))
    }

    pub(super) fn nodes(&self) -> Vec<Value> {
        let nodes = self.map.nodes().iter();
        nodes.map(|node| self.describe(node)).collect()
    }

    /// Describes one node with its replicas.
    pub(super) fn node(&self, number: u32) -> Option<Value> {
        let node = self.map.node(NodeId(number))?;
        let mut described = self.describe(node);
        let groups = self.map.groups().iter().filter_map(|group| {
            let replica = group.replica_on(node.id)?;
            let report = self.report(group.id, replica);
            Some(json!({
                "group": group.id.0,
                "replica": replica.id.0,
                "leads": self.leader(group) == Some(node.id),
                "behind": self.behind(group, replica),
                "stopped": stopped(report),
            }))
        });
        described["groups"] = groups.collect();
        Some(described)
    }

    fn describe(&self, node: &Node) -> Value {
        let (node_report, about) = (self.node_report(node.id), self.about(node.id));
        let groups = self.map.groups();
        let leads = groups
            .iter()
            .filter(|group| self.leader(group) == Some(node.id));
        let replicas = groups
            .iter()
            .filter(|group| group.replica_on(node.id).is_some());
        let is_suspect = self.is_suspect(node.id);
        let queried_free = self.disks.get(&node.id).map(|disk| disk.free_bytes);
        json!({
            "node": node.id.0,
            "state": match is_suspect {
                None => "unknown",
                Some(true) => "suspect",
                Some(false) if node_report.map(Liveness::of) == Some(Liveness::Silent) => "silent",
                Some(false) if self.map.pending().draining.contains(&node.id) => "draining",
                Some(false) if about.is_some_and(|about| about.leaving) => "leaving",
                Some(false) => "up",
            },
            "suspect": is_suspect,
            "silent_ms": node_report.map(|node_report| node_report.silent_ms),
            "release": about.map(|about| &about.release),
            "build_commit": about.map(|about| &about.commit).filter(|commit| !commit.is_empty()),
            // The first release does not report its level.
            "level": about.map(|about| about.level.max(1)),
            "peer_address": node.peer_address,
            "client_address": node.client_address,
            "zone": node.zone,
            "roles": node.roles,
            "replicas": replicas.count(),
            "leads": leads.count(),
            "in_placement": self.map.placement().replica_on(node.id).is_some(),
            "disk_bytes": about.map(|about| about.disk_bytes),
            "free_bytes": about.map(|about| about.free_bytes).or(queried_free),
            "set_aside_bytes": about.map(|about| about.set_aside_bytes),
        })
    }

    /// Whether a node has been silent for a long time. Returns `None` if there are no reports.
    pub(super) fn is_suspect(&self, node: NodeId) -> Option<bool> {
        let reported = self.reported.as_ref()?;
        Some(reported.suspects.contains(&node.0))
    }

    pub(super) fn groups(&self) -> Vec<Value> {
        let shares = shares(&self.map);
        let groups = self.map.groups().iter();
        groups
            .map(|group| self.describe_group(group, &shares))
            .collect()
    }

    pub(super) fn group(&self, number: u32) -> Option<Value> {
        let group = self.map.group(GroupId(number))?;
        Some(self.describe_group(group, &shares(&self.map)))
    }

    fn describe_group(&self, group: &Group, shares: &Shares) -> Value {
        let (vnodes, arc) = shares.get(&group.id).copied().unwrap_or((0, 0.0));
        let pending = self.map.pending();
        let change = pending.replicas.get(&group.id).map(|change| {
            json!({ "change": change.number, "joins": change.joins, "leaves": change.leaves })
        });
        json!({
            "group": group.id.0,
            "change": change,
            "state": group.state,
            "leader": self.leader(group).map(|node| node.0),
            "vnodes": vnodes,
            "arc_share": arc,
            "replicas": self.replicas(group),
        })
    }

    /// Describes a group's replicas, with their lag.
    pub(super) fn replicas(&self, group: &Group) -> Vec<Value> {
        let mut described = replicas(&self.map, group);
        for (value, replica) in described.iter_mut().zip(&group.replicas) {
            value["behind"] = json!(self.behind(group, replica));
            value["stopped"] = json!(stopped(self.report(group.id, replica)));
        }
        described
    }
}

/// Returns the reason that a replica stopped, if it did.
pub(super) fn stopped(report: Option<&ReplicaReport>) -> Option<&str> {
    report
        .map(|report| &*report.stopped)
        .filter(|why| !why.is_empty())
}

/// Describes a group's replicas from the cluster map alone.
pub(super) fn replicas(map: &ClusterMap, group: &Group) -> Vec<Value> {
    let replicas = group.replicas.iter();
    replicas
        .map(|replica| {
            let node = map.node(replica.node);
            json!({
                "replica": replica.id.0,
                "node": replica.node.0,
                "role": replica.role,
                "peer_address": node.map(|node| &node.peer_address),
                "client_address": node.map(|node| &node.client_address),
            })
        })
        .collect()
}

pub(crate) fn no_map() -> Problem {
    Problem::new(Code::Unavailable, "the cluster map is not loaded yet")
}
