//! In-process placement groups, with memory engines and real loopback sockets.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use caucus_api::placement::{FollowMap, Register};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_engine::memory::MemoryEngine;
use caucus_node_client::PlacementClient;
use caucus_peer::{
    Frame, Handler, Hello, Link, Peers, PeersOptions, ServerOptions, Service, TcpNet, serve,
};
use caucus_raft::{Directory, Group, Host, HostParts, Inbox, Options};
use caucus_ring::{ClusterMap, FormatLevel};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::catalog::Command;
use crate::planner::PlannerLimits;
use crate::propose::propose;
use crate::{Bootstrap, Placement, PlacementParts, Voter, liveness, machine};

const CLUSTER: &str = "test";
/// A timeout that no passing test reaches.
pub(super) const LIMIT: Duration = Duration::from_secs(30);

/// A node with a replica of the placement group.
pub(super) struct PlacementTestNode {
    pub(super) addr: String,
    pub(super) group: Group,
    pub(super) placement: Arc<Placement>,
    host: Arc<Host>,
    peers: Arc<Peers>,
    stop: CancellationToken,
    serving: JoinHandle<()>,
}

/// Dispatches frames by service, as a node does.
struct FrameDispatcher {
    inbox: Arc<Inbox>,
    placement: OnceLock<Arc<Placement>>,
}

impl Handler for FrameDispatcher {
    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        if Service::from_number(frame.service) != Some(Service::Placement) {
            self.inbox.frame(link, frame);
        } else if let Some(placement) = self.placement.get() {
            placement.frame(link, frame);
        }
    }
}

struct Addresses(BTreeMap<u32, String>);

impl Directory for Addresses {
    fn peer_addr(&self, node: u32) -> Option<String> {
        self.0.get(&node).cloned()
    }
}

/// Returns a node's replica id. It differs from the node id, so that tests catch code that confuses the two.
pub(super) fn replica(node: u32) -> u64 {
    u64::from(node) + 10
}

pub(super) fn peers(node: u32) -> Arc<Peers> {
    let hello = Hello::new(CLUSTER, node);
    Peers::new(Arc::new(TcpNet::default()), hello, PeersOptions::default())
}

/// A busy machine may delay heartbeats for longer than the default timeouts allow. A single voter needs no heartbeats.
fn raft_options(voters: usize) -> Options {
    if voters == 1 {
        return Options::default();
    }
    Options {
        election_timeout_ms_min: 2000,
        election_timeout_ms_max: 2400,
        ..Options::default()
    }
}

/// Starts a placement group with one node per engine. Node ids start at 1.
pub(super) async fn start(
    engines: &[MemoryEngine],
    initial_nodes: u32,
) -> BTreeMap<u32, PlacementTestNode> {
    let mut listeners = BTreeMap::new();
    for node in (1..).take(engines.len()) {
        listeners.insert(node, TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let addrs: BTreeMap<u32, String> = listeners
        .iter()
        .map(|(node, listener)| (*node, listener.local_addr().unwrap().to_string()))
        .collect();
    let mut members = BTreeMap::new();
    for ((node, listener), engine) in listeners.into_iter().zip(engines) {
        let member = PlacementTestNode::start(node, listener, engine, &addrs, initial_nodes).await;
        members.insert(node, member);
    }
    let replicas = addrs.keys().map(|node| (replica(*node), *node)).collect();
    members[&1].group.initialize(replicas).await.unwrap();
    members
}

/// Starts a placement group that serves without registered nodes.
pub(super) async fn start_serving(engines: &[MemoryEngine]) -> BTreeMap<u32, PlacementTestNode> {
    let members = start(engines, 1).await;
    let node = &members[&leader(&members).await];
    map_at(&client(&members), &node.addr, |_| true).await;
    log(node, Command::RaiseLevel(FormatLevel::LATEST.number())).await;
    members
}

/// Proposes a command on the leader, and waits until the catalog has accepted it.
pub(super) async fn log(node: &PlacementTestNode, command: Command) {
    let term = node.group.leadership().term;
    propose(&node.group, term, &command).await.unwrap();
}

impl PlacementTestNode {
    async fn start(
        node: u32,
        listener: TcpListener,
        engine: &MemoryEngine,
        addrs: &BTreeMap<u32, String>,
        initial_nodes: u32,
    ) -> PlacementTestNode {
        let (stop, peers) = (CancellationToken::new(), peers(node));
        let host = Host::open(HostParts {
            engine: Arc::new(engine.clone()),
            peers: peers.clone(),
            directory: Arc::new(Addresses(addrs.clone())),
            options: raft_options(addrs.len()),
            marks: None,
        })
        .unwrap();
        let (machine, view) = machine();
        let started = host.start(0, replica(node), Box::new(machine)).await;
        let group = started.unwrap();
        let began = Instant::now();
        let voters = addrs.iter().map(|(node, addr)| Voter {
            replica: replica(*node),
            node: *node,
            peer_addr: addr.clone(),
        });
        let placement = Placement::start(PlacementParts {
            group: group.clone(),
            view,
            voters: voters.collect(),
            bootstrap: Bootstrap {
                vnodes: 64,
                groups: 0,
                replication: 3,
                initial_nodes,
                created_at_ms: 1,
                authentication: None,
            },
            random: [node as u8; 16],
            liveness: liveness::Options::default(),
            limits: PlannerLimits::default(),
            leader_zone: String::new(),
            clock: Arc::new(move || began.elapsed()),
            unix_ms: super::times::unix_ms,
            shutdown: stop.clone(),
        });
        let desk = FrameDispatcher {
            inbox: host.inbox(),
            placement: OnceLock::from(placement.clone()),
        };
        let options = ServerOptions {
            cluster_name: CLUSTER.to_owned(),
            links_max: 64,
        };
        PlacementTestNode {
            addr: addrs[&node].clone(),
            group,
            placement,
            host,
            peers,
            serving: tokio::spawn(serve(listener, options, Arc::new(desk), stop.clone())),
            stop,
        }
    }

    /// Stops the node, but keeps its engine.
    pub(super) async fn stop(self) {
        self.stop.cancel();
        self.placement.stopped().await;
        self.serving.await.unwrap();
        self.host.shutdown().await;
        self.peers.close().await;
    }
}

/// Waits for a leader that all members know and have responded to, and returns its node id.
pub(super) async fn leader(members: &BTreeMap<u32, PlacementTestNode>) -> u32 {
    let leads_all = |node: &u32| {
        let group = &members[node].group;
        let led = group.leadership();
        let follows = |member: &PlacementTestNode| {
            let seen = member.group.leadership();
            (seen.term, seen.leader) == (led.term, Some(*node))
                && group.keeps_up(member.group.replica())
        };
        led.here && members.values().all(follows)
    };
    let deadline = Instant::now() + LIMIT;
    loop {
        if let Some(node) = members.keys().copied().find(leads_all) {
            return node;
        }
        assert!(Instant::now() < deadline, "timed out waiting for a leader");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub(super) fn client(members: &BTreeMap<u32, PlacementTestNode>) -> PlacementClient {
    let seeds = members.values().map(|member| member.addr.clone());
    PlacementClient::new(peers(0), seeds.collect())
}

/// Sends a request to the leader.
pub(super) async fn call_placement(
    client: &PlacementClient,
    body: PlacementRequestBody,
) -> PlacementResponseBody {
    client.call(body, Instant::now() + LIMIT).await.unwrap()
}

/// Registers a shard node. A node that is not a member gets an address where nothing listens.
pub(super) async fn register(
    client: &PlacementClient,
    members: &BTreeMap<u32, PlacementTestNode>,
    node: u32,
) -> (u32, Vec<u8>) {
    let addr = members.get(&node).map(|member| member.addr.clone());
    let body = PlacementRequestBody::Register(Register {
        node,
        storage_id: vec![node as u8 + 100; 16].into(),
        peer_addr: addr.unwrap_or_else(|| "127.0.0.1:1".to_owned()),
        client_addr: format!("n{node}:2"),
        zone: String::new(),
        shard: true,
        router: true,
        placement: node <= 3,
        level: FormatLevel::LATEST.number(),
    });
    match call_placement(client, body).await {
        PlacementResponseBody::Registered(registered) => {
            (registered.node, registered.cluster_id.to_vec())
        }
        other => panic!("{other:?}"),
    }
}

/// Follows one replica's map until it satisfies `fits`.
pub(super) async fn map_at(
    client: &PlacementClient,
    addr: &str,
    fits: impl Fn(&ClusterMap) -> bool,
) -> ClusterMap {
    let mut known_epoch = 0;
    loop {
        let follow = PlacementRequestBody::FollowMap(FollowMap {
            known_epoch,
            wait_ms: 20_000,
            ..FollowMap::default()
        });
        let response = client.call_replica(addr, follow, LIMIT).await.unwrap();
        let PlacementResponseBody::Map(map) = response else {
            panic!("{response:?}");
        };
        assert!(
            map.epoch > known_epoch,
            "timed out waiting for a map after epoch {known_epoch}"
        );
        known_epoch = map.epoch;
        let map = ClusterMap::decode(&map.map).unwrap();
        if fits(&map) {
            return map;
        }
    }
}
