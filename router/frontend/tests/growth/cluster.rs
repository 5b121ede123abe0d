//! A cluster of complete nodes on one thread. Simulated time passes only in [`MeteredCluster::tick`].

use std::num::NonZeroU32;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_engine::Engine as _;
use caucus_engine::memory::MemoryEngine;
use caucus_frontend::Accessor;
use caucus_node::{NodeHooks, NodeParts, NodeSettings, RunningNode, Serving};
use caucus_placement::Voter;
use caucus_ring::ClusterMap;
use caucus_tls::Stream;
use tokio::runtime::{Builder, Runtime};

use crate::engine::CountingStore;
use crate::network::CountingNetwork;
use crate::work::{WorkCounter, WorkCounts};
use crate::{assembly, entropy};

/// The simulated time after which a wait fails.
const WAIT_MS_MAX: u64 = 120_000;
const REPLICAS: u32 = 3;

static ELAPSED_MS: AtomicU64 = AtomicU64::new(0);

pub(crate) fn elapsed_ms() -> u64 {
    ELAPSED_MS.load(Relaxed)
}

pub(crate) struct ClusterDimensions {
    pub(crate) nodes: u32,
    pub(crate) groups: u32,
    pub(crate) vnodes: u32,
    /// Whether clients use an additional node without replicas, so that all requests cross the network.
    pub(crate) has_gateway: bool,
    pub(crate) is_balanced: bool,
    pub(crate) log_bytes_max: u64,
}

struct NodeServers {
    serving: Serving,
    cluster_id: Bytes,
    http: Arc<caucus_http::Server>,
    zookeeper: caucus_zookeeper_server::Server,
}

struct MeteredNode {
    engine: MemoryEngine,
    servers: Arc<OnceLock<NodeServers>>,
}

pub(crate) struct MeteredCluster {
    dimensions: ClusterDimensions,
    runtime: Runtime,
    network: Arc<CountingNetwork>,
    nodes: Vec<MeteredNode>,
    /// The time and the totals at the start of each tick.
    pub(crate) timeline: Vec<(u64, WorkCounts)>,
}

impl MeteredCluster {
    pub(crate) fn start(dimensions: ClusterDimensions) -> Self {
        let mut cluster = Self {
            dimensions,
            runtime: runtime(),
            network: Arc::default(),
            nodes: Vec::new(),
            timeline: Vec::new(),
        };
        cluster.add_nodes(cluster.dimensions.client_node());
        cluster
    }

    pub(crate) fn add_nodes(&mut self, count: u32) {
        for _ in 0..count {
            self.boot(MemoryEngine::new(), None);
        }
        self.await_nodes();
    }

    /// Flushes, kills and restarts all nodes.
    pub(crate) fn restart(&mut self) {
        let cluster_id = self.servers().cluster_id.clone();
        let engines = Vec::from_iter(self.nodes.drain(..).map(|node| {
            node.engine.flush().unwrap();
            node.engine.crash()
        }));
        self.runtime = runtime();
        for engine in engines {
            self.boot(engine, Some(cluster_id.clone()));
        }
        self.await_nodes();
    }

    fn boot(&mut self, engine: MemoryEngine, cluster_id: Option<Bytes>) {
        let id = self.nodes.len() as u32 + 1;
        engine.hold_syncs();
        let random = Arc::new(|bytes: &mut [u8]| {
            entropy::fill(bytes);
            Ok(())
        });
        let parts = NodeParts {
            settings: self.dimensions.settings(id),
            engine: Arc::new(CountingStore::new(engine.clone())),
            marks: None,
            cluster_id,
            format_level: caucus_ring::FormatLevel::LATEST.number(),
            storage_id: format!("{id:016}").into(),
            net: self.network.clone(),
            listener: self.network.listen(&address(id)),
            hooks: NodeHooks {
                random,
                ..assembly::hooks()
            },
            shutdown: Default::default(),
        };
        let servers = Arc::new(OnceLock::new());
        self.runtime.spawn(run_node(parts, servers.clone()));
        self.nodes.push(MeteredNode { engine, servers });
    }

    fn await_nodes(&mut self) {
        let is_serving = |node: &MeteredNode| {
            let map = node.servers.get().and_then(|it| it.serving.router.map());
            map.is_some_and(|map| assembly::is_active(&map))
        };
        self.run_until("the nodes to start", |it| it.nodes.iter().all(is_serving));
    }

    /// Completes the pending syncs, and runs the nodes for `ms`.
    pub(crate) fn tick(&mut self, ms: u64) {
        let now = ELAPSED_MS.fetch_add(ms, Relaxed) + ms;
        self.timeline.push((now, WorkCounts::now()));
        let tick = async {
            for node in &self.nodes {
                node.engine.complete_syncs();
            }
            tokio::time::sleep(Duration::from_millis(ms)).await;
        };
        WorkCounter::Allocated.add(caucus_fuzz::allocated_bytes(|| self.runtime.block_on(tick)));
    }

    /// Advances the clocks while no node runs.
    pub(crate) fn suspend(&mut self, ms: u64) {
        ELAPSED_MS.fetch_add(ms, Relaxed);
        self.runtime
            .block_on(tokio::time::advance(Duration::from_millis(ms)));
    }

    pub(crate) fn run_until(&mut self, what: &str, mut is_done: impl FnMut(&Self) -> bool) {
        let deadline = elapsed_ms() + WAIT_MS_MAX;
        while !is_done(self) {
            assert!(elapsed_ms() < deadline, "timed out waiting for {what}");
            self.tick(1);
        }
    }

    fn servers(&self) -> &NodeServers {
        let node = &self.nodes[self.dimensions.client_node() as usize - 1];
        node.servers.get().unwrap()
    }

    pub(crate) fn map(&self) -> Arc<ClusterMap> {
        self.servers().serving.router.map().unwrap()
    }

    /// Opens a client connection. Unlike TCP, a socket pair delivers its bytes before the write returns, so the load of the
    /// machine cannot delay them. The servers only read and write their socket.
    pub(crate) fn connect(&self, is_zookeeper: bool) -> UnixStream {
        let (client, server) = UnixStream::pair().unwrap();
        client.set_nonblocking(true).unwrap();
        server.set_nonblocking(true).unwrap();
        let _context = self.runtime.enter();
        let socket = tokio::net::TcpStream::from_std(OwnedFd::from(server).into()).unwrap();
        let (stream, peer) = (
            Stream::Plain(socket),
            assembly::peer(([127, 0, 0, 1], 1).into()),
        );
        if is_zookeeper {
            let server = self.servers().zookeeper.clone();
            tokio::spawn(async move {
                server
                    .serve_connection(stream, peer, Default::default())
                    .await
            });
        } else {
            let server = self.servers().http.clone();
            tokio::spawn(async move {
                server
                    .serve_connection(stream, peer, Default::default())
                    .await
            });
        }
        client
    }
}

impl ClusterDimensions {
    fn client_node(&self) -> u32 {
        self.nodes + u32::from(self.has_gateway)
    }

    fn settings(&self, id: u32) -> NodeSettings {
        let replicas = self.nodes.min(REPLICAS);
        let voter = |node: u32| Voter {
            replica: node.into(),
            node,
            peer_addr: address(node),
        };
        let mut settings = NodeSettings {
            node: NonZeroU32::new(id),
            peer_addr: address(id),
            client_addr: format!("node{id}:2"),
            voters: (1..=replicas).map(voter).collect(),
            seeds: (1..=replicas).map(address).collect(),
            ..assembly::settings()
        };
        settings.roles.placement = id <= replicas;
        settings.roles.shard = !self.has_gateway || id != self.client_node();
        settings.bootstrap.vnodes = self.vnodes;
        settings.bootstrap.groups = self.groups;
        settings.bootstrap.replication = replicas;
        settings.bootstrap.initial_nodes = self.nodes;
        settings.limits.is_auto = self.is_balanced;
        settings.raft.log_bytes_max = self.log_bytes_max;
        settings.raft.log_bytes_kept = self.log_bytes_max / 2;
        settings.router.unix_ms = || 1_790_000_000_000 + elapsed_ms();
        // The default depends on the number of cores.
        settings.shard.long_reads_max = 2;
        settings
    }
}

fn address(node: u32) -> String {
    format!("node{node}:1")
}

fn runtime() -> Runtime {
    Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap()
}

async fn run_node(parts: NodeParts, servers: Arc<OnceLock<NodeServers>>) {
    let node = RunningNode::start(parts).await.unwrap();
    let (id, cluster_id) = node.register().await.unwrap();
    let serving = node.serve(id).unwrap();
    let accessor = Accessor::new(serving.router.clone(), serving.auth_cache.clone(), None);
    let http = assembly::server(&accessor);
    let zookeeper = caucus_zookeeper_server::Server::new(accessor, assembly::zookeeper_options());
    zookeeper.spawn_background_tasks(&Default::default(), &Default::default());
    servers.get_or_init(|| NodeServers {
        serving,
        cluster_id,
        http,
        zookeeper,
    });
    panic!("node {id:?} stopped: {}", node.fenced().await);
}
