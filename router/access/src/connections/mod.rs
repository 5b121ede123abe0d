//! The connection limits of all client ports: per port, per address and per user.
//!
//! ```text
//!  accept ─▶ provisional ── a user's request, below all limits ─▶ established
//!                 └─ evicted when a new connection needs its room
//! ```
//!
//! The rules are in router/protocols/client-connections.md.

mod ledger;
mod slot;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_sync::Mutex;
use caucus_tls::LogBudget;
use futures::FutureExt as _;
use futures::future::{AbortHandle, AbortRegistration, Abortable};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use self::ledger::ConnectionLedger;
pub use self::slot::ConnectionSlot;
use crate::log_disconnect;
use crate::metrics::LIMITS_EVICTIONS_TOTAL;

/// The interval at which a full port checks for the end of a grace period.
const EVICTION_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A kind of listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientPort {
    /// HTTP and gRPC.
    Http,
    /// ZooKeeper.
    ZooKeeper,
    /// DNS over TCP.
    Dns,
    /// A port that serves only probes and metrics. Its limit is fixed.
    Probes,
}

impl ClientPort {
    /// The name in logs and metrics, and the configuration section with the port's `connections_max`.
    fn name(self) -> &'static str {
        match self {
            ClientPort::Http => "http",
            ClientPort::ZooKeeper => "zookeeper",
            ClientPort::Dns => "dns",
            ClientPort::Probes => "probes",
        }
    }
}

/// The client connections of a node. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct ClientConnections(Arc<SharedConnections>);

#[derive(Debug, Default)]
struct SharedConnections {
    ledger: Mutex<ConnectionLedger>,
    /// Wakes the listeners when any socket closes.
    closed: Notify,
    /// Wakes the waiting requests when an established connection closes.
    released: Notify,
    limit_log: LogBudget,
    refusal_log: LogBudget,
}

impl ClientConnections {
    /// `per_address_max` limits the connections of one IP address to each port; 0 means unlimited.
    pub fn new(per_address_max: usize) -> ClientConnections {
        let connections = ClientConnections::default();
        connections.ledger().per_address_max = per_address_max;
        connections
    }

    /// Registers a listener with its limit.
    pub fn port(&self, kind: ClientPort, connections_max: usize) -> PortLimiter {
        PortLimiter {
            connections: self.clone(),
            index: self.ledger().add_port(kind, connections_max),
            kind,
        }
    }

    /// The settings whose limits are reached, each with its effective value.
    pub fn reached_limits(&self) -> Vec<String> {
        let ledger = self.ledger();
        let full = ledger.full_ports().filter(|it| it.0 != ClientPort::Probes);
        full.map(|(kind, max)| format!("`{}.connections_max` ({max})", kind.name()))
            .collect()
    }

    fn ledger(&self) -> MutexGuard<'_, ConnectionLedger> {
        self.0.ledger.lock().expect("the mutex is not poisoned")
    }
}

/// Admits the connections of one listener.
#[derive(Debug)]
pub struct PortLimiter {
    connections: ClientConnections,
    index: usize,
    kind: ClientPort,
}

impl PortLimiter {
    /// Admits an accepted socket. A full port first evicts a provisional connection, which takes up to a second.
    pub async fn admit(&self, from: SocketAddr) -> ConnectionPermit {
        loop {
            let closed = self.connections.0.closed.notified();
            if let Some(permit) = self.try_admit(from) {
                return permit;
            }
            _ = timeout(EVICTION_CHECK_INTERVAL, closed).await;
        }
    }

    /// Like [`admit`](Self::admit), but returns `None` instead of waiting.
    pub fn try_admit(&self, from: SocketAddr) -> Option<ConnectionPermit> {
        let (abort, registration) = AbortHandle::new_pair();
        let (now, port) = (Instant::now(), self.kind.name());
        let mut ledger = self.connections.ledger();
        let evicted = ledger.make_room(self.index, from, now);
        let id = ledger.open(self.index, from, abort, now);
        let is_full = ledger.is_full(self.index);
        drop(ledger);
        if is_full && self.connections.0.limit_log.admit(None, port).is_some() {
            tracing::warn!(port, "a client port has reached its connection limit");
        }
        if let Some(evicted) = evicted {
            metrics::counter!(LIMITS_EVICTIONS_TOTAL, "port" => port).increment(1);
            let reason = "evicted at the connection limit of its port or its address";
            log_disconnect(port, evicted, reason);
        }
        let socket = CountedSocket {
            id: id?,
            port: self.index,
            connections: self.connections.clone(),
        };
        Some(ConnectionPermit {
            socket,
            registration,
        })
    }
}

/// Counts a connection against the limits until it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    socket: CountedSocket,
    registration: AbortRegistration,
}

impl ConnectionPermit {
    /// Returns the handle through which the protocol server establishes the connection.
    pub fn slot(&self) -> ConnectionSlot {
        ConnectionSlot::new(self.socket.connections.clone(), self.socket.id)
    }

    /// Runs the future that owns the socket. An eviction drops it.
    pub fn run(self, serving: impl Future<Output = ()>) -> impl Future<Output = ()> {
        let socket = self.socket;
        Abortable::new(serving, self.registration).map(move |_| drop(socket))
    }
}

#[derive(Debug)]
struct CountedSocket {
    connections: ClientConnections,
    port: usize,
    id: u64,
}

impl Drop for CountedSocket {
    fn drop(&mut self) {
        let was_established = self.connections.ledger().close(self.port, self.id);
        self.connections.0.closed.notify_waiters();
        if was_established {
            self.connections.0.released.notify_waiters();
        }
    }
}
