//! The traffic of each connection and of the whole node, which the four-letter commands report.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_sync::Mutex;

use super::session::ZkSession;

/// Message counts and request latencies.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Traffic {
    /// The number of messages received, including pings.
    pub(super) received: u64,
    /// The number of messages sent, including watch events.
    pub(super) sent: u64,
    /// The number of requests that have no response yet.
    pub(super) outstanding: u64,
    completed: u64,
    total: Duration,
    shortest: Option<Duration>,
    longest: Duration,
}

impl Traffic {
    fn complete(&mut self, took: Duration) {
        self.outstanding = self.outstanding.saturating_sub(1);
        self.add(&Traffic {
            completed: 1,
            total: took,
            shortest: Some(took),
            longest: took,
            ..Traffic::default()
        });
    }

    fn add(&mut self, other: &Traffic) {
        self.received += other.received;
        self.sent += other.sent;
        self.outstanding += other.outstanding;
        self.completed += other.completed;
        self.total += other.total;
        self.shortest = self.shortest.into_iter().chain(other.shortest).min();
        self.longest = self.longest.max(other.longest);
    }

    /// Returns the minimum, mean and maximum latency in milliseconds.
    pub(super) fn latency_ms(&self) -> (u128, f64, u128) {
        let mean = self.total.as_secs_f64() * 1000.0 / self.completed.max(1) as f64;
        let shortest = self.shortest.unwrap_or_default();
        (shortest.as_millis(), mean, self.longest.as_millis())
    }
}

/// The last response of a connection, other than to a ping.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastResponse {
    /// The operation code.
    pub(super) kind: i32,
    pub(super) xid: i32,
    pub(super) zxid: u64,
    pub(super) unix_ms: u64,
    pub(super) took: Duration,
}

/// The statistics of one connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConnectionStats {
    pub(super) from: SocketAddr,
    pub(super) session: u64,
    pub(super) session_timeout: Duration,
    pub(super) established_ms: u64,
    pub(super) traffic: Traffic,
    pub(super) last: Option<LastResponse>,
}

impl ConnectionStats {
    /// Creates the statistics of a connection that has completed its handshake.
    pub(super) fn new(from: SocketAddr, session: &ZkSession, now_ms: u64) -> ConnectionStats {
        ConnectionStats {
            from,
            session: session.id,
            session_timeout: session.session_timeout,
            established_ms: now_ms,
            traffic: Traffic {
                received: 1,
                sent: 1,
                ..Traffic::default()
            },
            last: None,
        }
    }

    /// Counts a completed request.
    pub(super) fn complete(&mut self, response: LastResponse) {
        self.traffic.complete(response.took);
        self.last = Some(response);
    }
}

/// The statistics of all connections of a node. Each connection has its own lock, so requests share no memory.
#[derive(Clone, Default)]
pub(super) struct Statistics(Arc<Mutex<Connections>>);

#[derive(Default)]
struct Connections {
    open: BTreeMap<u64, Arc<Mutex<ConnectionStats>>>,
    closed: Traffic,
}

/// A connection's entry in the statistics. Dropping it adds the connection's traffic to the node's totals.
pub(super) struct StatsEntry {
    all: Statistics,
    number: u64,
    own: Arc<Mutex<ConnectionStats>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}

impl Statistics {
    /// Adds the connection with this number.
    pub(super) fn open(&self, number: u64, stats: ConnectionStats) -> StatsEntry {
        let own = Arc::new(Mutex::new(stats));
        lock(&self.0).open.insert(number, own.clone());
        let all = self.clone();
        StatsEntry { all, number, own }
    }

    /// Returns the totals since the node started, and the open connections by number.
    pub(super) fn snapshot(&self) -> (Traffic, BTreeMap<u64, ConnectionStats>) {
        let all = lock(&self.0);
        let open = all.open.iter().map(|(number, own)| (*number, *lock(own)));
        let (mut total, open) = (all.closed, BTreeMap::from_iter(open));
        open.values().for_each(|stats| total.add(&stats.traffic));
        (total, open)
    }
}

impl StatsEntry {
    pub(super) fn lock(&self) -> MutexGuard<'_, ConnectionStats> {
        lock(&self.own)
    }
}

impl Drop for StatsEntry {
    fn drop(&mut self) {
        let mut all = lock(&self.all.0);
        all.open.remove(&self.number);
        all.closed.add(&Traffic {
            outstanding: 0,
            ..self.lock().traffic
        });
    }
}
