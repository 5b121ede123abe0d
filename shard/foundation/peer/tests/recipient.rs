//! Tests of the recipient check on an in-memory network with a paused clock.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use caucus_peer::{
    CallError, Frame, Handler, Hello, Link, Listener, Net, Peers, PeersOptions, ServerOptions,
    Service, Socket, serve,
};
use futures::future::BoxFuture;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::time::sleep;

const LIMIT: Duration = Duration::from_secs(1);

type Port = mpsc::UnboundedSender<DuplexStream>;

/// A network on which every name resolves to the port that it was last given.
#[derive(Default)]
struct NameService {
    ports: Mutex<BTreeMap<String, Port>>,
    lookups: AtomicUsize,
}

impl NameService {
    fn point(&self, name: &str, node: &NamedNode) {
        let mut ports = self.ports.lock().unwrap();
        ports.insert(name.to_owned(), node.port.clone());
    }
}

impl Net for NameService {
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        self.lookups.fetch_add(1, Relaxed);
        let (ours, theirs) = duplex(1024);
        self.ports.lock().unwrap()[&addr].send(theirs).unwrap();
        Box::pin(async { Ok(Box::new(ours) as Box<dyn Socket>) })
    }
}

struct NamedPort(mpsc::UnboundedReceiver<DuplexStream>);

impl Listener for NamedPort {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, String)>> {
        Box::pin(async {
            let socket = self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?;
            Ok((Box::new(socket) as Box<dyn Socket>, String::new()))
        })
    }
}

/// Responds to each request with its ID.
struct NamedNode {
    id: u32,
    peers: Arc<Peers>,
    port: Port,
    requests: AtomicUsize,
}

impl Handler for NamedNode {
    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        self.requests.fetch_add(1, Relaxed);
        _ = link.send_now(frame.reply(self.id.to_string().into()));
    }

    fn peers(&self) -> Option<&Peers> {
        Some(&self.peers)
    }
}

/// Starts a node. Without an advertised address, it confirms every check.
fn start(id: u32, advertised: Option<&str>) -> Arc<NamedNode> {
    start_with(Hello::new("test", id), advertised)
}

fn start_with(hello: Hello, advertised: Option<&str>) -> Arc<NamedNode> {
    let id = hello.node;
    let peers = Peers::new(
        Arc::<NameService>::default(),
        hello,
        PeersOptions::default(),
    );
    if let Some(addr) = advertised {
        peers.set_own_addr(addr);
    }
    let (port, arrivals) = mpsc::unbounded_channel();
    let node = Arc::new(NamedNode {
        id,
        peers,
        port,
        requests: AtomicUsize::new(0),
    });
    let options = ServerOptions {
        cluster_name: "test".to_owned(),
        links_max: 20,
    };
    let port = NamedPort(arrivals);
    tokio::spawn(serve(port, options, node.clone(), Default::default()));
    node
}

/// Returns a caller without a map, for which the name `two` leads to `node`.
fn caller(node: &NamedNode) -> (Arc<NameService>, Arc<Peers>) {
    let names = Arc::<NameService>::default();
    names.point("two", node);
    let hello = Hello::new("test", 1);
    let peers = Peers::new(names.clone(), hello, PeersOptions::default());
    (names, peers)
}

fn map() -> [(u32, String); 2] {
    [(2, "two".to_owned()), (3, "three".to_owned())]
}

async fn call(peers: &Peers, addr: &str) -> Result<Bytes, CallError> {
    let peer = peers.peer(addr);
    peer.call(Service::Shard, Bytes::new(), LIMIT).await
}

#[tokio::test(start_paused = true)]
async fn the_previous_release_is_unreachable_in_both_directions_unless_accepted() {
    let previous = Hello {
        protocol_version: 1,
        oldest_version: 1,
        ..Hello::new("test", 1)
    };
    for is_accepted in [true, false] {
        let node = start(2, Some("two"));
        node.peers.accept_previous_release(is_accepted);
        let (names, _) = caller(&node);
        let old = Peers::new(names, previous.clone(), PeersOptions::default());
        assert_eq!(call(&old, "two").await.is_ok(), is_accepted);

        let old_node = start_with(previous.clone(), None);
        let (_, new) = caller(&old_node);
        new.accept_previous_release(is_accepted);
        assert_eq!(call(&new, "two").await.is_ok(), is_accepted);
        // A refusal would stop a node that waits for the upgrade of the others.
        assert_eq!(new.peer("two").refusal().await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_is_resolved_again_until_it_leads_to_its_node() {
    for (id, found) in [(3, "node 3, which advertises three"), (0, "a joining node")] {
        let (right, wrong) = (start(2, Some("two")), start(id, Some("three")));
        let (names, peers) = caller(&wrong);
        peers.set_recipients(map());
        for _ in 0..5 {
            let error = call(&peers, "two").await.unwrap_err();
            assert!(error.is_unsent() && error.to_string().contains(found));
        }
        assert!(peers.peer("two").open(wrong.clone()).await.is_err());
        assert_eq!(names.lookups.load(Relaxed), 1);
        assert_eq!(wrong.requests.load(Relaxed), 0);
        // A refusal would stop a node that is joining.
        assert_eq!(peers.peer("two").refusal().await, None);
        names.point("two", &right);
        sleep(LIMIT).await;
        assert_eq!(call(&peers, "two").await.unwrap(), "2");
    }
}

#[tokio::test(start_paused = true)]
async fn links_that_predate_the_map_are_checked_when_it_arrives() {
    for (id, addr, is_wrong) in [(3, "three", true), (2, "two", false)] {
        let node = start(id, Some(addr));
        let (_, peers) = caller(&node);
        let peer = peers.peer("two");
        let lane = peer.lane().await.unwrap();
        let link = peer.open(node.clone()).await.unwrap();
        assert_eq!(call(&peers, "two").await.unwrap(), id.to_string());
        peers.set_recipients(map());
        let late = lane.request(Service::Shard, Bytes::new()).unwrap().await;
        // Earlier requests of this link have arrived.
        assert_eq!(late.is_err_and(|error| !error.is_unsent()), is_wrong);
        sleep(LIMIT).await;
        assert_eq!([lane.link().is_gone(), link.is_gone()], [is_wrong; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn replacements_aliases_and_earlier_releases_connect() {
    for (id, advertised, dialed) in [
        // A replacement, before and after it has received its ID.
        (0, Some("two"), "two"),
        (7, Some("two"), "two"),
        // The node has changed its advertised address.
        (2, Some("other"), "two"),
        (3, Some("three"), "seed"),
        (2, None, "two"),
    ] {
        let node = start(id, advertised);
        let (names, peers) = caller(&node);
        names.point(dialed, &node);
        peers.set_recipients(map());
        assert_eq!(call(&peers, dialed).await.unwrap(), id.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn a_seed_may_lead_to_any_node() {
    let (right, wrong) = (start(2, Some("two")), start(3, Some("three")));
    let (names, peers) = caller(&wrong);
    peers.set_recipients(map());
    let peer = peers.peer("two");
    let call = || peer.call_any_node(Service::Placement, Bytes::new(), LIMIT);
    for _ in 0..3 {
        assert_eq!(call().await.unwrap(), "3");
    }
    assert_eq!(names.lookups.load(Relaxed), 2);
    assert_eq!(wrong.requests.load(Relaxed), 3);
    let unchecked = peer.lane_to_other_node().await.unwrap();
    names.point("two", &right);
    sleep(LIMIT).await;
    assert_eq!(call().await.unwrap(), "2");
    assert!(unchecked.link().is_gone());
}
