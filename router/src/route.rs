//! The routing table: a cluster map with links to its nodes and leader hints.

use std::sync::Arc;

use caucus_api::shard::ReadMark;
use caucus_node_client::{NodeHandle, NodeLinks};
use caucus_ring::{ClusterMap, Epoch, Group, GroupId, NodeId};
use caucus_sync::ArcSwapOption;
use caucus_sync::atomic::{AtomicU32, AtomicU64, Ordering};

use crate::failure_streak::{FailureStreak, TrackedKind};
use crate::passed_probe::PassedProbe;
use crate::retry_budget::RetryBudget;
use crate::shared_probes::SharedProbes;

/// The routing state, built once per map. State that changes between maps is kept in atomics.
pub(crate) struct RoutingTable {
    map: Arc<ClusterMap>,
    /// The groups of the map, sorted by id.
    groups: Vec<GroupRoute>,
    /// Nodes with replicas, sorted by id.
    nodes: Vec<(NodeId, NodeHandle)>,
    local: Option<NodeId>,
}

/// The router's view of one group.
pub(crate) struct GroupRoute {
    id: GroupId,
    can_serve: bool,
    replicas: Vec<NodeId>,
    /// The last known leader, or 0 if there is none.
    leader: AtomicU32,
    /// The time of the group's last response in milliseconds since the router started, or 0 for never.
    answered_ms: AtomicU64,
    /// The time until which all reads go to the leader, on the same clock.
    leader_only_until_ms: AtomicU64,
    /// The time at which a replica last served a read or a probe in place of the leader, on the same clock. The order is
    /// that of `replicas`.
    served_ms: Vec<AtomicU64>,
    /// The leader's latest invitation to send an early grant, which serves one write.
    read_mark: ArcSwapOption<ReadMark>,
    /// The last successful probe.
    probe: ArcSwapOption<PassedProbe>,
    /// Indexed by [`TrackedKind`], and shared with the tables of earlier maps.
    streaks: Arc<[FailureStreak; 2]>,
    /// Shared with the tables of earlier maps.
    budget: Arc<RetryBudget>,
    open_probes: SharedProbes,
}

impl RoutingTable {
    /// Builds the table for a map, keeping the leader hints of `before`.
    pub(crate) fn new(
        map: Arc<ClusterMap>,
        links: &NodeLinks,
        before: Option<&RoutingTable>,
    ) -> RoutingTable {
        let groups: Vec<GroupRoute> = map
            .groups()
            .iter()
            .map(|group| {
                let known = before.and_then(|before| before.group(group.id));
                GroupRoute {
                    id: group.id,
                    can_serve: group.state.can_serve(),
                    // Learners may lack the requested data.
                    replicas: voters(group),
                    leader: AtomicU32::new(known.map_or(0, |known| known.leader_number())),
                    answered_ms: AtomicU64::new(known.map_or(0, GroupRoute::answered_ms)),
                    leader_only_until_ms: AtomicU64::new(0),
                    served_ms: voters(group).iter().map(|_| AtomicU64::new(0)).collect(),
                    read_mark: ArcSwapOption::empty(),
                    probe: ArcSwapOption::new(known.and_then(|known| known.probe.load_full())),
                    streaks: known.map_or_else(Arc::default, |known| known.streaks.clone()),
                    budget: known.map_or_else(Arc::default, |known| known.budget.clone()),
                    open_probes: SharedProbes::default(),
                }
            })
            .collect();
        let nodes: Vec<(NodeId, NodeHandle)> = map
            .nodes()
            .iter()
            .filter(|node| {
                node.roles.shard || groups.iter().any(|group| group.replicas.contains(&node.id))
            })
            .map(|node| (node.id, links.node(node.id, &node.peer_address)))
            .collect();
        links.retain(|addr| map.nodes().iter().any(|node| node.peer_address == addr));
        RoutingTable {
            map,
            groups,
            nodes,
            local: links.local(),
        }
    }

    pub(crate) fn map(&self) -> &Arc<ClusterMap> {
        &self.map
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.map.epoch()
    }

    pub(crate) fn groups(&self) -> &[GroupRoute] {
        &self.groups
    }

    /// Returns the groups that serve or own keys.
    pub(crate) fn groups_in_use(&self) -> impl Iterator<Item = &GroupRoute> {
        let includes_all = caucus_planted::is(caucus_planted::GROUP_ON_DEAD_NODES);
        let groups = self.groups.iter();
        groups.filter(move |group| includes_all || self.map.is_in_use(group.id))
    }

    /// Returns the data group with this id.
    pub(crate) fn group(&self, id: GroupId) -> Option<&GroupRoute> {
        let found = self.groups.binary_search_by_key(&id, |group| group.id);
        found.ok().map(|index| &self.groups[index])
    }

    /// Returns the group that owns a key, if that group is serving.
    pub(crate) fn route(&self, key: &[u8]) -> Option<&GroupRoute> {
        let (_, owner) = self.map.locate(key);
        self.group(owner).filter(|group| group.can_serve)
    }

    /// Returns the node to try next. `wanted` is a redirect target, or the replica after one that failed.
    pub(crate) fn pick(
        &self,
        group: &GroupRoute,
        wanted: Option<NodeId>,
    ) -> Option<(NodeId, &NodeHandle)> {
        let known = wanted.or_else(|| group.leader());
        if let Some(found) = known.and_then(|node| self.node(node)) {
            return Some(found);
        }
        // The leader is unknown. A local replica can redirect without a network round trip.
        let local = self.local.filter(|node| group.replicas.contains(node));
        let first = local.or_else(|| group.replicas.first().copied());
        first.and_then(|node| self.node(node))
    }

    /// Returns the nodes that hold a replica of the group: the local node, then the leader, then the rest.
    pub(crate) fn nearest(&self, group: GroupId) -> Vec<NodeId> {
        let Some(group) = self.group(group) else {
            return Vec::new();
        };
        let mut nodes = group.replicas.clone();
        let leader = group.leader();
        nodes.sort_by_key(|node| match Some(*node) {
            near if near == self.local => 0,
            near if near == leader => 1,
            _ => 2,
        });
        nodes
    }

    /// Returns the groups with a local replica, each paired with the local node's id.
    pub(crate) fn local_replicas(&self) -> impl Iterator<Item = (GroupId, NodeId)> + '_ {
        let here = self.groups.iter().filter(|group| group.can_serve);
        here.filter_map(|group| {
            let local = self.local.filter(|node| group.replicas.contains(node))?;
            Some((group.id, local))
        })
    }

    /// Returns the replica for a read that any replica may serve: the local one, or else each in turn for a second.
    /// Returns `None` if such a read has recently got no response.
    pub(crate) fn reader(&self, group: &GroupRoute, now_ms: u64) -> Option<(NodeId, &NodeHandle)> {
        if !group.can_serve || now_ms < group.leader_only_until_ms.load(Ordering::Relaxed) {
            return None;
        }
        let local = self.local.filter(|node| group.replicas.contains(node));
        let turn = ((now_ms / 1000) as usize).checked_rem(group.replicas.len())?;
        self.node(local.unwrap_or(group.replicas[turn]))
    }

    /// Whether this node has a voter of a group.
    pub(crate) fn has_local_replica(&self, group: GroupId) -> bool {
        let local = self.local.zip(self.group(group));
        local.is_some_and(|(node, group)| group.replicas.contains(&node))
    }

    pub(crate) fn is_local(&self, node: NodeId) -> bool {
        self.local == Some(node)
    }

    pub(crate) fn node(&self, id: NodeId) -> Option<(NodeId, &NodeHandle)> {
        let found = self.nodes.binary_search_by_key(&id, |(node, _)| *node);
        found.ok().map(|index| (id, &self.nodes[index].1))
    }
}

fn voters(group: &Group) -> Vec<NodeId> {
    let voters = group.replicas.iter().filter(|replica| replica.role.votes());
    voters.map(|replica| replica.node).collect()
}

impl GroupRoute {
    pub(crate) fn id(&self) -> GroupId {
        self.id
    }

    pub(crate) fn streak(&self, kind: TrackedKind) -> &FailureStreak {
        &self.streaks[kind as usize]
    }

    pub(crate) fn budget(&self) -> &RetryBudget {
        &self.budget
    }

    pub(crate) fn open_probes(&self) -> &SharedProbes {
        &self.open_probes
    }

    /// Records a successful probe of a node.
    pub(crate) fn record_probe(&self, probe: PassedProbe) {
        self.probe.store(Some(Arc::new(probe)));
    }

    /// Returns the last successful probe, if it went to this node.
    pub(crate) fn passed_probe(&self, node: NodeId) -> Option<PassedProbe> {
        let probe = self.probe.load().as_deref().copied();
        probe.filter(|probe| probe.node == node)
    }

    pub(crate) fn can_serve(&self) -> bool {
        self.can_serve
    }

    /// Returns the last known leader.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        Some(self.leader_number())
            .filter(|node| *node != 0)
            .map(NodeId)
    }

    fn leader_number(&self) -> u32 {
        self.leader.load(Ordering::Relaxed)
    }

    pub(crate) fn answered_ms(&self) -> u64 {
        self.answered_ms.load(Ordering::Relaxed)
    }

    /// Records a response from the leader. Loads before storing, because all cores share these cache lines.
    pub(crate) fn answered(&self, node: NodeId, now_ms: u64) {
        if self.leader_number() != node.0 {
            self.leader.store(node.0, Ordering::Relaxed);
        }
        if self.answered_ms() != now_ms {
            self.answered_ms.store(now_ms, Ordering::Relaxed);
        }
    }

    pub(crate) fn keep_read_mark(&self, mark: ReadMark) {
        self.read_mark.store(Some(Arc::new(mark)));
    }

    pub(crate) fn take_read_mark(&self) -> Option<ReadMark> {
        // Most writes find no mark, and a load is cheaper than a swap.
        self.read_mark.load().as_ref()?;
        self.read_mark.swap(None).map(|mark| *mark)
    }

    /// Clears the leader hint if it names the failed node, so that other requests skip that node.
    pub(crate) fn failed(&self, node: NodeId) {
        let _ = self
            .leader
            .compare_exchange(node.0, 0, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Returns the replica to try after the one on `node`.
    pub(crate) fn after(&self, node: NodeId) -> Option<NodeId> {
        let at = self.replicas.iter().position(|replica| *replica == node);
        let next = at.map_or(0, |at| (at + 1) % self.replicas.len());
        self.replicas.get(next).copied()
    }

    fn served_ms(&self, node: NodeId) -> Option<&AtomicU64> {
        let index = self.replicas.iter().position(|replica| *replica == node)?;
        self.served_ms.get(index)
    }

    /// Records that a replica has served a read. Loads before storing, because all cores share this cache line.
    pub(crate) fn record_served(&self, node: NodeId, now_ms: u64) {
        if let Some(served_ms) = self.served_ms(node)
            && served_ms.load(Ordering::Relaxed) < now_ms
        {
            served_ms.store(now_ms, Ordering::Relaxed);
        }
    }

    /// Whether a replica has served a read at or after the given time.
    pub(crate) fn has_served_since(&self, node: NodeId, time_ms: u64) -> bool {
        let served_ms = self.served_ms(node);
        served_ms.is_some_and(|served_ms| served_ms.load(Ordering::Relaxed) >= time_ms)
    }

    /// Sends all reads to the leader until the given time.
    pub(crate) fn read_from_leader_until(&self, time_ms: u64) {
        self.leader_only_until_ms.store(time_ms, Ordering::Relaxed);
    }

    /// Sets the leader hint from a redirect.
    pub(crate) fn named(&self, node: NodeId) {
        self.leader.store(node.0, Ordering::Relaxed);
    }
}
