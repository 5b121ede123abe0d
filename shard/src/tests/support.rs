//! Test fixtures: nodes with data groups, and request builders.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::RulesReport;
use caucus_api::placement::move_report::Step;
use caucus_api::placement::move_status::State;
use caucus_api::shard::{Delete, Get, List, Outcome, Put, Reply, Request, RequestId, Write};
use caucus_api::{Failure, Groups, ReplyBody, RequestBody, WriteAction};
use caucus_engine::memory::MemoryEngine;
use caucus_peer::{
    Frame, Handler, Hello, Link, Peers, PeersOptions, ServerOptions, Service, TcpNet, serve,
};
use caucus_raft::{Directory, Group, Host, HostParts, Inbox};
use caucus_ring::{
    ClusterId, ClusterMap, Epoch, GroupId, GroupState, MapContent, NodeId, PendingChanges, Replica,
    ReplicaId, ReplicaRole, Roles, Rules, VnodeMove, VnodeSet,
};
use caucus_sync::atomic::{AtomicU64, Ordering};
use caucus_sync::{Mutex, watch};
use futures::future::BoxFuture;
use prost::Message;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::oracle::{HeldOracleRequest, MockOracle};
use super::other_groups::MockGroupClient;
use crate::{Options, PlacementReporter, Server, Shard, ShardParts};

pub(super) const NAME: &str = "shard-tests";
const VNODES: u32 = 16;
const GROUPS: u32 = 2;
/// The timeout of every wait in these tests.
const LIMIT: Duration = Duration::from_secs(30);

/// Awaits a future and panics after `LIMIT`.
pub(super) async fn within<F: Future>(what: &str, future: F) -> F::Output {
    match tokio::time::timeout(LIMIT, future).await {
        Ok(output) => output,
        Err(_) => panic!("timed out waiting for: {what}"),
    }
}

/// Polls until `holds` returns true, for state that has no notification.
pub(super) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    within(what, async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

/// Returns options under which oracle requests do not time out.
pub(super) fn without_oracle_timeout() -> Options {
    Options {
        oracle_timeout: Duration::from_secs(60),
        ..Options::default()
    }
}

fn replica(group: u32, node: u32) -> u64 {
    u64::from(group * 10 + node)
}

/// Builds a map with groups 1 and 2 replicated on every node. Even vnodes belong to group 1, odd ones to group 2.
fn map(nodes: u32) -> Arc<ClusterMap> {
    let group = |id: u32| caucus_ring::Group {
        id: GroupId(id),
        state: GroupState::Bootstrapping,
        replicas: (1..=nodes)
            .map(|node| Replica {
                id: ReplicaId(replica(id, node)),
                node: NodeId(node),
                role: ReplicaRole::Voter,
            })
            .collect(),
    };
    let node = |id: u32| caucus_ring::Node {
        id: NodeId(id),
        peer_address: format!("n{id}:1"),
        client_address: format!("n{id}:2"),
        zone: String::new(),
        roles: Roles::ALL,
    };
    let content = MapContent {
        splits: Default::default(),
        epoch: Epoch(1),
        cluster_id: ClusterId([7; 16]),
        vnodes: VNODES,
        rules: Rules::default(),
        nodes: (1..=nodes).map(node).collect(),
        groups: (1..=GROUPS).map(group).collect(),
        placement: caucus_ring::Group {
            id: GroupId::PLACEMENT,
            replicas: Vec::new(),
            ..group(1)
        },
        owners: (0..VNODES).map(|v| GroupId(1 + v % GROUPS)).collect(),
        pending: PendingChanges::default(),
    };
    Arc::new(ClusterMap::new(content).unwrap())
}

#[derive(Default)]
struct Addrs(Mutex<BTreeMap<u32, String>>);

impl Directory for Addrs {
    fn peer_addr(&self, node: u32) -> Option<String> {
        self.0.lock().unwrap().get(&node).cloned()
    }
}

/// Dispatches frames by service, as a node does.
struct ShardFrameHandler {
    inbox: Arc<Inbox>,
    server: Arc<Server>,
}

impl Handler for ShardFrameHandler {
    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        match Service::from_number(frame.service) {
            Some(Service::Shard) => self.server.frame(link, frame),
            Some(_) | None => self.inbox.frame(link, frame),
        }
    }
}

/// Forwards group activations and reports on routing rules to the test.
struct MockPlacement {
    begun: mpsc::UnboundedSender<u32>,
    rules_reports: Arc<Mutex<Vec<RulesReport>>>,
    retried_move_queries: AtomicU64,
}

/// A move whose end the mock placement group confirms.
pub(super) const ENDED_MOVE: u64 = 99;
/// The only other such move. The first query about it fails.
pub(super) const RETRIED_MOVE: u64 = 200;

impl PlacementReporter for MockPlacement {
    fn activate(&self, group: u32) -> BoxFuture<'static, bool> {
        let is_sent = self.begun.send(group).is_ok();
        Box::pin(async move { is_sent })
    }

    fn wants_change(&self, _: u32, _: u64) -> BoxFuture<'static, bool> {
        Box::pin(async { false })
    }

    fn end_change(&self, _: u32, _: u64) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn retire(&self, _: u32, _: u64) -> BoxFuture<'static, bool> {
        Box::pin(async { false })
    }

    fn step_move(&self, number: u64, step: Step) -> BoxFuture<'static, Option<State>> {
        let state = match step {
            Step::None if number == RETRIED_MOVE => {
                let earlier = self.retried_move_queries.fetch_add(1, Ordering::Relaxed);
                (earlier > 0).then_some(State::Over)
            }
            Step::None if number != ENDED_MOVE => None,
            Step::Flip => Some(State::Flipped),
            _ => Some(State::Over),
        };
        Box::pin(async move { state })
    }

    fn report_rules(&self, report: RulesReport) -> BoxFuture<'static, bool> {
        self.rules_reports.lock().unwrap().push(report);
        Box::pin(async { true })
    }
}

pub(super) struct TestNode {
    pub(super) addr: String,
    pub(super) engine: MemoryEngine,
    pub(super) shard: Shard,
    pub(super) host: Arc<Host>,
    peers: Arc<Peers>,
    stop: CancellationToken,
    serving: JoinHandle<()>,
}

pub(super) struct TestShardCluster {
    pub(super) nodes: BTreeMap<u32, TestNode>,
    pub(super) oracle: MockOracle,
    pub(super) oracle_requests: mpsc::UnboundedReceiver<HeldOracleRequest>,
    options: Options,
    map: watch::Sender<Option<Arc<ClusterMap>>>,
    addrs: Arc<Addrs>,
    begun: mpsc::UnboundedSender<u32>,
    pub(super) rules_reports: Arc<Mutex<Vec<RulesReport>>>,
    sequence: AtomicU64,
    /// The clock by which idempotency keys expire, in milliseconds.
    clock: Arc<AtomicU64>,
    pub(super) reach: Arc<MockGroupClient>,
}

pub(super) fn peers(node: u32) -> Arc<Peers> {
    let hello = Hello::new(NAME, node);
    Peers::new(Arc::new(TcpNet::default()), hello, PeersOptions::default())
}

impl TestShardCluster {
    /// Starts nodes 1 to `nodes` and waits until their groups are active and have leaders.
    pub(super) async fn start(nodes: u32, options: Options) -> TestShardCluster {
        let (oracle, oracle_requests) = MockOracle::new();
        let (begun, mut reports) = mpsc::unbounded_channel();
        let mut cluster = TestShardCluster {
            nodes: BTreeMap::new(),
            oracle,
            oracle_requests,
            options,
            map: watch::Sender::new(Some(map(nodes))),
            addrs: Arc::default(),
            begun,
            rules_reports: Arc::default(),
            sequence: AtomicU64::new(0),
            clock: Arc::new(AtomicU64::new(1_000_000)),
            reach: Arc::default(),
        };
        for node in 1..=nodes {
            cluster.start_node(node, MemoryEngine::new()).await;
        }
        let mut waiting: Vec<u32> = (1..=GROUPS).collect();
        while !waiting.is_empty() {
            let group = within("a group's begin", reports.recv()).await.unwrap();
            waiting.retain(|other| *other != group);
        }
        for group in 1..=GROUPS {
            cluster.leader(group).await;
        }
        cluster
    }

    /// Starts one node, which leads both groups.
    pub(super) async fn one() -> TestShardCluster {
        TestShardCluster::start(1, without_oracle_timeout()).await
    }

    pub(super) async fn start_node(&mut self, node: u32, engine: MemoryEngine) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        self.addrs.0.lock().unwrap().insert(node, addr.clone());
        let (peers, stop) = (peers(node), CancellationToken::new());
        let host = Host::open(HostParts {
            engine: Arc::new(engine.clone()),
            peers: peers.clone(),
            directory: self.addrs.clone(),
            options: caucus_raft::Options::default(),
            marks: None,
        })
        .unwrap();
        let shard = Shard::start(ShardParts {
            node: NodeId(node),
            host: host.clone(),
            revisions: Arc::new(self.oracle.clone()),
            others: self.reach.clone(),
            activations: Arc::new(MockPlacement {
                begun: self.begun.clone(),
                rules_reports: self.rules_reports.clone(),
                retried_move_queries: AtomicU64::new(0),
            }),
            clock: {
                let clock = self.clock.clone();
                Arc::new(move || Duration::from_millis(clock.load(Ordering::Relaxed)))
            },
            maps: self.map.subscribe(),
            accounts_floor: peers.accounts_floor().clone(),
            options: self.options.clone(),
            shutdown: stop.clone(),
        });
        self.reach.add(node, shard.clone());
        let desk = ShardFrameHandler {
            inbox: host.inbox(),
            server: Server::new(Arc::new(shard.clone())),
        };
        let options = ServerOptions {
            cluster_name: NAME.to_owned(),
            links_max: 64,
        };
        let started = TestNode {
            addr,
            engine,
            shard,
            host,
            peers,
            serving: tokio::spawn(serve(listener, options, Arc::new(desk), stop.clone())),
            stop,
        };
        self.nodes.insert(node, started);
    }

    /// Advances the idempotency clock.
    pub(super) fn pass(&self, time: Duration) {
        self.clock
            .fetch_add(time.as_millis() as u64, Ordering::Relaxed);
    }

    /// Stops a node and returns its engine.
    pub(super) async fn stop_node(&mut self, node: u32) -> MemoryEngine {
        let stopped = self.nodes.remove(&node).unwrap();
        self.reach.remove(node);
        self.addrs.0.lock().unwrap().remove(&node);
        stopped.stop.cancel();
        within("a shard's end", stopped.shard.ended()).await;
        within("a server's end", stopped.serving).await.unwrap();
        within("a host's end", stopped.host.shutdown()).await;
        stopped.peers.close().await;
        stopped.engine
    }

    pub(super) async fn end(mut self) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.stop_node(node).await;
        }
    }

    pub(super) fn group(&self, group: u32, node: u32) -> Group {
        let host = &self.nodes[&node].host;
        host.group(group, replica(group, node)).unwrap()
    }

    /// Returns the node that leads a group, once all running nodes agree on it.
    pub(super) async fn leader(&self, group: u32) -> u32 {
        let agreed = || {
            let seen = self.nodes.keys().map(|node| {
                let running = self.nodes[node].host.group(group, replica(group, *node))?;
                Some((*node, running.leadership()))
            });
            let seen = seen.collect::<Option<Vec<_>>>()?;
            let (leader, led) = seen.iter().find(|(_, led)| led.here).copied()?;
            let agrees = |other: &caucus_raft::Leadership| {
                (other.term, other.leader) == (led.term, Some(leader))
            };
            seen.iter()
                .all(|(_, other)| agrees(other))
                .then_some(leader)
        };
        let mut leader = None;
        until("an election", || {
            leader = agreed();
            leader.is_some()
        })
        .await;
        leader.unwrap()
    }

    pub(super) fn map(&self) -> Arc<ClusterMap> {
        self.map.borrow().clone().unwrap()
    }

    /// Publishes a map under the next epoch.
    pub(super) fn publish_map(&self, mut content: MapContent) {
        content.epoch.0 += 1;
        let map = Arc::new(ClusterMap::new(content).unwrap());
        self.map.send_replace(Some(map));
    }

    /// Publishes a map whose only move takes the vnode of a key from group 1 to group 2.
    pub(super) fn start_move(&self, number: u64, key: &Bytes) {
        self.publish_move(number, key, false);
    }

    pub(super) fn publish_move(&self, number: u64, key: &Bytes, is_flipped: bool) {
        let map = self.map();
        let known = VnodeMove {
            from: GroupId(1),
            to: GroupId(2),
            vnodes: VnodeSet::from_iter([map.locate(key).0]).into(),
            is_flipped,
        };
        let mut content = map.content().clone();
        if is_flipped {
            content.owners[usize::from(map.locate(key).0.0)] = GroupId(2);
        }
        content.pending.moves = BTreeMap::from([(number, known)]);
        self.publish_map(content);
    }

    /// Returns a key that belongs to a group; each number yields a different key.
    pub(super) fn key(&self, group: u32, number: usize) -> Bytes {
        let map = self.map();
        let keys = (0..).map(|n| Bytes::from(format!("/dir/{n}/key")));
        let mut mine = keys.filter(|key| map.locate(key).1 == GroupId(group));
        mine.nth(number).unwrap()
    }

    pub(super) fn vnodes(&self, group: u32) -> VnodeSet {
        let map = self.map();
        let all = map.ring().iter();
        all.filter(|vnode| map.owner(*vnode) == GroupId(group))
            .collect()
    }

    /// Builds a write with a new request id.
    pub(super) fn write(&self, key: &Bytes, action: WriteAction) -> Write {
        Write {
            id: Some(RequestId {
                session: 1,
                sequence: self.sequence.fetch_add(1, Ordering::Relaxed),
                stamp: self.oracle.last(),
            }),
            key: key.clone(),
            action: Some(action),
            ..Write::default()
        }
    }

    pub(super) fn put(&self, key: &Bytes, value: &'static str) -> Request {
        let put = Put {
            value: Bytes::from_static(value.as_bytes()),
            ..Put::default()
        };
        self.request(RequestBody::Write(
            self.write(key, WriteAction::Put(put))
                .encode_to_vec()
                .into(),
        ))
    }

    pub(super) fn delete(&self, key: &Bytes) -> Request {
        let write = self.write(key, WriteAction::Delete(Delete {}));
        self.request(RequestBody::Write(write.encode_to_vec().into()))
    }

    pub(super) fn get(&self, key: &Bytes) -> Request {
        self.request(RequestBody::Get(Get {
            key: key.clone(),
            ..Get::default()
        }))
    }

    /// Builds a listing of group 1's keys in `start..end`.
    pub(super) fn list(&self, start: &[u8], end: &[u8]) -> Request {
        self.request(RequestBody::List(List {
            start: Bytes::copy_from_slice(start),
            end: Bytes::copy_from_slice(end),
            vnodes: self.vnodes(1).to_packed().into(),
            limit: 1000,
            ..List::default()
        }))
    }

    /// Builds a request to group 1 with a long deadline.
    pub(super) fn request(&self, body: RequestBody) -> Request {
        Request {
            call: 5,
            group: 1,
            epoch: 1,
            deadline_ms: 60_000,
            body: Some(body),
            ..Request::default()
        }
    }

    /// Submits a request to a node without waiting for the reply.
    pub(super) fn send(&self, node: u32, request: Request) -> PendingTestReply {
        let (reply, response) = oneshot::channel();
        let call = request.call;
        self.nodes[&node].shard.submit(
            request,
            Box::new(move |answered| {
                assert_eq!(answered.call, call);
                // The test may have ended already.
                let _ = reply.send(answered);
            }),
        );
        PendingTestReply(response)
    }

    /// Sends a request to the leader of group 1 and waits for the reply.
    pub(super) async fn call(&self, request: Request) -> Reply {
        let leader = self.leader(1).await;
        self.send(leader, request).reply().await
    }
}

/// A pending reply.
pub(super) struct PendingTestReply(oneshot::Receiver<Reply>);

impl PendingTestReply {
    pub(super) async fn reply(self) -> Reply {
        let reply = within("a reply", self.0).await;
        reply.expect("every request gets a reply")
    }

    pub(super) fn is_open(&mut self) -> bool {
        matches!(self.0.try_recv(), Err(oneshot::error::TryRecvError::Empty))
    }
}

#[track_caller]
pub(super) fn outcome(reply: Reply) -> Outcome {
    match reply.body {
        Some(ReplyBody::Outcome(outcome)) => outcome,
        other => panic!("{other:?}"),
    }
}

/// Returns the value in a `Found` reply.
#[track_caller]
pub(super) fn value(reply: Reply) -> Option<Bytes> {
    match reply.body {
        Some(ReplyBody::Found(found)) => found.record.map(|record| record.value),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
pub(super) fn keys(reply: Reply) -> Vec<Bytes> {
    match reply.body {
        Some(ReplyBody::Listed(listed)) => listed.items.into_iter().map(|item| item.key).collect(),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
pub(super) fn failure(reply: Reply) -> Failure {
    match reply.body {
        Some(ReplyBody::Error(error)) => error.into(),
        other => panic!("{other:?}"),
    }
}
