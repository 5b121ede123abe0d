//! The dependencies and settings of a [`Placement`](crate::Placement).

use std::sync::Arc;
use std::time::Duration;

use caucus_raft::Group;
use tokio_util::sync::CancellationToken;

use crate::liveness;
use crate::planner::PlannerLimits;
use crate::view::CatalogView;

/// A monotonic clock that returns the time since an arbitrary origin.
pub type PlacementClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The dependencies and settings of one placement replica.
pub struct PlacementParts {
    /// The replica of group 0, started with the machine that belongs to `view`.
    pub group: Group,
    /// The catalog view returned by [`machine()`](crate::machine()).
    pub view: Arc<CatalogView>,
    /// The initial members of the placement group, preferred leader first. The list is the same on all members.
    pub voters: Vec<Voter>,
    /// The settings for creating the cluster.
    pub bootstrap: Bootstrap,
    /// Random bytes that become the cluster id if this replica creates the cluster.
    pub random: [u8; 16],
    /// The timeouts after which a node is suspect or dead.
    pub liveness: liveness::Options,
    /// The limits on concurrent moves.
    pub limits: PlannerLimits,
    /// The preferred zone of leaders, or empty for none.
    pub leader_zone: String,
    /// The monotonic clock.
    pub clock: PlacementClock,
    /// The wall clock in Unix milliseconds, used only for the times of revisions.
    pub unix_ms: fn() -> u64,
    /// Stops all background tasks.
    pub shutdown: CancellationToken,
}

/// An initial member of the placement group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Voter {
    /// The replica's id in group 0.
    pub replica: u64,
    /// The node that hosts the replica.
    pub node: u32,
    /// The node's peer address, `host:port`, used until the catalog provides one.
    pub peer_addr: String,
}

/// The settings for creating a cluster. They are ignored once the cluster exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bootstrap {
    /// The number of vnodes in the ring.
    pub vnodes: u32,
    /// The number of data groups. 0 means two per shard node.
    pub groups: u32,
    /// The number of replicas per data group, if there are enough nodes.
    pub replication: u32,
    /// The number of shard nodes that must be up before data groups are created.
    pub initial_nodes: u32,
    /// The creation time in Unix milliseconds. Informational only.
    pub created_at_ms: u64,
    /// If set, the cluster has authentication and a user `root` without a password before it has any data group.
    pub authentication: Option<Authentication>,
}

/// The random secret that signs the tokens of a new cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct Authentication(pub [u8; 32]);

impl std::fmt::Debug for Authentication {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authentication").finish_non_exhaustive()
    }
}
