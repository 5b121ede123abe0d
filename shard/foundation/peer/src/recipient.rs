//! Verifies that a link has reached the node to which its address belongs. A stale host name may lead to another node.
//!
//! ```text
//!   caller ── hello, Relay{address, its nodes in the map} ──▶ node
//!          ◀── Relay{} ────────────────────────────────────── if the node has one of these IDs, or advertises the address
//!          ◀── Relay{its own address and ID} ──────────────── otherwise; the node discards all later frames
//! ```
//!
//! The caller does not wait for the response. After a mismatch it closes the link, and its next link resolves the name again.
//! An open link is checked again when the map changes the nodes of its address. An address outside the map is not checked.
//!
//! The check is a ping with a body.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, OnceLock, Weak};

use bytes::Bytes;
use caucus_metrics::metrics::counter;
use caucus_sync::Mutex;
use prost::Message;

use crate::{Frame, Hello, Link, Service};

caucus_metrics::table! {
    /// Links that this node closed because their address led to the wrong node
    pub(crate) WRONG_RECIPIENTS = describe_counter "caucus_peer_wrong_recipients_total" in Count;
}

/// The frame ID of a check that precedes all requests of its link. A ping has the ID 0.
pub(crate) const FIRST_CHECK: u64 = 1;
/// The frame ID of any other check.
const LATER_CHECK: u64 = 2;

/// In a check: the dialed address and the expected nodes. In a rejection: the responder's address and ID.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Recipient {
    #[prost(string, tag = "1")]
    pub(crate) addr: String,
    /// A replacement shares its address with its predecessor until that node is removed.
    #[prost(uint32, repeated, tag = "2")]
    pub(crate) nodes: Vec<u32>,
}

/// The expected recipients of this process's links.
pub(crate) struct Recipients {
    own_addr: OnceLock<String>,
    table: Mutex<RecipientTable>,
}

#[derive(Default)]
struct RecipientTable {
    nodes: BTreeMap<String, Vec<u32>>,
    links: Vec<(Weak<Link>, Arc<str>)>,
}

impl RecipientTable {
    fn check(&self, link: &Link, addr: &str, id: u64) {
        if let Some(nodes) = self.nodes.get(addr).cloned() {
            let addr = addr.to_owned();
            let body = Recipient { addr, nodes }.encode_to_vec().into();
            // A closed link needs no check.
            _ = link.send_now(Frame::new(Service::Relay, id, body));
        }
    }
}

impl Recipients {
    /// Also registers the counter, so that its first increase is visible.
    pub(crate) fn new() -> Recipients {
        _ = counter!(WRONG_RECIPIENTS);
        Recipients {
            own_addr: OnceLock::new(),
            table: Mutex::default(),
        }
    }

    /// Checks a link that has sent only its hello, and keeps it for later checks.
    pub(crate) fn verify(&self, link: &Arc<Link>, addr: &Arc<str>) {
        let mut table = self.lock();
        table.links.retain(|(link, _)| link.strong_count() > 0);
        table.links.push((Arc::downgrade(link), addr.clone()));
        table.check(link, addr, FIRST_CHECK);
    }

    pub(crate) fn set_own_addr(&self, addr: &str) {
        self.own_addr.get_or_init(|| addr.to_owned());
    }

    /// Replaces the table, and checks the open links whose entry has changed.
    pub(crate) fn set_members(&self, members: impl IntoIterator<Item = (u32, String)>) {
        let mut nodes = BTreeMap::<String, Vec<u32>>::new();
        for (node, addr) in members {
            nodes.entry(addr).or_default().push(node);
        }
        let mut table = self.lock();
        let before = std::mem::replace(&mut table.nodes, nodes);
        for (link, addr) in &table.links {
            let has_changed = before.get(&**addr) != table.nodes.get(&**addr);
            if let Some(link) = link.upgrade().filter(|_| has_changed) {
                table.check(&link, addr, LATER_CHECK);
            }
        }
    }

    /// Returns the body of the rejection, if a ping is a check for another node than the sender of `ours`.
    pub(crate) fn reject_check(&self, ping: &Frame, ours: &Hello) -> Option<Bytes> {
        let expected = Recipient::decode(ping.body.clone()).ok();
        let expected = expected.filter(|it| !it.nodes.is_empty())?;
        let addr = self.own_addr.get()?;
        if *addr == expected.addr || expected.nodes.iter().any(|node| ours.is_from(*node)) {
            return None;
        }
        let (addr, nodes) = (addr.clone(), vec![ours.sender()]);
        Some(Recipient { addr, nodes }.encode_to_vec().into())
    }

    fn lock(&self) -> MutexGuard<'_, RecipientTable> {
        self.table.lock().expect("the mutex is not poisoned")
    }
}
