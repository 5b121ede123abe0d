//! The settings and dependencies of a node.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::{Engine, Stats};
use caucus_metrics::overload::OverloadSample;
use caucus_peer::{Listener, Net};
use caucus_placement::planner::PlannerLimits;
use caucus_placement::{Bootstrap, Voter, liveness};
use caucus_raft::HostError;
use caucus_ring::Roles;
use caucus_router::{Retention, RouterOptions};
use tokio_util::sync::CancellationToken;

/// An error that stops a node or prevents it from starting.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node's placement replica cannot run.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The cluster rejected the node's registration.
    #[error("the cluster refuses this node: {0}")]
    Refused(String),
    /// No initial node has data, and [`NodeSettings::creation_refusal`] forbids a new cluster.
    #[error("refusing to create a new cluster: {0}")]
    NoCluster(String),
    /// The system failed to provide random bytes, or the placement group failed to initialize.
    #[error("cannot start: {0}")]
    System(String),
}

/// The operator's settings.
#[derive(Debug, Clone)]
pub struct NodeSettings {
    /// The cluster name. Only nodes with the same name communicate.
    pub cluster_name: String,
    /// The node ID; `None` if the cluster assigns it.
    pub node: Option<NonZeroU32>,
    /// Whether a node that has never registered requests a new ID when the cluster rejects `node`.
    pub rejoin_after_data_loss: bool,
    /// The node's roles.
    pub roles: Roles,
    /// The address for other nodes, `host:port`.
    pub peer_addr: String,
    /// The address for clients, `host:port`.
    pub client_addr: String,
    /// The node's zone. The replicas of a group are spread over zones, if nodes specify them.
    pub zone: String,
    /// The initial members of the placement group. The first one initializes the group.
    pub voters: Vec<Voter>,
    /// Peer addresses at which the placement group can be found.
    pub seeds: Vec<String>,
    /// The parameters for bootstrapping the cluster.
    pub bootstrap: Bootstrap,
    /// The reason why this node must not create a cluster, if there is one.
    pub creation_refusal: Option<String>,
    /// The Raft options of all replicas.
    pub raft: caucus_raft::Options,
    /// The options of the data groups.
    pub shard: caucus_shard::Options,
    /// The options of the router.
    pub router: RouterOptions,
    /// The history retention policy.
    pub keeps: Retention,
    /// The heartbeat timeouts after which a node receives no new replicas, and after which its replicas are replaced.
    pub liveness: liveness::Options,
    /// The schedule and the rate limit of consistency checks.
    pub consistency: crate::ConsistencyOptions,
    /// The limits on concurrent moves.
    pub limits: PlannerLimits,
    /// The preferred zone of leaders, or empty for none.
    pub leader_zone: String,
}

/// A function that fills a slice with random bytes or returns an error.
pub type RandomSource = Arc<dyn Fn(&mut [u8]) -> Result<(), String> + Send + Sync>;

/// The replacement of a corrupt store, which needs a new process.
pub trait AutoRejoin: Send + Sync {
    /// Returns the reason why the store cannot be set aside automatically, if there is one.
    fn obstacle(&self, stats: &Stats) -> Option<String>;

    /// Stops the node, sets its store aside, and starts it under a new ID. `seeds` are peer addresses of the cluster.
    fn begin(&self, seeds: &[String]);
}

/// The facts and callbacks that the hosting process provides.
#[derive(Clone)]
pub struct NodeHooks {
    /// The commit that the process was built from.
    pub commit: &'static str,
    /// Fills a slice with random bytes.
    pub random: RandomSource,
    /// Replaces a corrupt store; `None` if the process cannot do that.
    pub rejoin: Option<Arc<dyn AutoRejoin>>,
    /// Returns the cause of the last scheduled backup's failure, if it failed.
    pub backup_failure: Arc<dyn Fn() -> Option<String> + Send + Sync>,
    /// Returns whether the node's certificate for peers has expired.
    pub is_certificate_expired: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Returns the connection limits that the client ports have reached.
    pub reached_connection_limits: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
    /// Returns the signs of overload since the previous call. The counts belong to a process, which simulated nodes share.
    pub take_overload_sample: fn() -> OverloadSample,
}

/// The dependencies from which a node is built.
pub struct NodeParts {
    /// The operator's settings.
    pub settings: NodeSettings,
    /// The storage engine that all replicas share.
    pub engine: Arc<dyn Engine>,
    /// The file that stores the sync marks; `None` disables them.
    pub marks: Option<PathBuf>,
    /// The cluster ID, if it is known from an earlier registration.
    pub cluster_id: Option<Bytes>,
    /// The highest format level of the cluster that this node has recorded. It has no meaning without a `cluster_id`.
    pub format_level: u32,
    /// The storage ID, which is created with the data and lost with it.
    pub storage_id: Bytes,
    /// The network for connections to other nodes.
    pub net: Arc<dyn Net>,
    /// The listener of the peer port.
    pub listener: Box<dyn Listener>,
    /// The callbacks of the hosting process.
    pub hooks: NodeHooks,
    /// The token that shuts the node down.
    pub shutdown: CancellationToken,
}
