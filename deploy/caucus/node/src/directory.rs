//! The peer addresses of nodes, from the configuration and from the last cluster map that this node received.
//!
//! The addresses are persisted in the engine, because all nodes in the configuration may have left the cluster.
//!
//! A node that has moved announces its address in its registration request or in a greeting (`greeting`). The announcement
//! overrides the map while the link that carried it is open, because the map cannot change before the placement group has a
//! quorum again.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use caucus_client::PlacementClient;
use caucus_engine::{Engine, Error, Space, WriteBatch, keys};
use caucus_peer::Link;
use caucus_raft::Directory;
use caucus_ring::ClusterMap;
use caucus_sync::{ArcSwap, watch};
use prost::Message;

use crate::NodeSettings;

/// The `record` of [`keys::node`] that stores [`KnownNodes`]. This value is persisted and must never change.
const KNOWN_NODES: u8 = 2;

#[derive(Clone, PartialEq, Message)]
struct KnownNodes {
    #[prost(message, repeated, tag = "1")]
    nodes: Vec<KnownNode>,
}

#[derive(Clone, PartialEq, Message)]
struct KnownNode {
    #[prost(uint32, tag = "1")]
    node: u32,
    #[prost(string, tag = "2")]
    peer_addr: String,
    /// Whether the node has a replica of the placement group.
    #[prost(bool, tag = "3")]
    has_placement: bool,
}

/// An address that a node has announced, and that the cluster map does not have yet.
#[derive(Clone)]
struct Announcement {
    peer_addr: String,
    link: Weak<Link>,
}

impl Announcement {
    fn is_current(&self) -> bool {
        self.link.upgrade().is_some_and(|link| !link.is_gone())
    }
}

/// Peer addresses by node.
pub(crate) struct AddressBook {
    addresses: ArcSwap<HashMap<u32, String>>,
    /// At most one for each node in `addresses`.
    announcements: ArcSwap<HashMap<u32, Announcement>>,
    /// This node's ID and configured address, if the ID is known.
    own: Option<(u32, String)>,
    engine: Arc<dyn Engine>,
    /// A copy of the record in the engine.
    known: caucus_sync::Mutex<KnownNodes>,
}

impl AddressBook {
    /// Loads the addresses of the initial placement members and the persisted addresses.
    pub(crate) fn open(
        settings: &NodeSettings,
        engine: Arc<dyn Engine>,
    ) -> Result<AddressBook, Error> {
        let known = match engine.get(Space::State, &keys::node(KNOWN_NODES))? {
            Some(stored) => KnownNodes::decode(stored).map_err(|error| Error::Corruption {
                context: format!("cannot decode the stored node addresses: {error}"),
            })?,
            None => KnownNodes::default(),
        };
        let first = settings
            .voters
            .iter()
            .map(|v| (v.node, v.peer_addr.clone()));
        let later = known.nodes.iter();
        let later = later.map(|node| (node.node, node.peer_addr.clone()));
        Ok(AddressBook {
            addresses: ArcSwap::from_pointee(first.chain(later).collect()),
            announcements: ArcSwap::default(),
            own: settings
                .node
                .map(|node| (node.get(), settings.peer_addr.clone())),
            engine,
            known: caucus_sync::Mutex::new(known),
        })
    }

    /// The current addresses of the nodes that held the placement group in the last map.
    pub(crate) fn placement(&self) -> Vec<String> {
        let known = self.known.lock().expect("the mutex is not poisoned");
        let members = known.nodes.iter().filter(|node| node.has_placement);
        members.filter_map(|it| self.current(it.node)).collect()
    }

    /// Passes the current addresses of the placement members to the client.
    pub(crate) fn teach(&self, client: &PlacementClient) {
        client.learn(self.placement().iter().map(String::as_str));
    }

    /// Returns the current address of a node, including this one.
    pub(crate) fn current(&self, node: u32) -> Option<String> {
        match &self.own {
            Some((own, peer_addr)) if *own == node => Some(peer_addr.clone()),
            Some(_) | None => self.peer_addr(node),
        }
    }

    /// Returns the nodes of the last map, with their addresses in that map.
    pub(crate) fn known_nodes(&self) -> Vec<(u32, String)> {
        let known = self.known.lock().expect("the mutex is not poisoned");
        let nodes = known.nodes.iter();
        nodes.map(|it| (it.node, it.peer_addr.clone())).collect()
    }

    /// Returns the announced addresses that the map does not have yet.
    pub(crate) fn announced(&self) -> Vec<String> {
        let announcements = self.announcements.load();
        let current = announcements.values().filter(|it| it.is_current());
        current.map(|it| it.peer_addr.clone()).collect()
    }

    /// Records the address that a known node has announced on `link`; returns whether its address has changed.
    pub(crate) fn announce(&self, node: u32, peer_addr: String, link: &Arc<Link>) -> bool {
        let Some(before) = self.peer_addr(node) else {
            return false;
        };
        let has_changed = before != peer_addr;
        if has_changed {
            tracing::info!(
                node,
                from = before,
                to = peer_addr,
                "node announced a new peer address"
            );
        }
        let is_in_map = self.addresses.load().get(&node) == Some(&peer_addr);
        let announcement = Announcement {
            peer_addr,
            link: Arc::downgrade(link),
        };
        self.announcements.rcu(|announcements| {
            let mut announcements = HashMap::clone(announcements);
            match is_in_map {
                true => announcements.remove(&node),
                false => announcements.insert(node, announcement.clone()),
            };
            announcements
        });
        has_changed
    }

    /// Drops the announcements that the map has confirmed, so that later maps take precedence again.
    fn drop_confirmed(&self) {
        let addresses = self.addresses.load();
        self.announcements.rcu(|announcements| {
            let mut announcements = HashMap::clone(announcements);
            announcements
                .retain(|node, announced| addresses.get(node) != Some(&announced.peer_addr));
            announcements
        });
    }

    /// Updates and persists the addresses from each new cluster map.
    pub(crate) async fn follow(
        self: Arc<Self>,
        mut maps: watch::Receiver<Option<Arc<ClusterMap>>>,
        client: PlacementClient,
    ) {
        loop {
            let map = maps.borrow_and_update().clone();
            if let Some(map) = map {
                let mut addresses = HashMap::clone(&self.addresses.load());
                for node in map.nodes() {
                    addresses.insert(node.id.0, node.peer_address.clone());
                }
                self.addresses.store(Arc::new(addresses));
                self.drop_confirmed();
                if let Err(error) = self.keep(&map) {
                    tracing::warn!(%error, "failed to persist node addresses");
                }
                // The client has just taken the addresses of the map, which lack the announced ones.
                self.teach(&client);
            }
            if maps.changed().await.is_err() {
                return;
            }
        }
    }

    fn keep(&self, map: &ClusterMap) -> Result<(), Error> {
        let nodes = map.nodes().iter().map(|node| KnownNode {
            node: node.id.0,
            peer_addr: node.peer_address.clone(),
            has_placement: map.placement().replica_on(node.id).is_some(),
        });
        let now = KnownNodes {
            nodes: nodes.collect(),
        };
        let mut known = self.known.lock().expect("the mutex is not poisoned");
        if *known != now {
            let mut batch = WriteBatch::new();
            batch.put(Space::State, keys::node(KNOWN_NODES), now.encode_to_vec());
            self.engine.write(batch.essential())?;
            *known = now;
        }
        Ok(())
    }
}

impl Directory for AddressBook {
    fn peer_addr(&self, node: u32) -> Option<String> {
        match self.announcements.load().get(&node) {
            Some(announced) if announced.is_current() => Some(announced.peer_addr.clone()),
            Some(_) | None => self.addresses.load().get(&node).cloned(),
        }
    }
}
