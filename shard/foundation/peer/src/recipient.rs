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
//! The check is a ping with a body, so an earlier release confirms it.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use caucus_metrics::metrics::counter;
use caucus_planted::Mark;
use caucus_sync::Mutex;
use prost::Message;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use crate::{Frame, Lane, Link, Peers, Service};

caucus_metrics::table! {
    /// Links that this node closed because their address led to the wrong node
    WRONG_RECIPIENTS = describe_counter "caucus_peer_wrong_recipients_total" in Count;
}

/// The frame ID of a check that precedes all requests of its link. A ping has the ID 0.
const FIRST_CHECK: u64 = 1;
/// The frame ID of any other check.
const LATER_CHECK: u64 = 2;
/// How long calls fail fast after a mismatch.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// In a check: the dialed address and the expected nodes. In a rejection: the responder's address and ID.
#[derive(Clone, PartialEq, Eq, Message)]
struct Recipient {
    #[prost(string, tag = "1")]
    addr: String,
    /// A replacement shares its address with its predecessor until that node is removed.
    #[prost(uint32, repeated, tag = "2")]
    nodes: Vec<u32>,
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

    fn lock(&self) -> MutexGuard<'_, RecipientTable> {
        self.table.lock().expect("the mutex is not poisoned")
    }
}

impl Peers {
    /// Sets this node's advertised address. Until the first call, this node confirms every check.
    pub fn set_own_addr(&self, addr: &str) {
        let own_addr = &self.dialer.recipients.own_addr;
        own_addr.get_or_init(|| addr.to_owned());
    }

    /// Sets the IDs and addresses of the cluster's nodes. Until the first call, this node checks no link.
    pub fn set_recipients(&self, members: impl IntoIterator<Item = (u32, String)>) {
        let mut nodes = BTreeMap::<String, Vec<u32>>::new();
        for (node, addr) in members {
            nodes.entry(addr).or_default().push(node);
        }
        let mut table = self.dialer.recipients.lock();
        let before = std::mem::replace(&mut table.nodes, nodes);
        for (link, addr) in &table.links {
            let has_changed = before.get(&**addr) != table.nodes.get(&**addr);
            if let Some(link) = link.upgrade().filter(|_| has_changed) {
                table.check(&link, addr, LATER_CHECK);
            }
        }
    }

    /// Returns the body of the rejection, if a ping is a check for another node.
    pub(crate) fn reject_check(&self, ping: &Frame) -> Option<Bytes> {
        let expected = Recipient::decode(ping.body.clone()).ok();
        let expected = expected.filter(|it| !it.nodes.is_empty())?;
        let (addr, ours) = (self.dialer.recipients.own_addr.get()?, self.dialer.hello());
        if *addr == expected.addr || expected.nodes.iter().any(|node| ours.is_from(*node)) {
            return None;
        }
        let (addr, nodes) = (addr.clone(), vec![ours.sender()]);
        Some(Recipient { addr, nodes }.encode_to_vec().into())
    }
}

/// The result of the latest check of one address, if that check has failed.
#[derive(Default)]
pub(crate) struct LastMismatch(Mutex<Option<Mismatch>>);

struct Mismatch {
    reached: Recipient,
    at: Instant,
    /// An unchecked lane to the address.
    lane: Option<(Lane, DropGuard)>,
}

impl Mismatch {
    fn reason(&self) -> String {
        let Recipient { addr, nodes } = &self.reached;
        match nodes[..] {
            [node] if node != 0 => {
                format!("the address leads to node {node}, which advertises {addr}")
            }
            _ => format!("the address leads to a joining node, which advertises {addr}"),
        }
    }
}

impl LastMismatch {
    /// Handles the response to a ping or a check. Returns `false` if the link must close.
    pub(crate) fn on_response(&self, addr: &str, link: &Link, response: Frame) -> bool {
        if response.id == 0 {
            return true;
        }
        let mut last = self.lock();
        if response.body.is_empty() {
            if last.take().is_some() {
                tracing::info!(addr, "the address of a peer leads to the right node again");
            }
            return true;
        }
        counter!(WRONG_RECIPIENTS).increment(1);
        Mark::WrongRecipient.reach();
        let reached = Recipient::decode(response.body).unwrap_or_default();
        let same = last.take().filter(|it| it.reached == reached);
        let is_new = same.is_none();
        let mismatch = last.insert(Mismatch {
            reached,
            at: Instant::now(),
            lane: same.and_then(|it| it.lane),
        });
        let reason = mismatch.reason();
        if is_new {
            tracing::warn!(
                addr,
                reason,
                "a peer link reached the wrong node; resolving the address again"
            );
        }
        if response.id == FIRST_CHECK {
            link.set_unsent(reason);
        }
        false
    }

    /// Returns the reason for which calls currently fail fast.
    pub(crate) fn backoff(&self) -> Option<String> {
        let last = self.lock();
        let recent = last.as_ref().filter(|it| it.at.elapsed() < RETRY_AFTER);
        recent.map(Mismatch::reason)
    }

    /// Returns `None` without a mismatch, and otherwise the unchecked lane if it is open.
    pub(crate) fn lane(&self) -> Option<Option<Lane>> {
        let lane = self.lock().as_ref()?.lane.as_ref().map(|it| it.0.clone());
        Some(lane.filter(|lane| !lane.link.is_gone()))
    }

    /// Keeps an unchecked lane open for as long as the mismatch lasts.
    pub(crate) fn keep(&self, lane: &Lane) {
        let guard = lane.link.close_on_drop();
        if let Some(mismatch) = self.lock().as_mut() {
            mismatch.lane = Some((lane.clone(), guard));
        }
    }

    pub(crate) fn clear(&self) {
        *self.lock() = None;
    }

    fn lock(&self) -> MutexGuard<'_, Option<Mismatch>> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}
