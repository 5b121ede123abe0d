//! The counts of connections and the decisions that follow from them, without I/O or a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::AbortHandle;
use tokio::time::Instant;

use super::ClientPort;

/// The age at which a full port may evict a provisional connection that has no request in progress.
pub(super) const IDLE_GRACE: Duration = Duration::from_millis(100);
/// The same with a request in progress, which may include a password check.
pub(super) const BUSY_GRACE: Duration = Duration::from_secs(1);
/// The connections that an address may open beyond its limit.
pub(super) const ADDRESS_RESERVE: usize = 8;

/// The connections of all client ports of a node.
#[derive(Debug, Default)]
pub(super) struct ConnectionLedger {
    /// 0 means unlimited.
    pub(super) per_address_max: usize,
    ports: Vec<PortLedger>,
    /// An evicted connection has no entry.
    entries: BTreeMap<u64, ConnectionEntry>,
    users: BTreeMap<Arc<str>, u32>,
    last_id: u64,
}

#[derive(Debug)]
struct PortLedger {
    kind: ClientPort,
    max: usize,
    /// The open sockets, including evicted ones whose tasks have not ended yet.
    open: usize,
    all: PortOccupancy,
    by_address: BTreeMap<IpAddr, PortOccupancy>,
}

#[derive(Debug, Default)]
struct PortOccupancy {
    established: usize,
    /// The end of each connection's grace period, with its id.
    provisional: BTreeSet<(Instant, u64)>,
}

#[derive(Debug)]
struct ConnectionEntry {
    port: usize,
    from: SocketAddr,
    accepted: Instant,
    /// `None` once the connection is established.
    grace_end: Option<Instant>,
    user: Option<Arc<str>>,
    abort: AbortHandle,
}

/// The client for which a connection is established.
#[derive(Debug, Default)]
pub(super) struct ConnectionOwner {
    pub(super) user: Option<Arc<str>>,
    /// 0 means unlimited.
    pub(super) connections_max: u32,
    pub(super) is_administrator: bool,
}

/// The reason why a connection stays provisional.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionRefusal {
    Closed,
    User,
    Address(usize),
    /// The port is crowded if its reserve is nearly used up too.
    Port {
        kind: ClientPort,
        is_crowded: bool,
    },
}

impl PortOccupancy {
    fn count(&self) -> usize {
        self.established + self.provisional.len()
    }
}

impl PortLedger {
    /// The sockets beyond the limit. A port that establishes no connection can always evict one instead.
    fn reserve(&self) -> usize {
        match self.kind {
            ClientPort::Http | ClientPort::ZooKeeper => (self.max / 8).clamp(16, 256),
            ClientPort::Dns | ClientPort::Probes => 0,
        }
    }

    fn capacity(&self) -> usize {
        self.max + self.reserve()
    }

    fn update(&mut self, from: SocketAddr, change: impl Fn(&mut PortOccupancy)) {
        change(&mut self.all);
        let of_address = self.by_address.entry(from.ip()).or_default();
        change(of_address);
        if of_address.count() == 0 {
            self.by_address.remove(&from.ip());
        }
    }
}

impl ConnectionLedger {
    /// Adds a port, and returns its index.
    pub(super) fn add_port(&mut self, kind: ClientPort, max: usize) -> usize {
        self.ports.push(PortLedger {
            kind,
            max,
            open: 0,
            all: PortOccupancy::default(),
            by_address: BTreeMap::new(),
        });
        self.ports.len() - 1
    }

    /// The ports that have reached their limits, with those limits.
    pub(super) fn full_ports(&self) -> impl Iterator<Item = (ClientPort, usize)> {
        let full = self.ports.iter().filter(|port| port.open >= port.max);
        full.map(|port| (port.kind, port.max))
    }

    pub(super) fn is_full(&self, port: usize) -> bool {
        self.ports[port].open >= self.ports[port].max
    }

    /// Evicts a connection if a new one from this address needs its room. Returns the address of the evicted one.
    pub(super) fn make_room(
        &mut self,
        port: usize,
        from: SocketAddr,
        now: Instant,
    ) -> Option<SocketAddr> {
        let (port, max) = (&self.ports[port], self.per_address_max);
        let own = port.by_address.get(&from.ip());
        let (_, id) = *match own.filter(|own| max > 0 && own.count() >= max + ADDRESS_RESERVE) {
            // No grace period applies, because one address must not delay the listener.
            Some(own) => own.provisional.first()?,
            None if port.all.count() < port.capacity() => return None,
            None => port.all.provisional.first().filter(|it| it.0 <= now)?,
        };
        let evicted = self.remove(id)?;
        evicted.abort.abort();
        Some(evicted.from)
    }

    /// Adds a provisional connection and returns its id, unless the port has no room.
    pub(super) fn open(
        &mut self,
        port: usize,
        from: SocketAddr,
        abort: AbortHandle,
        now: Instant,
    ) -> Option<u64> {
        if self.ports[port].open >= self.ports[port].capacity() {
            return None;
        }
        self.ports[port].open += 1;
        self.last_id += 1;
        let entry = ConnectionEntry {
            port,
            from,
            accepted: now,
            grace_end: Some(now + IDLE_GRACE),
            user: None,
            abort,
        };
        self.insert(self.last_id, entry);
        Some(self.last_id)
    }

    /// Records a closed socket. Returns whether its connection was established.
    pub(super) fn close(&mut self, port: usize, id: u64) -> bool {
        self.ports[port].open -= 1;
        self.remove(id).is_some_and(|it| it.grace_end.is_none())
    }

    /// The grace period starts at the accept, so that a client cannot renew it.
    pub(super) fn set_busy(&mut self, id: u64, is_busy: bool) {
        if let Some(mut entry) = self.remove(id) {
            let grace = if is_busy { BUSY_GRACE } else { IDLE_GRACE };
            entry.grace_end = entry.grace_end.and(Some(entry.accepted + grace));
            self.insert(id, entry);
        }
    }

    /// Protects a connection from eviction, if its user, its address and its port are below their limits.
    pub(super) fn establish(
        &mut self,
        id: u64,
        owner: &ConnectionOwner,
    ) -> Result<(), ConnectionRefusal> {
        let entry = self.entries.get(&id).ok_or(ConnectionRefusal::Closed)?;
        if entry.grace_end.is_none() {
            return Ok(());
        }
        let held = owner.user.as_ref().and_then(|user| self.users.get(user));
        if owner.connections_max > 0 && held.is_some_and(|held| *held >= owner.connections_max) {
            return Err(ConnectionRefusal::User);
        }
        // Half of a reserve always remains for provisional connections.
        let extra = |reserve: usize| usize::from(owner.is_administrator) * reserve / 2;
        let (port, max) = (&self.ports[entry.port], self.per_address_max);
        let own = port.by_address.get(&entry.from.ip());
        if max > 0 && own.is_some_and(|own| own.established >= max + extra(ADDRESS_RESERVE)) {
            return Err(ConnectionRefusal::Address(max));
        }
        if port.all.established >= port.max + extra(port.reserve()) {
            return Err(ConnectionRefusal::Port {
                kind: port.kind,
                is_crowded: port.open + port.reserve() / 4 >= port.capacity(),
            });
        }
        let mut entry = self.remove(id).ok_or(ConnectionRefusal::Closed)?;
        (entry.grace_end, entry.user) = (None, owner.user.clone());
        self.insert(id, entry);
        Ok(())
    }

    fn insert(&mut self, id: u64, entry: ConnectionEntry) {
        self.ports[entry.port].update(entry.from, |it| match entry.grace_end {
            Some(end) => _ = it.provisional.insert((end, id)),
            None => it.established += 1,
        });
        if let Some(user) = &entry.user {
            *self.users.entry(user.clone()).or_default() += 1;
        }
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: u64) -> Option<ConnectionEntry> {
        let entry = self.entries.remove(&id)?;
        self.ports[entry.port].update(entry.from, |it| match entry.grace_end {
            Some(end) => _ = it.provisional.remove(&(end, id)),
            None => it.established -= 1,
        });
        if let Some(user) = &entry.user
            && let Some(held) = self.users.remove(user).filter(|held| *held > 1)
        {
            self.users.insert(user.clone(), held - 1);
        }
        Some(entry)
    }

    #[cfg(test)]
    pub(super) fn holds_nothing(&self) -> bool {
        let is_unused = |it: &PortLedger| it.open + it.all.count() + it.by_address.len() == 0;
        self.entries.is_empty() && self.users.is_empty() && self.ports.iter().all(is_unused)
    }
}
