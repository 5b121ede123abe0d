//! The cluster as a ZooKeeper monitor sees it.
//!
//! The ensemble consists of the nodes that serve clients. Those with a voter of the tree's group are participants, and
//! the others are observers. Monitors expect exactly one leader, so the participant or observer with the lowest id
//! takes that role if the group's leader serves no clients.

use std::time::Duration;

use caucus_api::health::{Access, Liveness, View};
use caucus_ring::NodeId;
use tokio::time::Instant;

use crate::tree::ZnodeTree;

/// The timeout for reaching the placement leader. It outlasts an ordinary election.
const HEALTH_TIMEOUT: Duration = Duration::from_millis(1500);

/// The role of a server in the ensemble.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerState {
    Leader,
    Follower,
    Observer,
}

impl ServerState {
    /// Returns ZooKeeper's names for the server state and for the peer state.
    pub(super) fn names(self) -> (&'static str, &'static str) {
        match self {
            ServerState::Leader => ("leader", "leading - broadcast"),
            ServerState::Follower => ("follower", "following - broadcast"),
            ServerState::Observer => ("observer", "observing - broadcast"),
        }
    }
}

/// The state of the ensemble, from the viewpoint of this node.
#[derive(Debug)]
pub(super) struct Ensemble {
    pub(super) access: Access,
    pub(super) state: ServerState,
    /// The number of voters of the tree's group.
    pub(super) voters: usize,
    /// The number of other servers that are running.
    pub(super) learners: usize,
    pub(super) synced_followers: usize,
    pub(super) synced_observers: usize,
    /// The size of this node's data files.
    pub(super) disk_bytes: u64,
}

impl Ensemble {
    /// Queries the placement leader. Returns `None` if the tree is unavailable.
    pub(super) async fn query(tree: &ZnodeTree) -> Option<Ensemble> {
        let map = tree.accessor.map().filter(|map| map.has_owners())?;
        let group = map.group(map.locate(&tree.root).1)?;
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        let reported = tree.accessor.placement_report(deadline).await?;
        let access = reported.health.unwrap_or_default().access(group.id);
        if access == Access::Unavailable {
            return None;
        }
        let (view, own) = (
            View::new(&map, Some(&reported.nodes)),
            NodeId(tree.options.node),
        );
        let servers = map.nodes().iter().filter(|node| node.roles.router);
        let running = servers.map(|node| node.id);
        let running = running.filter(|id| *id == own || view.liveness(*id) != Liveness::Silent);
        let mut running: Vec<NodeId> = running.collect();
        // A new leader may not have reported yet.
        let leader = view.leader_node(group).or(tree.accessor.leader(group.id));
        let leader = leader.filter(|id| running.contains(id));
        let leader = leader.or(running.iter().min().copied());
        let votes = |id: NodeId| group.replica_on(id).is_some_and(|it| it.role.votes());
        running.retain(|id| *id != own);
        let synced = || running.iter().filter(|id| view.is_in_sync(group, **id));
        Some(Ensemble {
            access,
            state: match votes(own) {
                _ if leader == Some(own) => ServerState::Leader,
                true => ServerState::Follower,
                false => ServerState::Observer,
            },
            voters: group.replicas.iter().filter(|it| it.role.votes()).count(),
            learners: running.len(),
            synced_followers: synced().filter(|id| votes(**id)).count(),
            synced_observers: synced().filter(|id| !votes(**id)).count(),
            disk_bytes: view.about(own).map_or(0, |about| about.disk_bytes),
        })
    }
}
