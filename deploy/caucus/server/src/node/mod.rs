//! A node's process: its data directory, its two ports, its metrics, and the node itself ([`caucus_node`]) with the
//! configured roles.
//!
//! The startup order is: data directory, ports, engine, registration, roles. Shutdown runs in reverse order.

mod activity;
mod audit;
mod backups;
mod disk_probe;
mod dns;
mod drain;
mod exposure;
mod facts;
mod failures;
mod follow;
mod holds;
mod peer_tls;
mod probe_runtime;
mod probe_server;
mod service_checks;
mod space_advice;
mod storage;
pub(crate) mod supervisor;
mod telemetry;
mod traces;
mod traffic;
mod zookeeper;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use caucus_activity::Activity;
use caucus_engine::Engine;
use caucus_follow::{Follower, FollowerSlot};
use caucus_frontend::Accessor;
use caucus_frontend::etcd::EtcdOptions;
use caucus_frontend::http::{HttpOptions, ServingNode};
use caucus_frontend::recipes::{responses, topics};
use caucus_metrics::BackgroundTask;
use caucus_node::{AutoRejoin, NodeHooks, NodeParts, NodeSettings, RunningNode, Serving};
use caucus_peer::TcpNet;
use caucus_placement::{Authentication, Bootstrap, Voter};
use caucus_process::clock::unix_ms;
use caucus_ring::{NodeId, Roles};
use caucus_router::{Retention, RouterOptions};
use caucus_tls::Acceptor;
use tokio::net::TcpListener;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;

pub(crate) use self::drain::Stop;
pub(crate) use self::space_advice::SpaceAdvice;

use self::activity::ActivityRecorder;
use self::backups::BackupSchedule;
use self::facts::Facts;
use self::probe_server::ProbeServer;
use crate::config::{NodeRole, PeerTls, ValidatedConfig};
use crate::creation;
use crate::identity::{self, DataDir};
use crate::listen::{self, listen};
use crate::rejoin::Rejoiner;

/// The interval between checks for a failure.
const FAILURE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The retry delay after the format level could not be written to the data directory.
const LEVEL_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// The shutdown timeout, after which the process exits without waiting for the node.
const STOP_MAX: Duration = Duration::from_secs(60);

/// An error that stops a node or prevents it from starting.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeError {
    #[error(transparent)]
    DataDir(#[from] identity::Error),
    #[error(transparent)]
    Listen(#[from] listen::Error),
    #[error("tls: {0}")]
    Tls(#[from] caucus_tls::Error),
    #[error("security: {0}")]
    Open(String),
    #[error("audit.file: {}: {error}", file.display())]
    Audit {
        file: std::path::PathBuf,
        error: std::io::Error,
    },
    #[error("cannot open the storage: {0}")]
    Storage(#[from] caucus_engine::Error),
    #[error(transparent)]
    RunningNode(#[from] caucus_node::Error),
    /// The storage or a port has failed. A restart may help.
    #[error("the node has failed and must be restarted: {0}")]
    Failed(String),
    #[error("the node did not stop within the shutdown timeout of {} s", STOP_MAX.as_secs())]
    ShutdownTimeout,
    /// A system error, such as a failure to install the metrics recorder or an unknown fail point.
    #[error("cannot start: {0}")]
    System(String),
}

impl From<JoinError> for NodeError {
    fn from(error: JoinError) -> NodeError {
        NodeError::System(error.to_string())
    }
}

impl NodeError {
    /// Whether the operator has to change something before another start can succeed.
    pub(crate) fn is_setup(&self) -> bool {
        match self {
            NodeError::DataDir(error) => error.is_setup(),
            NodeError::Listen(error) => error.is_setup,
            NodeError::Tls(_)
            | NodeError::Open(_)
            | NodeError::Audit { .. }
            | NodeError::RunningNode(
                caucus_node::Error::Refused(_) | caucus_node::Error::NoCluster(_),
            ) => true,
            NodeError::Storage(error) => matches!(error, caucus_engine::Error::Format { .. }),
            NodeError::RunningNode(_)
            | NodeError::Failed(_)
            | NodeError::ShutdownTimeout
            | NodeError::System(_) => false,
        }
    }
}

/// Returns the sum of the timeouts of a node's shutdown.
pub(crate) fn shutdown_max(config: &ValidatedConfig) -> Duration {
    drain::TRANSFER_TIMEOUT + Duration::from_millis(config.http.shutdown_timeout_ms) + STOP_MAX
}

/// Runs the node until a stop is requested.
pub(crate) async fn run(
    config: ValidatedConfig,
    stop: Stop,
    rejoiner: Arc<Rejoiner>,
    commit: &'static str,
) -> Result<(), NodeError> {
    let shutdown = stop.now.clone();
    // A node that is not serving yet has no leaderships to transfer.
    let unserved = stop.clone().stop_when_left();
    let mut data_dir = DataDir::open(&config)?;
    let client_port = listen("listen.client", config.listen.client).await?;
    let peer_port = listen("listen.peer", config.listen.peer).await?;
    let audit = open_audit(&config)?;
    let schedule = BackupSchedule::new(&config.backup);
    let peer_acceptor = peer_tls::acceptor(&config)?;
    let acceptor = exposure::client_acceptor(&config)?;
    let probes = ProbeServer::new(&config, acceptor, peer_acceptor.clone(), commit)?;
    let dns_port = dns::open(&config, &probes.connections).await?;
    let zookeeper = zookeeper::Port::open(&config, &probes.acceptor, &probes.connections).await?;
    probes.open_port(&config, &shutdown).await?;
    let has_started = shutdown.child_token();
    let client_port = tokio::spawn(probes.clone().hold(client_port, has_started.clone()));
    let engine = storage::open(&config, &data_dir)?;
    exposure::check_authentication(&config, &mut data_dir, engine.as_ref())?;
    let rejoin = rejoiner.hook(&engine);
    let node = RunningNode::start(NodeParts {
        settings: settings(&config, &data_dir)?,
        engine: engine.clone(),
        marks: storage::marks(&config),
        cluster_id: data_dir.cluster_id().map(Into::into),
        format_level: data_dir.level(),
        storage_id: data_dir.storage_id().into(),
        net: peer_tls::net(&config, peer_net(&config))?,
        hooks: hooks(&schedule, rejoin, &peer_acceptor, &probes, commit),
        listener: peer_tls::listener(&config.tls, peer_acceptor, peer_port),
        shutdown: shutdown.clone(),
    })
    .await?;
    probes.observe(node.observer());
    let failure = failures::watch(&config, &data_dir, &node, engine.clone(), stop.clone())?;
    let (joined, mut serving) = (shutdown.run_until_cancelled(node.join()).await, None);
    if let Some((number, cluster_id)) = joined.transpose()? {
        let identity = (number, &cluster_id[..], data_dir.cluster_id().is_none());
        record_membership(&config, &mut data_dir, number, &cluster_id)?;
        let roles = node.start_serving(number).await?;
        let recorder = ActivityRecorder::start(&config, identity, (&node, &roles));
        let here = here(&config, number, &engine, (&probes, &schedule));
        probes.started(number, node.host().clone(), engine, roles.router.clone());
        has_started.cancel();
        let ports = (client_port.await?, probes, audit, zookeeper);
        let (follower, activity) = (follow::follower(&config, &roles), &recorder.activity);
        unserved.abort();
        let closing = shutdown.child_token();
        tokio::join!(
            serve_clients(&config, &roles, ports, here, activity, &follower, &closing),
            follow::run(&follower, &roles, activity, &closing),
            dns::serve(&config, dns_port, &roles, &closing),
            service_checks::run(&config, &roles, node.probe_channel(number), &closing),
            back_up(schedule, &roles, activity, &closing),
            recorder.run(&stop.leave, &closing),
            stop.drain_when_requested(&node, &roles.router, &closing),
            supervisor::notify_when_ready(&roles.router, &closing),
            keep_level(&mut data_dir, &roles, &closing),
        );
        serving = Some(roles);
    }
    shutdown.cancel();
    stop_node(node, serving, failure, &mut data_dir).await
}

/// Persists the result of the node's registration.
fn record_membership(
    config: &ValidatedConfig,
    data_dir: &mut DataDir,
    node: NodeId,
    cluster_id: &[u8],
) -> Result<(), NodeError> {
    let id = NonZeroU32::new(node.0).expect("a registered node has a nonzero ID");
    data_dir.remember(id, cluster_id)?;
    creation::record(config);
    caucus_planted::node_started(node.0).map_err(NodeError::System)
}

/// Stops the node, and records the level of the catalog that the stop has flushed. The node may not have received its map.
async fn stop_node(
    node: RunningNode,
    serving: Option<Serving>,
    failure: JoinHandle<Option<NodeError>>,
    data_dir: &mut DataDir,
) -> Result<(), NodeError> {
    let refusal = node.take_refusal().map_err(NodeError::from);
    let map = node.placement_map();
    let stopped = refusal.and(wait_for_stop(node.stop(serving), failure).await);
    let level = map.and_then(|map| map.borrow().as_ref().map(|map| map.pending().level));
    let recorded = data_dir.raise(level.unwrap_or_default());
    stopped.and(recorded.map_err(NodeError::from))
}

/// Outgoing peer connections use the listen address as their source.
fn peer_net(config: &ValidatedConfig) -> TcpNet {
    let bind = Some(config.listen.peer.ip()).filter(|ip| !ip.is_unspecified());
    TcpNet::new(bind)
}

/// A failure that caused the stop takes precedence over a stop that hangs.
async fn wait_for_stop(
    stop: impl Future<Output = ()>,
    failure: JoinHandle<Option<NodeError>>,
) -> Result<(), NodeError> {
    let stopped = tokio::time::timeout(STOP_MAX, stop).await;
    match failure.await {
        Ok(Some(error)) => Err(error),
        Ok(None) | Err(_) => stopped.map_err(|_| NodeError::ShutdownTimeout),
    }
}

/// Runs the scheduled backups and records the changes of holds, whenever this node is responsible for them.
async fn back_up(
    schedule: Option<BackupSchedule>,
    roles: &Serving,
    activity: &Arc<Activity>,
    shutdown: &CancellationToken,
) {
    let router = &roles.router;
    let backups = async {
        let Some(schedule) = schedule else {
            return holds::release_backup_hold(router, activity.settings().node).await;
        };
        let accessor = Accessor::new(router.clone(), roles.auth_cache.clone(), None);
        schedule.run(accessor.as_system(), roles, activity).await;
    };
    let work = async { tokio::join!(backups, holds::publish_reports(router, activity)) };
    shutdown.run_until_cancelled(work).await;
}

fn open_audit(config: &ValidatedConfig) -> Result<Option<audit::AuditFile>, NodeError> {
    audit::AuditFile::open(&config.audit.file).map_err(|error| NodeError::Audit {
        file: config.audit.file.clone(),
        error,
    })
}

/// The client listener with its probes and acceptor, the audit log and the ZooKeeper port.
type Ports = (
    TcpListener,
    ProbeServer,
    Option<audit::AuditFile>,
    Option<zookeeper::Port>,
);

/// Returns the node's context for the client port.
fn here(
    config: &ValidatedConfig,
    number: NodeId,
    engine: &Arc<dyn Engine>,
    (probes, schedule): (&ProbeServer, &Option<BackupSchedule>),
) -> ServingNode {
    let data_dir = config.node.data_dir.clone();
    ServingNode {
        node: Arc::new(Facts::new(number, engine.clone(), data_dir)),
        metrics_text: probes.metrics_text.clone(),
        traces: traces::traces(config, number),
        backups: schedule.as_ref().map(BackupSchedule::listing_handler),
    }
}

/// Persists the cluster's format level in the data directory whenever it rises, until shutdown.
async fn keep_level(data_dir: &mut DataDir, roles: &Serving, shutdown: &CancellationToken) {
    let follow = async {
        loop {
            let level = roles.level_above(data_dir.level()).await;
            if let Err(error) = data_dir.raise(level) {
                BackgroundTask::NodeState.failed(format_args!("format level: {error}"));
                tokio::time::sleep(LEVEL_AGAIN_AFTER).await;
            }
        }
    };
    shutdown.run_until_cancelled(follow).await;
}

/// Serves the client port until shutdown: the API if the node is a router, and otherwise only probes and metrics.
async fn serve_clients(
    config: &ValidatedConfig,
    roles: &Serving,
    (client_port, probes, audit, zookeeper): Ports,
    here: ServingNode,
    activity: &Arc<Activity>,
    follower: &Follower,
    shutdown: &CancellationToken,
) {
    let router = roles.router.clone();
    if !config.has(NodeRole::Router) {
        let serving = probes.serve_without_router(client_port, shutdown.clone());
        return serving.await;
    }
    let log = audit.map(|file| file.start(router.clone()));
    let sampler = tokio::spawn(router.clone().sample_revisions());
    let policy = config.access_policy();
    let accessor = Accessor::with_policy(router, roles.auth_cache.clone(), log.clone(), policy);
    probes.observe_usage(&accessor, activity);
    accessor.set_activity(activity.clone());
    _ = accessor.extension::<FollowerSlot>().0.set(follower.clone());
    let sweeper = tokio::spawn(topics::sweep_periodically(accessor.clone()));
    let expiry = tokio::spawn(responses::sweep_periodically(accessor.clone()));
    let auth_report = exposure::report_disabled_authentication(roles.clone());
    let auth_report = config
        .requires_credentials()
        .then(|| tokio::spawn(auth_report));
    let number = here.node.node();
    let trees = zookeeper.map(|port| port.start(accessor.clone(), number, shutdown.clone()));
    let options = HttpOptions {
        connections_max: config.http.connections_max,
        connections: probes.connections,
        header_read_timeout: Duration::from_millis(config.http.header_timeout_ms),
        body_timeout: Duration::from_millis(config.http.body_timeout_ms),
        shutdown_grace: Duration::from_millis(config.http.shutdown_timeout_ms),
        origins: config.http.origins.clone(),
        acceptor: probes.acceptor,
        etcd: EtcdOptions {
            txn_operations_max: config.etcd.txn_operations_max,
            watch_progress_interval: Duration::from_millis(config.etcd.watch_progress_interval_ms),
            peers_use_tls: matches!(config.tls.peers, PeerTls::Use | PeerTls::Only),
        },
        ..HttpOptions::default()
    };
    let api = caucus_frontend::http::start(client_port, accessor, options, here, shutdown.clone());
    api.await.expect("the client listener does not panic");
    auth_report.iter().for_each(JoinHandle::abort);
    sampler.abort();
    sweeper.abort();
    expiry.abort();
    if let Some(task) = trees
        && let Err(error) = task.await
    {
        tracing::warn!(%error, "a background task did not exit cleanly");
    }
    if let Some(log) = log {
        audit::flush(&log).await;
    }
}

fn settings(config: &ValidatedConfig, data_dir: &DataDir) -> Result<NodeSettings, NodeError> {
    let members = config.cluster.initial_placement.iter();
    let voter = |member: &crate::config::PlacementMember| Voter {
        replica: u64::from(member.id),
        node: member.id,
        peer_addr: member.peer.clone(),
    };
    let mut token_secret = [0; 32];
    identity::fill_random(&mut token_secret)
        .map_err(|error| NodeError::System(error.to_string()))?;
    Ok(NodeSettings {
        creation_refusal: creation::refusal(config, (unix_ms() / 1000) as i64),
        cluster_name: config.cluster.name.clone(),
        node: data_dir.node(),
        rejoin_after_data_loss: config.cluster.rejoin_after_data_loss,
        roles: Roles {
            shard: config.has(NodeRole::Shard),
            router: config.has(NodeRole::Router),
            placement: config.has(NodeRole::Placement),
        },
        peer_addr: config.advertise_peer(),
        client_addr: config.advertise_client(),
        zone: config.node.zone.clone(),
        voters: members.map(voter).collect(),
        seeds: [&config.placement_addresses(), data_dir.seeds()].concat(),
        bootstrap: Bootstrap {
            vnodes: config.cluster.vnodes,
            groups: config.groups(),
            replication: config.cluster.replication,
            initial_nodes: config.cluster.initial_nodes,
            created_at_ms: unix_ms(),
            authentication: config
                .creates_root()
                .then_some(Authentication(token_secret)),
        },
        raft: storage::raft_options(config),
        shard: caucus_shard::Options {
            idempotency_window: Duration::from_secs(config.idempotency.window_seconds),
            idempotency_keys_max: config.idempotency.keys_max.try_into().ok(),
            move_bytes_per_second: config.balance.bytes_per_second,
            read_cache_bytes: config.memory_plan().read_cache_bytes,
            scan_cores: (config.node.threads_wanted() / 2) as u32,
            ..caucus_shard::Options::default()
        },
        router: RouterOptions {
            timeout: Duration::from_millis(config.http.request_timeout_ms),
            unix_ms,
            ..RouterOptions::default()
        },
        keeps: Retention {
            revisions: config.history.keep_revisions,
            age: Duration::from_secs(config.history.keep_seconds),
        },
        consistency: caucus_node::ConsistencyOptions {
            interval: Duration::from_secs(config.storage.check_interval_seconds),
            bytes_per_second: config.storage.check_bytes_per_second,
        },
        liveness: config.balance.liveness(),
        limits: config.balance.limits(config.raft.snapshot_bytes_per_second),
        leader_zone: config.balance.leader_zone.clone(),
    })
}

fn hooks(
    schedule: &Option<BackupSchedule>,
    rejoin: Arc<dyn AutoRejoin>,
    peer_acceptor: &Option<Arc<Acceptor>>,
    probes: &ProbeServer,
    commit: &'static str,
) -> NodeHooks {
    let failure = schedule.as_ref().map(BackupSchedule::failure);
    let (acceptor, connections) = (peer_acceptor.clone(), probes.connections.clone());
    let is_expired = |it: &Acceptor| it.expires_at() < (unix_ms() / 1000) as i64;
    NodeHooks {
        commit,
        random: Arc::new(|bytes| identity::fill_random(bytes).map_err(|error| error.to_string())),
        rejoin: Some(rejoin),
        backup_failure: Arc::new(move || failure.as_ref()?.borrow().clone()),
        is_certificate_expired: Arc::new(move || acceptor.as_deref().is_some_and(is_expired)),
        reached_connection_limits: Arc::new(move || connections.reached_limits()),
        take_overload_sample: caucus_metrics::overload::take_sample,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_shutdown_timeout_is_not_reported_as_a_startup_failure() {
        let no_failure = tokio::spawn(async { None });
        let stopped = wait_for_stop(std::future::pending(), no_failure).await;
        let error = stopped.expect_err("the node never stops");
        let expected = "the node did not stop within the shutdown timeout of 60 s";
        assert_eq!(error.to_string(), expected);
        assert!(!error.is_setup());
    }
}
