//! A point-in-time view of the cluster: its map, and the reports that the nodes sent to the placement leader.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use caucus_accounts::Alarm;
use caucus_api::health::{FollowerHealth, View};
use caucus_api::placement::{DiskReport, NodeReport, NodeStatus, ReplicaReport, Reported};
use caucus_ring::{ClusterMap, Group, GroupId, NodeId, Replica};
use tokio::time::Instant;

use crate::Accessor;

/// The timeout for the placement leader's reports. It outlasts an ordinary election.
pub const REPORT_TIMEOUT: Duration = Duration::from_millis(1500);

/// The cluster map and the nodes' reports at one point in time.
pub struct ObservedCluster {
    /// The map of this node.
    pub map: Arc<ClusterMap>,
    /// The nodes' reports; `None` if no placement leader responded.
    pub(crate) reported: Option<Reported>,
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
    /// Collects the reports. Returns `None` if this node has no cluster map yet.
    pub async fn observe(accessor: &Accessor) -> Option<ObservedCluster> {
        let map = accessor.map()?;
        let groups = map.groups().iter().map(|group| group.id);
        let cached_leaders = groups.filter_map(|id| Some((id, accessor.leader(id)?)));
        let mut cached_leaders: HashMap<GroupId, NodeId> = cached_leaders.collect();
        if let Ok(leader @ 1..) = u32::try_from(accessor.placement_facts().leader) {
            cached_leaders.insert(GroupId::PLACEMENT, NodeId(leader));
        }
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let mut seen = ObservedCluster {
            cached_leaders,
            reported: accessor.placement_report(deadline).await,
            disks: BTreeMap::new(),
            alarms: accessor.alarms(),
            unfinished_restores: accessor.unfinished_restore_count(),
            follower: accessor.follower_health(),
            map,
            without_quorum: HashSet::from([GroupId::PLACEMENT]),
        };
        if seen.reported.is_some() {
            let view = seen.view();
            let groups = seen.map.groups().iter().chain([seen.map.placement()]);
            let lost = groups.filter(|group| !view.has_quorum(group));
            seen.without_quorum = lost.map(|group| group.id).collect();
        } else {
            seen.disks = accessor.query_disks().await;
        }
        Some(seen)
    }

    /// Returns the input of the health model.
    pub fn view(&self) -> View<'_> {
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
    pub fn node_report(&self, node: NodeId) -> Option<&NodeReport> {
        let nodes = &self.reported.as_ref()?.nodes;
        nodes.iter().find(|seen| seen.node == node.0)
    }

    /// Returns the status that a node has reported.
    pub fn about(&self, node: NodeId) -> Option<&NodeStatus> {
        self.node_report(node)?.about.as_ref()
    }

    /// Returns the free space on a node's disk, which is known even without a placement leader.
    pub fn free_bytes(&self, node: NodeId) -> Option<u64> {
        let queried = self.disks.get(&node).map(|disk| disk.free_bytes);
        self.about(node).map(|about| about.free_bytes).or(queried)
    }

    /// Returns the reason that a replica stopped, if it did.
    pub fn stopped(&self, group: GroupId, replica: &Replica) -> Option<&str> {
        let reason = &self.report(group, replica)?.stopped;
        (!reason.is_empty()).then_some(reason.as_str())
    }

    /// Returns a replica's status as its own node reported it.
    fn report(&self, group: GroupId, replica: &Replica) -> Option<&ReplicaReport> {
        let replicas = &self.about(replica.node)?.replicas;
        replicas
            .iter()
            .find(|report| (report.group, report.replica) == (group.0, replica.id.0))
    }

    /// Returns a group's leader, preferring the leader's own report to the router's cache.
    pub fn leader(&self, group: &Group) -> Option<NodeId> {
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
    pub fn behind(&self, group: &Group, replica: &Replica) -> Option<u64> {
        let leader = group.replica_on(self.leader(group)?)?;
        let last = self.report(group.id, leader)?.last;
        Some(last.saturating_sub(self.report(group.id, replica)?.last))
    }

    /// Whether a node has been silent for a long time. Returns `None` if there are no reports.
    pub fn is_suspect(&self, node: NodeId) -> Option<bool> {
        let reported = self.reported.as_ref()?;
        Some(reported.suspects.contains(&node.0))
    }
}
