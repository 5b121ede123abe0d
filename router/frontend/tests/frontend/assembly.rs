//! The parts of an in-process node. The growth test also includes this file.

// The tests drive the future of a connection, so they assemble the server without its listener.
#[path = "../../src/dispatch.rs"]
mod dispatch;

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use caucus_access::{CachedAuth, Peer};
use caucus_etcd_server::{Database, EtcdOptions, Mount, NodeFacts};
use caucus_frontend::Accessor;
use caucus_http::{Hooks, Server, ServerOptions};
use caucus_node::{NodeHooks, NodeSettings};
use caucus_placement::{Bootstrap, Voter};
use caucus_ring::{ClusterMap, NodeId, Roles};
use caucus_router::RouterOptions;
use caucus_zookeeper_server::Options;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use dispatch::Dispatch;

pub(crate) const ADDRESS: &str = "node:1";
const LIMIT: Duration = Duration::from_secs(10);

tokio::task_local! {
    /// The time by which one task sees the wall clock ahead of the node's other tasks.
    pub(crate) static CLOCK_SKEW_MS: u64;
}

/// A node without a database.
pub(crate) struct NoFacts;

impl NodeFacts for NoFacts {
    fn node(&self) -> NodeId {
        NodeId(1)
    }

    fn database(&self) -> Database {
        Database::default()
    }

    fn scratch(&self) -> PathBuf {
        std::env::temp_dir()
    }

    fn defragment(&self) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }
}

pub(crate) fn is_active(map: &ClusterMap) -> bool {
    map.has_owners() && map.groups().iter().all(|group| group.state.can_serve())
}

pub(crate) fn settings() -> NodeSettings {
    NodeSettings {
        cluster_name: "test".to_owned(),
        node: NonZeroU32::new(1),
        rejoin_after_data_loss: false,
        creation_refusal: None,
        roles: Roles::ALL,
        peer_addr: ADDRESS.to_owned(),
        client_addr: "node:2".to_owned(),
        zone: String::new(),
        voters: vec![Voter {
            replica: 1,
            node: 1,
            peer_addr: ADDRESS.to_owned(),
        }],
        seeds: vec![ADDRESS.to_owned()],
        bootstrap: Bootstrap {
            vnodes: 16,
            groups: 2,
            replication: 1,
            initial_nodes: 1,
            created_at_ms: 0,
            authentication: None,
        },
        raft: Default::default(),
        shard: Default::default(),
        router: RouterOptions {
            unix_ms: || 1_790_000_000_000 + CLOCK_SKEW_MS.try_with(|it| *it).unwrap_or(0),
            ..RouterOptions::default()
        },
        keeps: Default::default(),
        liveness: Default::default(),
        consistency: Default::default(),
        limits: Default::default(),
        leader_zone: String::new(),
    }
}

pub(crate) fn hooks() -> NodeHooks {
    let next = AtomicU8::new(1);
    NodeHooks {
        commit: "",
        random: Arc::new(move |bytes: &mut [u8]| {
            bytes.fill(next.fetch_add(1, Ordering::Relaxed));
            Ok(())
        }),
        rejoin: None,
        backup_failure: Arc::new(|| None),
        is_certificate_expired: Arc::new(|| false),
        reached_connection_limits: Arc::new(Vec::new),
        take_overload_sample: Default::default,
    }
}

pub(crate) fn server(accessor: &Accessor) -> Arc<Server> {
    let (node, shutdown) = (Arc::new(NoFacts), CancellationToken::new());
    let etcd = Mount::new(
        accessor.clone(),
        node,
        EtcdOptions::default(),
        shutdown.clone(),
    );
    let hooks = Hooks {
        mounts: Box::new(Dispatch { etcd }),
        metrics_text: Arc::new(|_| String::new()),
        traces: Default::default(),
        backups: None,
    };
    let options = ServerOptions {
        header_read_timeout: LIMIT,
        body_timeout: LIMIT,
        streams_max: 1,
        shutdown_grace: LIMIT,
        origins: Vec::new(),
    };
    Arc::new(Server::new(accessor.clone(), hooks, options, shutdown))
}

pub(crate) fn zookeeper_options() -> Options {
    let long = Duration::from_secs(600);
    Options {
        tree: "test".to_owned(),
        session_timeout_min: long,
        session_timeout_max: long,
        connections_max: 1,
        frame_bytes_max: 1 << 20,
        super_digest: String::new(),
        super_users: Vec::new(),
        required_auth_schemes: Vec::new(),
        kerberos: None,
        has_sequential_reads: false,
        expiry_interval: long,
        four_letter_commands: Vec::new(),
        port: 0,
        data_dir: String::new(),
        acceptor: Default::default(),
        node: 1,
    }
}

pub(crate) fn peer(address: SocketAddr) -> Peer {
    Peer {
        address,
        certificate: None,
        is_encrypted: false,
        seen: CachedAuth::default(),
        slot: Default::default(),
    }
}
