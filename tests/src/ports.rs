//! Allocation of unused ports.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

/// The ports to allocate from. They are below Linux's ephemeral range, where an outgoing connection could take the port
/// of a node that is about to restart.
const RANGE: std::ops::Range<u32> = 11_000..31_000;
/// The distance between base ports. It exceeds the port range of a cluster.
const STEP: u32 = 200;

/// The number of its latest base ports that a process reserves.
const RESERVED_MAX: usize = 16;

static TRIED: AtomicU32 = AtomicU32::new(0);
/// Listeners on the last port of each reserved range. They keep concurrent test processes from taking the ports of nodes
/// that have not started yet, or are restarting.
static RESERVED: Mutex<VecDeque<TcpListener>> = Mutex::new(VecDeque::new());

/// Returns a base port from which `caucus dev` can bind both ports of each node.
pub fn free_base(nodes: u32) -> u16 {
    let slots = (RANGE.end - RANGE.start) / STEP;
    for _ in 0..slots {
        // Concurrent test processes start at different slots.
        let tried = TRIED.fetch_add(1, Ordering::Relaxed);
        let slot = std::process::id().wrapping_mul(31).wrapping_add(tried) % slots;
        let base =
            u16::try_from(RANGE.start + slot * STEP).expect("the range contains only valid ports");
        if let Ok(reservation) = TcpListener::bind((Ipv4Addr::LOCALHOST, base + STEP as u16 - 1))
            && (0..nodes).all(|index| is_free(base, index))
        {
            let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
            reserved.push_front(reservation);
            reserved.truncate(RESERVED_MAX);
            return base;
        }
    }
    panic!("failed to find {nodes} pairs of free ports");
}

/// Returns the ZooKeeper address of the node with this client address.
pub fn zookeeper_address(client: &str) -> SocketAddr {
    let mut address: SocketAddr = client
        .parse()
        .expect("the address is an IP address with a port");
    address.set_port(address.port() + 2);
    address
}

fn is_free(base: u16, index: u32) -> bool {
    let client = base + 10 * u16::try_from(index).expect("the node index fits in a u16");
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    bind(client).is_ok() && bind(client + 1).is_ok()
}
