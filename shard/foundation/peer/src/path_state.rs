//! The current path to each peer, and the relays to choose from. [`crate::paths`] updates them.

use std::sync::{Arc, MutexGuard, Weak};

use bytes::Bytes;
use caucus_sync::atomic::{AtomicBool, AtomicUsize};
use caucus_sync::{Mutex, watch};
use tokio::time::Instant;

use crate::overdue::{Overdue, SILENT_TICKS};
use crate::{Frame, Link, Service};

/// The ticks without a response after which a peer gets a ping. A long poll has no response either.
const PING_TICKS: u32 = 3;
/// The ticks without a connection after which the path is probed.
const DIAL_TICKS: u32 = 2;

/// The peer addresses of a cluster whose nodes all support relays.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topology {
    /// All nodes. A relay connects to no other address.
    pub nodes: Vec<String>,
    /// The other nodes through which this one may connect.
    pub relays: Vec<String>,
    /// This node, if it should check that others can reach it.
    pub own: Option<String>,
}

/// The state that the paths of a node share.
#[derive(Debug, Default)]
pub(crate) struct Paths {
    pub(crate) topology: Mutex<Arc<Topology>>,
    pub(crate) inbound: Overdue,
    pub(crate) unreachable_since: Mutex<Option<Instant>>,
}

/// The address of a relay, or `None` for the direct path.
pub(crate) type Via = Option<Arc<str>>;

/// The path to one peer.
#[derive(Debug, Default)]
pub(crate) struct PeerPath {
    pub(crate) via: watch::Sender<Via>,
    pub(crate) response: Arc<Overdue>,
    pub(crate) connection: Overdue,
    links: Mutex<Vec<(Weak<Link>, Via)>>,
    pub(crate) is_probing: AtomicBool,
    /// The index of the relay with which the next round of probes starts.
    pub(crate) next_relay: AtomicUsize,
}

impl PeerPath {
    pub(crate) fn track(&self, link: &Arc<Link>, via: Via) {
        self.open_links().push((Arc::downgrade(link), via));
    }

    /// Closes the links of an earlier path, and returns the others.
    pub(crate) fn open_links(&self) -> MutexGuard<'_, Vec<(Weak<Link>, Via)>> {
        let mut links = self.links.lock().expect("the mutex is not poisoned");
        links.retain(|(link, via)| {
            link.upgrade().is_some_and(|link| {
                if *via != *self.via.borrow() {
                    link.close();
                }
                !link.is_gone()
            })
        });
        links
    }

    /// Counts a tick, and returns whether the path is in doubt.
    pub(crate) fn tick(&self) -> bool {
        let link = self
            .open_links()
            .first()
            .and_then(|(link, _)| link.upgrade());
        let (silent, dialing) = (self.response.tick(), self.connection.tick());
        if let Some(link) = link.filter(|_| silent == PING_TICKS) {
            // A link that closes instead is connected again by its next caller.
            let _ = link.send_now(Frame::new(Service::Relay, 0, Bytes::new()));
        }
        silent >= SILENT_TICKS || dialing >= DIAL_TICKS
    }
}
