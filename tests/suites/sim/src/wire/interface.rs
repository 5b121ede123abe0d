//! A host's interface to the simulated network: outgoing connections and the peer port.

use std::collections::BTreeSet;
use std::io;

use caucus_peer::{Listener, Net, Socket};
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::{HostId, NetworkEvent, SimNetwork, address};
use crate::socket::SimSocket;

/// A host's network interface.
#[derive(Clone)]
pub(crate) struct HostNet {
    pub(super) wire: SimNetwork,
    pub(super) host: HostId,
}

fn host(address: &str) -> Option<HostId> {
    let (host, _) = address.strip_prefix("host-")?.split_once(':')?;
    host.parse().ok()
}

impl SimNetwork {
    /// Moves a host to another peer port, and returns its new address. The old port refuses connections.
    pub(crate) fn relocate(&self, host: HostId) -> String {
        self.lock().relocated.insert(host);
        format!("host-{host}:3")
    }

    /// Makes the name of each of two hosts lead to the other one.
    pub(crate) fn swap_addresses(&self, one: HostId, other: HostId) {
        self.lock().stale_names.extend([(one, other), (other, one)]);
    }

    /// Makes a host's name lead to the host again. Open connections keep their ends.
    pub(crate) fn update_name(&self, host: HostId) {
        self.lock().stale_names.remove(&host);
    }

    /// Returns the hosts that have an open connection from or to this host.
    pub(crate) fn connected(&self, host: HostId) -> BTreeSet<HostId> {
        let inner = self.lock();
        let own = inner.pipes.values().filter(|it| it.from == host);
        own.filter(|it| !(it.is_ended || it.is_reset || it.is_reader_closed || it.is_writer_dead))
            .map(|it| it.to)
            .collect()
    }
}

impl Net for HostNet {
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let (connected, response) = oneshot::channel();
        let mut inner = self.wire.lock();
        let to = host(&addr).filter(|host| *host < inner.machines.len());
        if let Some(to) = to {
            let due = inner.local_now() + inner.delay();
            let refused = Err(io::ErrorKind::ConnectionRefused.into());
            let reached = inner.stale_names.get(&to).copied().unwrap_or(to);
            let event = match inner.relocated.contains(&to) && addr == address(to) {
                true => NetworkEvent::Accepted(connected, refused),
                false => NetworkEvent::Syn(self.host, reached, connected),
            };
            inner.plan(due, event);
        }
        Box::pin(async move {
            let response = response.await.map_err(|_| io::ErrorKind::NotFound)?;
            Ok(Box::new(response?) as Box<dyn Socket>)
        })
    }
}

impl HostNet {
    /// Opens the peer port.
    pub(crate) fn listen(&self) -> Box<dyn Listener> {
        let (sender, arrived) = mpsc::unbounded_channel();
        self.wire.lock().machines[self.host].listener = Some(sender);
        Box::new(SimListener { arrived })
    }
}

struct SimListener {
    arrived: mpsc::UnboundedReceiver<SimSocket>,
}

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, String)>> {
        Box::pin(async move {
            let socket = self.arrived.recv().await;
            let socket = socket.ok_or(io::ErrorKind::NotConnected)?;
            Ok((Box::new(socket) as Box<dyn Socket>, "a host".to_owned()))
        })
    }
}
