//! Discovery of new peer addresses while the catalog cannot record them.
//!
//! A node that cannot register greets its configured peers and the nodes of its last map. Each side of a greeting names
//! its own ID and address, so no address is ever attributed to a node by a third party. The response also lists the new
//! addresses that the responder has learned, and the caller greets those next. One common seed therefore connects all
//! nodes.
//!
//! The handshake of a link rejects nodes of other clusters. A new address is accepted only if the node no longer runs at
//! its previous one, so a copy of a data directory cannot displace the running original. A copy that keeps the address finds
//! another process there, and stops.
//!
//! A registered node also greets each other node and each seed until that node's map lists it. A node
//! that was down during a join therefore knows the new member when a group recovery surveys it.
//!
//! A greeting travels as a placement request that consists of field 71.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_peer::{Lane, Link, Service};
use futures::StreamExt as _;
use prost::Message;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::Error;
use crate::context::NodeContext;

/// The pause between rounds. An ordinary restart registers sooner, and sends no greeting.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of one greeting, including the time to connect.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of greetings in flight.
const GREETINGS_MAX: usize = 16;
/// The number of nodes that a registered node greets per round, so that its traffic does not grow with the cluster.
const INTRODUCTIONS_MAX: usize = 3;
/// The interval at which a running node checks which process responds at its address.
const COPY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The request and its response.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Greeting {
    /// The sender's ID; 0 in a request that only identifies the receiver.
    #[prost(uint32, tag = "1")]
    pub(crate) node: u32,
    #[prost(string, tag = "2")]
    pub(crate) peer_addr: String,
    /// In a response: the addresses that the responder knows and its map lacks.
    #[prost(string, repeated, tag = "3")]
    announced: Vec<String>,
    /// In a request: the version of the sender's stored accounts.
    #[prost(uint64, optional, tag = "4")]
    accounts_version: Option<u64>,
    /// In a response: the responder's accounts, if they are newer.
    #[prost(bytes = "bytes", tag = "5")]
    accounts: Bytes,
    /// In the response to an anonymous request: the responder's random token. Only the responder itself relies on it.
    #[prost(fixed64, optional, tag = "6")]
    process: Option<u64>,
}

impl Greeting {
    /// Whether this request only identifies the receiver.
    pub(crate) fn is_anonymous(&self) -> bool {
        *self == Greeting::default()
    }
}

#[derive(Clone, PartialEq, Message)]
struct GreetingEnvelope {
    #[prost(message, optional, tag = "71")]
    greeting: Option<Greeting>,
}

/// A member or a seed whose map may lack this node. A seed counts even after its removal, which it may have missed.
struct Introduction {
    /// The member's ID; `None` for a seed that is not a member.
    node: Option<u32>,
    seed: Option<String>,
    /// The link of the last greeting. An announcement lasts as long as its link.
    link: Option<DropGuard>,
}

impl Introduction {
    /// Returns one entry for each member except `own`, and for each seed that is not a member's address.
    fn all(own: u32, members: Vec<(u32, String)>, seeds: &[String]) -> VecDeque<Introduction> {
        let entry = |node, seed| Introduction {
            node,
            seed,
            link: None,
        };
        let mut seeds = BTreeSet::from_iter(seeds.iter().cloned());
        let members = members.into_iter();
        let mut all =
            VecDeque::from_iter(members.map(|(id, addr)| entry(Some(id), seeds.take(&addr))));
        all.retain(|it| it.node != Some(own));
        all.extend(seeds.into_iter().map(|seed| entry(None, Some(seed))));
        all
    }

    /// Forgets the ID of a removed member. Returns whether an address remains to be greeted.
    fn update(&mut self, members: &BTreeMap<u32, String>) -> bool {
        self.node = self.node.filter(|node| members.contains_key(node));
        self.node.is_some() || self.seed.is_some()
    }
}

/// Sends and answers greetings, and verifies address changes.
pub(crate) struct Greeter {
    /// This node's ID; 0 if the cluster has not assigned it before this start.
    node: u32,
    context: Arc<NodeContext>,
    /// Cancelled when another process responds as this node.
    duplicated: CancellationToken,
}

impl Greeter {
    pub(crate) fn new(context: Arc<NodeContext>) -> Arc<Greeter> {
        let node = context.settings.node.map_or(0, |node| node.get());
        Arc::new(Greeter {
            node,
            context,
            duplicated: CancellationToken::new(),
        })
    }

    /// Fails if this node already runs at its current or its previous address. Call this before any replica starts.
    pub(crate) async fn check_not_a_copy(&self) -> Result<(), Error> {
        if self.is_duplicated().await {
            return Err(self.copy_refusal());
        }
        let Some(previous) = self.previous_addr() else {
            return Ok(());
        };
        let checked = self.check_left(self.node, &previous, &self.context.settings.peer_addr);
        checked.await.map_err(Error::Refused)
    }

    /// Whether another process responds as this node at its address. The predecessor of a restarted node cannot, because it
    /// has released the data directory.
    async fn is_duplicated(&self) -> bool {
        let (context, member) = (&self.context, self.context.peers.fence().member());
        if member == 0 {
            return false;
        }
        let found = self.call_on_new_link(&context.settings.peer_addr, Greeting::default());
        found
            .await
            .is_some_and(|(it, _)| it.node == member && it.process != Some(context.process))
    }

    fn copy_refusal(&self) -> Error {
        Error::Refused(format!(
            "this node is already running at {}, so one of the two processes uses a copy of its data directory; do not start \
             a copy, and add a node with an empty data directory instead",
            self.context.settings.peer_addr
        ))
    }

    /// Completes with the reason to stop once another process responds as this node.
    pub(crate) fn duplicated(&self) -> impl Future<Output = Error> + Send + use<> {
        let (duplicated, refusal) = (self.duplicated.clone(), self.copy_refusal());
        async move {
            duplicated.cancelled().await;
            refusal
        }
    }

    /// Returns this node's address in its last map, if that differs from the configured one.
    fn previous_addr(&self) -> Option<String> {
        let mut known = self.context.book.known_nodes().into_iter();
        let (_, addr) = known.find(|(node, _)| *node == self.node)?;
        Some(addr).filter(|addr| *addr != self.context.settings.peer_addr)
    }

    /// Announces this node, and looks for a copy of it. Runs until the future is dropped.
    pub(crate) async fn run(&self) {
        let announcing = async {
            self.greet_until_registered().await;
            self.context.registration.registered().await;
            self.introduce().await;
        };
        let checking = async {
            sleep(COPY_CHECK_INTERVAL).await;
            while !self.is_duplicated().await {
                sleep(COPY_CHECK_INTERVAL).await;
            }
            self.duplicated.cancel();
        };
        futures::future::join(announcing, checking).await;
    }

    /// Greets the other nodes in turn, until the map of each has this node's address. Later members start with such a map.
    async fn introduce(&self) {
        let has_map = || {
            let serving = self.context.roles.0.load();
            serving
                .as_ref()
                .is_some_and(|serving| serving.router.map().is_some())
        };
        while !has_map() || self.context.book.known_nodes().is_empty() {
            sleep(ROUND_INTERVAL).await;
        }
        let (book, own) = (&self.context.book, self.context.registration.node());
        let mut pending = Introduction::all(own, book.known_nodes(), &self.context.settings.seeds);
        while !pending.is_empty() {
            let round = Vec::from_iter(pending.drain(..pending.len().min(INTRODUCTIONS_MAX)));
            let greetings = round.into_iter().map(|it| self.introduce_to(it));
            let unconfirmed = futures::future::join_all(greetings).await;
            pending.extend(unconfirmed.into_iter().flatten());
            sleep(ROUND_INTERVAL).await;
            let members = BTreeMap::from_iter(book.known_nodes());
            pending.retain_mut(|it| it.update(&members));
        }
    }

    /// Greets a node. Returns its entry, unless its map has this node's address.
    async fn introduce_to(&self, mut target: Introduction) -> Option<Introduction> {
        let addr = match target.node {
            Some(node) => self.context.book.current(node)?,
            None => target.seed.clone()?,
        };
        match self.call_on_new_link(&addr, self.own_greeting()).await {
            Some((response, link)) if target.node.is_none_or(|node| node == response.node) => {
                drop(target.link.replace(link));
                let own = &self.context.settings.peer_addr;
                response.announced.contains(own).then_some(target)
            }
            Some(_) | None => Some(target),
        }
    }

    async fn greet_until_registered(&self) {
        // A node without a cluster ID has not been a member.
        if self.node == 0 || self.context.peers.cluster_id().is_empty() {
            return;
        }
        let mut hints = BTreeSet::new();
        // A node that has moved greets at least once, because a running node may know no other placement member.
        if self.previous_addr().is_some() {
            hints = self.greet_all(hints).await;
        }
        let registered = || timeout(ROUND_INTERVAL, self.context.registration.registered());
        while registered().await.is_err() {
            hints = self.greet_all(hints).await;
        }
    }

    /// Runs one round. Returns the addresses that the responses have listed.
    async fn greet_all(&self, mut addrs: BTreeSet<String>) -> BTreeSet<String> {
        addrs.extend(self.context.settings.seeds.iter().cloned());
        let known = self.context.book.known_nodes().into_iter();
        let others = known.filter(|(node, _)| *node != self.node);
        addrs.extend(others.filter_map(|(node, _)| self.context.book.current(node)));
        addrs.remove(&self.context.settings.peer_addr);
        let greetings = futures::stream::iter(addrs).map(|addr| self.greet(addr));
        let hints = greetings.buffer_unordered(GREETINGS_MAX);
        hints.flat_map(futures::stream::iter).collect().await
    }

    async fn greet(&self, addr: String) -> Vec<String> {
        let request = Greeting {
            accounts_version: self.context.last_known.accounts_version(),
            ..self.own_greeting()
        };
        let Some((response, link)) = self.call(&addr, request).await else {
            return Vec::new();
        };
        self.context.last_known.adopt(response.accounts);
        // The copy is refused when it registers.
        _ = self.accept(response.node, response.peer_addr, &link).await;
        response.announced
    }

    async fn call(&self, addr: &str, request: Greeting) -> Option<(Greeting, Arc<Link>)> {
        let exchange = async {
            let peer = self.context.peers.peer(addr);
            if let Ok(lane) = peer.lane().await
                && let Some(response) = send(&lane, request.clone()).await
            {
                return Some((response, lane.link().clone()));
            }
            // The response names its sender, so any node may respond.
            let lane = peer.lane_to_other_node().await?;
            Some((send(&lane, request).await?, lane.link().clone()))
        };
        timeout(TIMEOUT, exchange).await.ok().flatten()
    }

    /// Avoids the shared link, which may predate the registration or lead to an earlier holder of the address.
    async fn call_on_new_link(
        &self,
        addr: &str,
        request: Greeting,
    ) -> Option<(Greeting, DropGuard)> {
        let exchange = async {
            let lane = self.context.peers.peer(addr).own_lane().await.ok()?;
            let link = lane.link().close_on_drop();
            Some((send(&lane, request).await?, link))
        };
        timeout(TIMEOUT, exchange).await.ok().flatten()
    }

    fn own_greeting(&self) -> Greeting {
        Greeting {
            node: self.context.registration.node(),
            peer_addr: self.context.settings.peer_addr.clone(),
            ..Greeting::default()
        }
    }

    /// Returns the encoded response to a member's greeting.
    pub(crate) fn respond(&self, request: &Greeting) -> Bytes {
        let version = request.accounts_version;
        let accounts = version.map(|version| self.context.last_known.accounts_after(version));
        let mut announced = self.context.book.announced();
        let claim = (request.node, request.peer_addr.clone());
        if request.node != 0 && !self.context.book.known_nodes().contains(&claim) {
            announced.insert(claim.0, claim.1);
        }
        encode(Greeting {
            announced: announced.into_values().collect(),
            process: request.is_anonymous().then_some(self.context.process),
            accounts: accounts.unwrap_or_default(),
            ..self.own_greeting()
        })
    }

    /// Returns the address at which a node is believed to run, if that is not `claimed`.
    pub(crate) fn other_addr(&self, node: u32, claimed: &str) -> Option<String> {
        self.context
            .book
            .current(node)
            .filter(|addr| addr != claimed)
    }

    /// Uses the address that a member has named on `link`, unless the member still runs at another address.
    pub(crate) async fn accept(
        &self,
        node: u32,
        peer_addr: String,
        link: &Arc<Link>,
    ) -> Result<(), String> {
        if let Some(previous) = self.other_addr(node, &peer_addr) {
            self.check_left(node, &previous, &peer_addr).await?;
        }
        self.announce(node, peer_addr, link);
        Ok(())
    }

    /// Uses an address without verifying it.
    pub(crate) fn announce(&self, node: u32, peer_addr: String, link: &Arc<Link>) {
        if self.context.book.announce(node, peer_addr, link) {
            self.context.book.teach(&self.context.client);
        }
    }

    /// Fails if a process at `previous` is `node` and does not claim the address `claimed`. Both addresses may lead to the
    /// same process.
    async fn check_left(&self, node: u32, previous: &str, claimed: &str) -> Result<(), String> {
        match self.call(previous, Greeting::default()).await {
            Some((found, _)) if found.node == node && found.peer_addr != claimed => Err(format!(
                "node {node} is already running at {previous}, so the node at {claimed} uses a copy of its data \
                 directory; do not start a copy, and add a node with an empty data directory instead"
            )),
            Some(_) | None => Ok(()),
        }
    }
}

async fn send(lane: &Lane, request: Greeting) -> Option<Greeting> {
    let response = lane.request(Service::Placement, encode(request)).ok()?;
    GreetingEnvelope::decode(response.await.ok()?)
        .ok()?
        .greeting
}

fn encode(greeting: Greeting) -> Bytes {
    let greeting = Some(greeting);
    GreetingEnvelope { greeting }.encode_to_vec().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_greeted_even_after_their_removal() {
        let members = [1, 2, 3, 5].map(|node| (node, format!("host{node}")));
        let seeds = ["host1", "host2", "host4", "host5"].map(str::to_owned);
        let mut pending = Introduction::all(5, members.to_vec(), &seeds);
        assert_eq!(pending.len(), 4);
        let remaining = BTreeMap::from([members[0].clone(), members[3].clone()]);
        pending.retain_mut(|it| it.update(&remaining));
        let targets = pending
            .iter()
            .map(|it| (it.node, it.seed.as_deref().unwrap()));
        assert!(targets.eq([(Some(1), "host1"), (None, "host2"), (None, "host4")]));
    }
}
