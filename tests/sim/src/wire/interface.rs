//! A host's interface to the simulated network: outgoing connections and the peer port.

use std::io;

use caucus_peer::{Listener, Net, Socket};
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::{HostId, NetworkEvent, SimNetwork};
use crate::socket::SimSocket;

/// A host's network interface.
#[derive(Clone)]
pub(crate) struct HostNet {
    pub(super) wire: SimNetwork,
    pub(super) host: HostId,
}

fn host(address: &str) -> Option<HostId> {
    address
        .strip_prefix("host-")?
        .strip_suffix(":1")?
        .parse()
        .ok()
}

impl Net for HostNet {
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let (connected, answer) = oneshot::channel();
        let mut inner = self.wire.lock();
        let to = host(&addr).filter(|host| *host < inner.machines.len());
        if let Some(to) = to {
            let due = inner.local_now() + inner.delay();
            inner.plan(due, NetworkEvent::Syn(self.host, to, connected));
        }
        Box::pin(async move {
            let answer = answer.await.map_err(|_| io::ErrorKind::NotFound)?;
            Ok(Box::new(answer?) as Box<dyn Socket>)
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
