//! In-process nodes connected over loopback sockets, each with one replica of one group.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Engine, keys};
use caucus_peer::{
    Frame, Handler, Hello, Lane, Link, Peers, PeersOptions, ServerOptions, Service, TcpNet, serve,
};
use caucus_sync::atomic::{AtomicBool, AtomicU64, Ordering};
use caucus_sync::{Mutex, watch};
use openraft::async_runtime::WatchReceiver;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::support::{POLL_INTERVAL, TEST_TIMEOUT, Tape, Taped, until, until_some, within};
use crate::{Directory, Group, Host, HostError, HostParts, Inbox, Options};

pub(super) const GROUP: u32 = 1;
const NAME: &str = "raft-tests";

/// The current node addresses. A restarted node gets a new port.
#[derive(Default)]
struct Addrs(Mutex<HashMap<u32, String>>);

impl Directory for Addrs {
    fn peer_addr(&self, node: u32) -> Option<String> {
        self.0.lock().unwrap().get(&node).cloned()
    }
}

/// An inbox that can reject appends, while votes and heartbeats still arrive.
struct LossyInbox {
    inbox: Arc<Inbox>,
    drops_appends: AtomicBool,
    snapshot_chunks: AtomicU64,
}

impl Handler for LossyInbox {
    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        let service = Service::from_number(frame.service);
        if service == Some(Service::RaftSnapshot) {
            self.snapshot_chunks.fetch_add(1, Ordering::Relaxed);
        }
        match service == Some(Service::RaftAppend) && self.drops_appends.load(Ordering::Relaxed) {
            true => _ = link.send_now(frame.reply(Bytes::new())),
            false => self.inbox.frame(link, frame),
        }
    }
}

pub(super) struct RaftTestNode {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) host: Arc<Host>,
    pub(super) group: Group,
    pub(super) taped: watch::Receiver<Taped>,
    /// The storage id of the state before the node received its first message.
    pub(super) initial_storage: keys::StorageId,
    peers: Arc<Peers>,
    shutdown: CancellationToken,
    serving: JoinHandle<()>,
    inbox: Arc<LossyInbox>,
}

impl RaftTestNode {
    pub(super) fn drop_appends(&self, drops: bool) {
        self.inbox.drops_appends.store(drops, Ordering::Relaxed);
    }

    /// The number of snapshot chunks that have arrived, including refused ones.
    pub(super) fn snapshot_chunks(&self) -> u64 {
        self.inbox.snapshot_chunks.load(Ordering::Relaxed)
    }
}

pub(super) struct RaftTestCluster {
    addrs: Arc<Addrs>,
    pub(super) nodes: BTreeMap<u32, RaftTestNode>,
    pub(super) options: Options,
    /// The synced mark file for nodes started from now on, if any.
    pub(super) marks: Option<PathBuf>,
}

pub(super) fn replica(node: u32) -> u64 {
    u64::from(node) + 100
}

fn options() -> Options {
    Options {
        heartbeat_interval_ms: 100,
        // A disk shared by many tests may stall for longer than the default timeouts allow.
        election_timeout_ms_min: 2000,
        election_timeout_ms_max: 2400,
        ..Options::default()
    }
}

impl RaftTestCluster {
    pub(super) fn new() -> RaftTestCluster {
        RaftTestCluster {
            addrs: Arc::default(),
            nodes: BTreeMap::new(),
            options: options(),
            marks: None,
        }
    }

    /// Starts three in-memory nodes, and waits until the group has a leader and is idle.
    pub(super) async fn three() -> (RaftTestCluster, u32) {
        let (cluster, leader, _) = RaftTestCluster::three_with_engines().await;
        (cluster, leader)
    }

    /// Like `three`, and also returns the engines in node order for fault injection.
    pub(super) async fn three_with_engines() -> (RaftTestCluster, u32, Vec<MemoryEngine>) {
        let mut cluster = RaftTestCluster::new();
        let engines: Vec<_> = (1..=3).map(|_| MemoryEngine::new()).collect();
        for (node, engine) in (1..).zip(&engines) {
            cluster.start(node, Arc::new(engine.clone())).await.unwrap();
        }
        cluster.initialize().await;
        let leader = cluster.leader().await;
        cluster.agree(0).await;
        cluster.await_responsive(leader).await;
        (cluster, leader, engines)
    }

    /// Initializes the group with nodes 1 to 3 as its members.
    pub(super) async fn initialize(&self) {
        let members = (1..=3).map(|node| (replica(node), node)).collect();
        let first = &self.nodes[&1].group;
        first.initialize(members).await.unwrap();
    }

    /// Opens a host without starting its replica.
    pub(super) fn open_host(
        &self,
        node: u32,
        engine: Arc<dyn Engine>,
    ) -> Result<(Arc<Host>, Arc<Peers>), HostError> {
        let hello = Hello::new(NAME, node);
        let net = Arc::new(TcpNet::default());
        let peers = Peers::new(net, hello, PeersOptions::default());
        let host = Host::open(HostParts {
            engine,
            peers: peers.clone(),
            directory: self.addrs.clone(),
            options: self.options.clone(),
            marks: self.marks.clone(),
        })?;
        Ok((host, peers))
    }

    pub(super) async fn start(
        &mut self,
        node: u32,
        engine: Arc<dyn Engine>,
    ) -> Result<(), HostError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let (host, peers) = self.open_host(node, engine.clone())?;
        let (tape, taped) = Tape::new();
        let group = host.start(GROUP, replica(node), Box::new(tape)).await?;
        let shutdown = CancellationToken::new();
        let options = ServerOptions {
            cluster_name: NAME.to_owned(),
            links_max: 100,
        };
        let inbox = Arc::new(LossyInbox {
            inbox: host.inbox(),
            drops_appends: AtomicBool::new(false),
            snapshot_chunks: AtomicU64::new(0),
        });
        let serving = serve(listener, options, inbox.clone(), shutdown.clone());
        self.addrs.0.lock().unwrap().insert(node, addr);
        let started = RaftTestNode {
            initial_storage: group.view().storage(),
            engine,
            host,
            group,
            taped,
            peers,
            shutdown,
            serving: tokio::spawn(serving),
            inbox,
        };
        self.nodes.insert(node, started);
        Ok(())
    }

    /// Sends a scripted message to a node, and returns the response.
    pub(super) async fn call(
        &self,
        node: u32,
        service: Service,
        message: &impl prost::Message,
    ) -> Bytes {
        let addr = self.addrs.peer_addr(node).unwrap();
        let peer = self.nodes[&node].peers.peer(&addr);
        let body = Bytes::from(message.encode_to_vec());
        peer.call(service, body, TEST_TIMEOUT).await.unwrap()
    }

    /// Returns a link to a node, for scripted messages that must arrive in order.
    pub(super) async fn lane(&self, node: u32) -> Lane {
        let addr = self.addrs.peer_addr(node).unwrap();
        let peer = self.nodes[&node].peers.peer(&addr);
        peer.lane().await.unwrap()
    }

    /// Starts a leadership transfer to another node.
    pub(super) async fn transfer(&self, leader: u32, to: u32) {
        let transfer = self.nodes[&leader].group.start_transfer(replica(to)).await;
        transfer.unwrap();
    }

    /// Stops a node and returns its engine.
    pub(super) async fn stop(&mut self, node: u32) -> Arc<dyn Engine> {
        self.addrs.0.lock().unwrap().remove(&node);
        let stopped = self.nodes.remove(&node).unwrap();
        within("a host's end", stopped.host.shutdown()).await;
        stopped.shutdown.cancel();
        stopped.peers.close().await;
        within("a server's end", stopped.serving).await.unwrap();
        stopped.engine
    }

    pub(super) async fn end(mut self) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.stop(node).await;
        }
    }

    /// Waits until the running nodes agree on a leader, and returns it. A minority may not have responded to it yet.
    pub(super) async fn leader(&self) -> u32 {
        let agreed = || {
            let all = self
                .nodes
                .iter()
                .map(|(id, node)| (*id, node.group.leadership()));
            let all: Vec<_> = all.collect();
            let (leader, led) = all.iter().find(|(_, led)| led.here).copied()?;
            let same =
                |seen: &crate::Leadership| (seen.term, seen.leader) == (led.term, Some(leader));
            all.iter().all(|(_, seen)| same(seen)).then_some(leader)
        };
        within("a leader with a quorum", async {
            loop {
                // A new leader accepts no command until a quorum has acknowledged it.
                if let Some(leader) = agreed()
                    && self.nodes[&leader].group.confirm().await.is_ok()
                {
                    return leader;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })
        .await
    }

    /// Waits until the leader considers all running replicas responsive and caught up.
    pub(super) async fn await_responsive(&self, leader: u32) {
        let group = &self.nodes[&leader].group;
        until("responses from all running replicas", || {
            self.nodes.keys().all(|node| group.keeps_up(replica(*node)))
        })
        .await;
    }

    /// Whether all running replicas have acknowledged the leader's whole log. A follower's `group` always passes.
    fn is_acknowledged(&self, group: &Group) -> bool {
        let last = group.log.last().map(|last| last.index);
        let metrics = group.raft().metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = &metrics.replication else {
            return true;
        };
        self.nodes
            .keys()
            .filter_map(|node| replication.get(&replica(*node)).copied())
            .all(|matched| matched.map(|matched| matched.index) >= last)
    }

    /// Proposes the commands concurrently, and returns the numbers in their replies.
    pub(super) async fn propose(&self, leader: u32, commands: Vec<Vec<u8>>) -> Vec<u64> {
        let group = &self.nodes[&leader].group;
        let term = group.leadership().term;
        let mut responses = Vec::new();
        for command in commands {
            let queued = group.propose(term, Bytes::from(command)).await;
            responses.push(queued.unwrap());
        }
        let mut numbers = Vec::new();
        for response in responses {
            let reply = within("a reply", response).await.unwrap();
            numbers.push(reply.take::<u64>().unwrap());
        }
        numbers
    }

    /// Waits until all running nodes have applied `count` commands, and checks that their states match.
    ///
    /// A replica may apply an entry before it syncs and acknowledges it. The wait includes both steps, so that a fault
    /// that the test injects next affects only later entries.
    pub(super) async fn agree(&self, count: u64) -> Taped {
        let nodes = || self.nodes.values();
        let all = until_some("applied everywhere", || {
            let all: Vec<Taped> = nodes().map(|node| *node.taped.borrow()).collect();
            let is_applied = all
                .iter()
                .all(|taped| taped.count >= count && taped.index == all[0].index);
            is_applied.then_some(all)
        })
        .await;
        until("acknowledged everywhere", || {
            nodes().all(|node| self.is_acknowledged(&node.group))
        })
        .await;
        assert!(all.iter().all(|taped| *taped == all[0]), "{all:?}");
        assert_eq!(all[0].count, count);
        all[0]
    }
}

/// Returns `count` distinct commands, each padded with `bytes` bytes.
pub(super) fn commands(tag: &str, count: usize, bytes: usize) -> Vec<Vec<u8>> {
    let command = |number| format!("{tag} {number} {}", "x".repeat(bytes)).into_bytes();
    (0..count).map(command).collect()
}
