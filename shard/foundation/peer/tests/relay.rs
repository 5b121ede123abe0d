//! Tests of relays on an in-memory network with a paused clock.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use caucus_peer::{
    Frame, Handler, Hello, Link, Listener, Net, Peers, PeersOptions, ServerOptions, Service,
    Socket, Topology, serve,
};
use futures::future::BoxFuture;
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// A caller and the node that it calls.
type Call = (&'static str, &'static str);

#[derive(Default)]
struct CuttableNet {
    ports: Mutex<BTreeMap<&'static str, mpsc::UnboundedSender<DuplexStream>>>,
    /// The calls whose packets are dropped.
    cuts: watch::Sender<BTreeSet<Call>>,
    attempts: Mutex<Vec<Call>>,
}

impl CuttableNet {
    fn attempts(&self) -> MutexGuard<'_, Vec<Call>> {
        self.attempts.lock().unwrap()
    }
}

struct Interface(Arc<CuttableNet>, &'static str);

impl Net for Interface {
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let (network, from) = (self.0.clone(), self.1);
        Box::pin(async move {
            // Any other address drops all packets.
            let Some(to) = NAMES.into_iter().find(|it| *it == addr) else {
                return std::future::pending().await;
            };
            let call = (from, to);
            network.attempts().push(call);
            let mut cuts = network.cuts.subscribe();
            drop(cuts.wait_for(|cuts| !cuts.contains(&call)).await);
            let ((ours, mut near), (mut far, theirs)) = (duplex(1024), duplex(1024));
            let port = network.ports.lock().unwrap()[call.1].clone();
            port.send(theirs).map_err(io::Error::other)?;
            tokio::spawn(async move {
                tokio::select! {
                    _ = copy_bidirectional(&mut near, &mut far) => {}
                    () = async {
                        drop(cuts.wait_for(|cuts| cuts.contains(&call)).await);
                    } => std::future::pending().await,
                }
            });
            Ok(Box::new(ours) as Box<dyn Socket>)
        })
    }
}

struct MemoryPort(mpsc::UnboundedReceiver<DuplexStream>);

impl Listener for MemoryPort {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, String)>> {
        Box::pin(async {
            let socket = self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?;
            Ok((Box::new(socket) as Box<dyn Socket>, String::new()))
        })
    }
}

/// Echoes each request, except an empty one, which stands for a long poll.
struct NodeEcho(Arc<Peers>);

impl Handler for NodeEcho {
    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        if !frame.body.is_empty() {
            let _ = link.send_now(frame.reply(frame.body.clone()));
        }
    }

    fn peers(&self) -> Option<&Peers> {
        Some(&self.0)
    }
}

fn topology(own: &str) -> Topology {
    let nodes = NAMES.map(str::to_owned).to_vec();
    Topology {
        relays: nodes.iter().filter(|it| *it != own).cloned().collect(),
        nodes,
        own: None,
    }
}

fn start() -> (Arc<CuttableNet>, [Arc<Peers>; 3]) {
    let (network, nodes) = start_unregistered([1, 2, 3]);
    for (node, id) in nodes.iter().zip(1..) {
        node.fence().set_member(id);
    }
    (network, nodes)
}

fn start_unregistered(ids: [u32; 3]) -> (Arc<CuttableNet>, [Arc<Peers>; 3]) {
    let network = Arc::<CuttableNet>::default();
    let nodes = [0, 1, 2].map(|index: usize| {
        let (name, id) = (NAMES[index], ids[index]);
        let net = Arc::new(Interface(network.clone(), name));
        let peers = Peers::new(net, Hello::new("test", id), PeersOptions::default());
        peers.set_topology(topology(name));
        let (port, arrivals) = mpsc::unbounded_channel();
        network.ports.lock().unwrap().insert(name, port);
        let options = ServerOptions {
            cluster_name: "test".to_owned(),
            links_max: 20,
        };
        let echo = Arc::new(NodeEcho(peers.clone()));
        tokio::spawn(serve(
            MemoryPort(arrivals),
            options,
            echo,
            Default::default(),
        ));
        tokio::spawn(peers.clone().monitor());
        peers
    });
    (network, nodes)
}

/// Calls a node until it responds, and returns whether it did within `seconds`.
async fn reaches_within(from: &Peers, to: &str, seconds: u64) -> bool {
    let body = bytes::Bytes::from(vec![7; 100_000]);
    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        let peer = from.peer(to);
        let limit = end.duration_since(Instant::now());
        if let Ok(response) = peer.call(Service::Shard, body.clone(), limit).await {
            assert_eq!(response, body);
            return true;
        }
        sleep(Duration::from_millis(50)).await;
    }
    false
}

#[tokio::test(start_paused = true)]
async fn calls_go_around_a_cut_link_until_it_heals() {
    for has_link in [true, false] {
        let (network, [a, ..]) = start();
        assert!(!has_link || reaches_within(&a, "b", 1).await);
        network.cuts.send_replace([("a", "b"), ("b", "a")].into());
        assert!(reaches_within(&a, "b", 2).await, "{has_link}");
        sleep(Duration::from_secs(30)).await;
        assert_eq!(a.relayed(), ["b"]);
        network.cuts.send_replace([].into());
        sleep(Duration::from_secs(3)).await;
        assert!(a.relayed().is_empty());
        network.cuts.send_replace([("c", "b")].into());
        assert!(reaches_within(&a, "b", 1).await);
    }
}

#[tokio::test(start_paused = true)]
async fn two_rounds_of_probes_find_the_only_working_relay_among_six() {
    for position in 0..6 {
        let (network, [a, ..]) = start();
        let mut relays = Vec::from_iter((0..5).map(|number| format!("silent-{number}")));
        relays.insert(position, "c".to_owned());
        a.set_topology(Topology {
            relays,
            ..topology("a")
        });
        network.cuts.send_replace([("a", "b")].into());
        assert!(reaches_within(&a, "b", 5).await, "{position}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_is_silent_until_a_probe_reaches_it() {
    let (network, [a, ..]) = start();
    assert!(reaches_within(&a, "b", 1).await && !a.peer("b").is_silent());
    network.cuts.send_replace([("a", "b"), ("c", "b")].into());
    assert!(!reaches_within(&a, "b", 2).await);
    sleep(Duration::from_secs(30)).await;
    network.cuts.send_replace([].into());
    assert!(a.peer("b").is_silent());
    sleep(Duration::from_secs(1)).await;
    assert!(!a.peer("b").is_silent());
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_causes_no_probe() {
    let (network, [a, ..]) = start();
    let peer = a.peer("b");
    let polled = peer.call(Service::Shard, "".into(), Duration::from_secs(60));
    assert_eq!(polled.await, Err(peer.timed_out()));
    assert_eq!(*network.attempts(), [("a", "b")]);
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_peer_gets_probes_only_while_it_is_needed() {
    let (network, [a, ..]) = start();
    network.cuts.send_replace([("a", "b"), ("c", "b")].into());
    // Each relayed probe takes one of the relay's 20 links, so a leak would block it.
    assert!(!reaches_within(&a, "b", 120).await);
    assert!(a.relayed().is_empty() && reaches_within(&a, "c", 1).await);
    sleep(Duration::from_secs(10)).await;
    network.attempts().clear();
    sleep(Duration::from_secs(60)).await;
    assert!(network.attempts().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_relay_connects_only_to_nodes_of_its_cluster_map() {
    let (network, [a, _, c]) = start();
    c.set_topology(Topology::default());
    network.cuts.send_replace([("a", "b")].into());
    assert!(!reaches_within(&a, "b", 10).await);
    assert!(network.attempts().contains(&("a", "c")));
    assert!(!network.attempts().contains(&("c", "b")));
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_topology_sends_no_probe() {
    let (network, [a, ..]) = start();
    a.set_topology(Topology::default());
    network.cuts.send_replace([("a", "b")].into());
    assert!(!reaches_within(&a, "b", 10).await);
    assert!(network.attempts().iter().all(|call| *call == ("a", "b")));
}

#[tokio::test(start_paused = true)]
async fn a_relay_does_not_bypass_the_fence() {
    let (network, [a, b, _]) = start();
    b.fence().add([1]);
    network.cuts.send_replace([("a", "b")].into());
    assert!(!reaches_within(&a, "b", 10).await);
    assert!(a.fence().is_fenced());
}

#[tokio::test(start_paused = true)]
async fn a_relay_passes_a_generation_on() {
    let (network, [a, b, relay]) = start();
    let lineage = caucus_lineage::Lineage::default().forked(1, Default::default(), 0);
    assert!(a.fence().prepare(&lineage) && relay.fence().prepare(&lineage));
    assert!(a.fence().enter(&lineage, &[]));
    network.cuts.send_replace([("a", "b")].into());
    assert!(!reaches_within(&a, "b", 10).await);
    assert!(b.fence().is_fenced() && !relay.fence().is_fenced());
}

#[tokio::test(start_paused = true)]
async fn a_node_notices_that_its_port_is_closed() {
    let (network, [_, b, _]) = start();
    let own = Some("b".to_owned());
    b.set_topology(Topology {
        own,
        ..topology("b")
    });
    let closed = [("a", "b"), ("c", "b")];
    let isolated = [closed, [("b", "a"), ("b", "c")]].concat();
    let cases = [
        (&closed[..1], false),
        (&closed[..], true),
        (&[][..], false),
        (&isolated[..], false),
    ];
    for (cuts, is_closed) in cases {
        network.cuts.send_replace(cuts.iter().copied().collect());
        sleep(Duration::from_secs(4)).await;
        assert_eq!(b.unreachable_since().is_some(), is_closed, "{cuts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn requests_of_a_node_to_itself_do_not_hide_its_closed_port() {
    // The node keeps its configured ID, has none, or must abandon it.
    for (configured, assigned) in [(2, 2), (0, 2), (2, 4)] {
        let (network, [_, b, _]) = start_unregistered([1, configured, 3]);
        assert!(reaches_within(&b, "b", 1).await);
        assert!(b.register(assigned, bytes::Bytes::new(), None));
        let own = Some("b".to_owned());
        b.set_topology(Topology {
            own,
            ..topology("b")
        });
        network.cuts.send_replace([("a", "b"), ("c", "b")].into());
        for _ in 0..8 {
            assert!(reaches_within(&b, "b", 1).await);
            sleep(Duration::from_millis(500)).await;
        }
        assert!(b.unreachable_since().is_some(), "{configured}, {assigned}");
    }
}
