//! Network fault injection between nodes: a TCP proxy in front of each node's peer port.
//!
//! ```text
//!  node 1 (127.0.0.11) ──▶ the proxy of node 2 ──▶ node 2 (127.0.0.12)
//!                            wire 1→2: node 1's requests
//!                            wire 2→1: node 2's responses on the same connection
//! ```
//!
//! A node binds its outgoing sockets to its own peer address, which lets a proxy identify the sender. Each direction of
//! each node pair is a separate wire, so partitions can be asymmetric. Data sent on a cut wire is held and delivered
//! late once the wire is healed, as with TCP. Connections that do not come from a node are unaffected.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::net::sockopt::set_socket_linger;

const CHUNK_BYTES: usize = 64 << 10;
/// The maximum number of chunks in flight in one direction of a connection.
const CHUNKS_MAX: usize = 64;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A direction: the ids of the source and the destination node.
type WireDirection = (u32, u32);

/// The proxied network between all nodes.
#[derive(Debug)]
pub struct Wires {
    shared: Arc<ProxyShared>,
    proxy_addresses: Vec<SocketAddr>,
    accept_threads: Vec<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct ProxyShared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    wires: HashMap<WireDirection, WireState>,
    connections: Vec<ProxiedConnection>,
    /// The nodes that refuse inbound connections.
    refusing: Vec<u32>,
    /// The number of connections so far, used to assign connection ids.
    connected: u64,
    is_closed: bool,
}

/// The state of one direction of a node pair.
#[derive(Debug, Default, Clone, Copy)]
struct WireState {
    is_cut: bool,
    delay: Duration,
    /// The number of chunks delivered.
    passed: u64,
    /// The number of chunks and connection attempts that had to wait for the wire to be healed.
    held: u64,
}

#[derive(Debug)]
struct ProxiedConnection {
    number: u64,
    way: WireDirection,
    ends: [TcpStream; 2],
}

/// Returns the IP address of a node's peer port. Each node has its own, so that a proxy can identify the node.
pub fn peer_ip(node: u32) -> IpAddr {
    let last = u8::try_from(10 + node).expect("the node id fits in the last octet");
    Ipv4Addr::new(127, 0, 0, last).into()
}

impl Wires {
    /// Starts proxies for the nodes that listen on these addresses, beginning with node 1.
    pub fn new(nodes: &[SocketAddr]) -> Wires {
        let shared = Arc::new(ProxyShared::default());
        let mut wires = Wires {
            shared,
            proxy_addresses: Vec::new(),
            accept_threads: Vec::new(),
        };
        for (node, inside) in (1..).zip(nodes.iter().copied()) {
            let proxy = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
            wires
                .proxy_addresses
                .push(proxy.local_addr().expect("the listener is bound"));
            let shared = Arc::clone(&wires.shared);
            let accept_thread = std::thread::spawn(move || shared.admit(node, &proxy, inside));
            wires.accept_threads.push(accept_thread);
        }
        wires
    }

    /// Returns the proxy address through which peers reach a node.
    pub fn proxy_address(&self, node: u32) -> SocketAddr {
        self.proxy_addresses[node as usize - 1]
    }

    fn change(&self, ways: &[WireDirection], mut change: impl FnMut(&mut WireState)) {
        let mut state = self.shared.lock();
        ways.iter()
            .for_each(|way| change(state.wires.entry(*way).or_default()));
        drop(state);
        self.shared.changed.notify_all();
    }

    /// Blocks all further traffic in these directions.
    pub fn cut(&self, ways: &[WireDirection]) {
        self.change(ways, |wire| wire.is_cut = true);
    }

    /// Delays all further traffic in these directions.
    pub fn delay(&self, ways: &[WireDirection], by: Duration) {
        self.change(ways, |wire| wire.delay = by);
    }

    /// Unblocks these directions and delivers the held data. Delays remain in effect.
    pub fn reopen(&self, ways: &[WireDirection]) {
        self.change(ways, |wire| wire.is_cut = false);
    }

    /// Refuses all connections to this node until the network is healed, as with a stale address. The node's outgoing
    /// connections still work.
    pub fn refuse(&self, node: u32) {
        let mut state = self.shared.lock();
        state.refusing.push(node);
        let inbound = state.connections.iter().filter(|open| open.way.1 == node);
        inbound.for_each(ProxiedConnection::reset);
    }

    /// Removes all network faults and delivers the held data.
    pub fn heal(&self) {
        self.shared.lock().refusing.clear();
        let ways: Vec<WireDirection> = self.shared.lock().wires.keys().copied().collect();
        self.change(&ways, |wire| {
            wire.is_cut = false;
            wire.delay = Duration::ZERO;
        });
    }

    /// Resets the connections that were opened in these directions and returns their number. Data held on them is lost.
    pub fn reset(&self, ways: &[WireDirection]) -> u64 {
        let mut state = self.shared.lock();
        let connections = std::mem::take(&mut state.connections);
        let (broken, kept) = connections
            .into_iter()
            .partition(|connection| ways.contains(&connection.way));
        state.connections = kept;
        let broken: Vec<ProxiedConnection> = broken;
        broken.iter().for_each(ProxiedConnection::reset);
        drop(state);
        self.shared.changed.notify_all();
        broken.len() as u64
    }

    /// Returns the number of chunks held in these directions so far.
    pub fn held(&self, ways: &[WireDirection]) -> u64 {
        self.sum(ways, |wire| wire.held)
    }

    /// Returns the number of chunks delivered in these directions so far.
    pub fn passed(&self, ways: &[WireDirection]) -> u64 {
        self.sum(ways, |wire| wire.passed)
    }

    fn sum(&self, ways: &[WireDirection], of: impl Fn(&WireState) -> u64) -> u64 {
        let state = self.shared.lock();
        ways.iter()
            .filter_map(|way| state.wires.get(way))
            .map(of)
            .sum()
    }
}

impl Drop for Wires {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.is_closed = true;
        state.connections.iter().for_each(ProxiedConnection::reset);
        drop(state);
        self.shared.changed.notify_all();
        for proxy in &self.proxy_addresses {
            // Wake the accept thread so that it sees the shutdown flag.
            let _ = TcpStream::connect_timeout(proxy, CONNECT_TIMEOUT);
        }
        for accept_thread in self.accept_threads.drain(..) {
            let _ = accept_thread.join();
        }
    }
}

impl ProxiedConnection {
    fn reset(&self) {
        for end in &self.ends {
            // The socket may be closed already.
            let _ = set_socket_linger(end, Some(Duration::ZERO));
            let _ = end.shutdown(Shutdown::Both);
        }
    }
}

impl ProxyShared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the mutex is not poisoned")
    }

    /// Accepts connections to a node.
    fn admit(self: Arc<ProxyShared>, node: u32, proxy: &TcpListener, inside: SocketAddr) {
        while let Ok((caller, from)) = proxy.accept() {
            if self.lock().is_closed {
                return;
            }
            if self.lock().refusing.contains(&node) {
                continue;
            }
            let way = (number(from.ip()), node);
            let shared = Arc::clone(&self);
            // The thread exits when the connection closes, at the latest when `Wires` is dropped.
            std::thread::spawn(move || shared.connect(way, caller, inside));
        }
    }

    /// Proxies one connection in both directions.
    fn connect(
        self: &Arc<ProxyShared>,
        way: WireDirection,
        caller: TcpStream,
        inside: SocketAddr,
    ) -> Option<()> {
        self.await_open(way)?;
        let called = TcpStream::connect_timeout(&inside, CONNECT_TIMEOUT).ok()?;
        let clone = |stream: &TcpStream| stream.try_clone().ok();
        for end in [&caller, &called] {
            end.set_nodelay(true).ok()?;
        }
        let ends = [clone(&caller)?, clone(&called)?];
        let number = self.keep(way, ends)?;
        let (from, to) = (clone(&called)?, clone(&caller)?);
        let back = Arc::clone(self);
        let responses = std::thread::spawn(move || back.carry((way.1, way.0), from, to));
        self.carry(way, caller, called);
        let _ = responses.join();
        let mut state = self.lock();
        state.connections.retain(|other| other.number != number);
        Some(())
    }

    /// Registers a connection so that it can be reset. Returns `None` after shutdown.
    fn keep(&self, way: WireDirection, ends: [TcpStream; 2]) -> Option<u64> {
        let mut state = self.lock();
        state.connected += 1;
        let number = state.connected;
        state
            .connections
            .push(ProxiedConnection { number, way, ends });
        (!state.is_closed).then_some(number)
    }

    /// Forwards one direction of a connection.
    fn carry(self: &Arc<ProxyShared>, way: WireDirection, mut from: TcpStream, to: TcpStream) {
        let (sender, pieces) = sync_channel(CHUNKS_MAX);
        let (shared, mut end) = (Arc::clone(self), to.try_clone());
        let deliver = std::thread::spawn(move || {
            if let Ok(end) = &mut end {
                shared.deliver(way, &pieces, end);
            }
        });
        let mut piece = vec![0; CHUNK_BYTES];
        while let Ok(size @ 1..) = from.read(&mut piece) {
            let due = Instant::now() + self.delay(way);
            if sender.send((due, piece[..size].to_vec())).is_err() {
                break;
            }
        }
        drop(sender);
        let _ = deliver.join();
        // Close both ends: no test needs half-open connections.
        for end in [&from, &to] {
            let _ = end.shutdown(Shutdown::Both);
        }
    }

    /// Delivers each chunk once its delay has elapsed and the wire is not cut.
    fn deliver(
        &self,
        way: WireDirection,
        pieces: &Receiver<(Instant, Vec<u8>)>,
        to: &mut TcpStream,
    ) {
        for (due, piece) in pieces {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if self.await_open(way).is_none() || to.write_all(&piece).is_err() {
                return;
            }
            self.lock().wires.entry(way).or_default().passed += 1;
        }
    }

    fn delay(&self, way: WireDirection) -> Duration {
        let state = self.lock();
        state
            .wires
            .get(&way)
            .map_or(Duration::ZERO, |wire| wire.delay)
    }

    /// Blocks while a wire is cut. Returns `None` after shutdown.
    fn await_open(&self, way: WireDirection) -> Option<()> {
        let mut state = self.lock();
        if is_cut(&state, way) {
            state.wires.entry(way).or_default().held += 1;
        }
        while is_cut(&state, way) && !state.is_closed {
            state = self.changed.wait(state).expect("the mutex is not poisoned");
        }
        (!state.is_closed).then_some(())
    }
}

fn is_cut(state: &State, way: WireDirection) -> bool {
    state.wires.get(&way).is_some_and(|wire| wire.is_cut)
}

/// Returns the id of the node with this address, or 0 if there is none.
fn number(ip: IpAddr) -> u32 {
    match ip {
        IpAddr::V4(ip) if ip.octets()[..3] == [127, 0, 0] && ip.octets()[3] > 10 => {
            u32::from(ip.octets()[3]) - 10
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait::wait_until;

    const LIMIT: Duration = Duration::from_secs(10);

    /// Returns both ends of a proxied connection from node 1 to node 2.
    fn pair(wires: &Wires, inside: &TcpListener) -> (TcpStream, TcpStream) {
        let socket = rustix::net::socket(
            rustix::net::AddressFamily::INET,
            rustix::net::SocketType::STREAM,
            None,
        );
        let socket = socket.expect("a socket");
        rustix::net::bind(&socket, &SocketAddr::new(peer_ip(1), 0))
            .expect("failed to bind the loopback address");
        rustix::net::connect(&socket, &wires.proxy_address(2))
            .expect("failed to connect to the proxy");
        let caller = TcpStream::from(socket);
        let (called, _) = inside.accept().expect("failed to accept the connection");
        for end in [&caller, &called] {
            end.set_read_timeout(Some(LIMIT)).expect("a timeout");
        }
        (caller, called)
    }

    fn write_word(to: &mut TcpStream, word: &[u8]) {
        to.write_all(word)
            .expect("failed to write to the connection");
    }

    fn read_word(from: &mut TcpStream) -> [u8; 3] {
        let mut word = [0; 3];
        from.read_exact(&mut word).expect("a word");
        word
    }

    #[test]
    fn a_wire_is_cut_in_one_direction() {
        let inside =
            TcpListener::bind((peer_ip(2), 0)).expect("failed to bind the loopback address");
        let nowhere = SocketAddr::new(peer_ip(1), 1);
        let wires = Wires::new(&[nowhere, inside.local_addr().expect("the listener is bound")]);
        let (mut caller, mut called) = pair(&wires, &inside);
        write_word(&mut caller, b"one");
        assert_eq!(&read_word(&mut called), b"one");
        wires.cut(&[(1, 2)]);
        write_word(&mut caller, b"two");
        wait_until("the wire to hold the data", LIMIT, || {
            wires.held(&[(1, 2)]) == 1
        });
        write_word(&mut called, b"six");
        assert_eq!(&read_word(&mut caller), b"six", "the other direction works");
        called.set_nonblocking(true).expect("a socket");
        assert!(called.read(&mut [0; 3]).is_err(), "data passed a cut wire");
        called.set_nonblocking(false).expect("a socket");
        wires.heal();
        assert_eq!(
            &read_word(&mut called),
            b"two",
            "held data is delivered after healing"
        );
        wait_until("both directions to be counted", LIMIT, || {
            wires.passed(&[(1, 2)]) == 2 && wires.passed(&[(2, 1)]) == 1
        });
        assert_eq!(wires.reset(&[(2, 1)]), 0, "node 2 has opened no connection");
        assert_eq!(wires.reset(&[(1, 2)]), 1);
        let ended = caller.read(&mut [0; 3]);
        assert!(!matches!(ended, Ok(1..)), "{ended:?}");
    }
}
