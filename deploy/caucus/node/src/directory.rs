//! The peer addresses of nodes, from the configuration and from the last cluster map that this node received.
//!
//! The addresses are persisted in the engine, because all nodes in the configuration may have left the cluster.
//!
//! A node that has moved announces its address in its registration request or in a greeting (`greeting`). The announcement
//! overrides the map while the link that carried it is open, because the map cannot change before the placement group has a
//! quorum again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, RwLockReadGuard, Weak};

use caucus_engine::{Engine, Error, Space, WriteBatch, keys};
use caucus_metrics::BackgroundTask;
use caucus_node_client::PlacementClient;
use caucus_peer::Link;
use caucus_raft::Directory;
use caucus_ring::ClusterMap;
use caucus_sync::{RwLock, watch};
use prost::Message;

use crate::NodeSettings;

/// The `record` of [`keys::node`] that stores [`KnownNodes`]. This value is persisted and must never change.
const KNOWN_NODES: u8 = keys::NodeRecordId::KnownNodes as u8;
/// The maximum number of announcements from nodes that no map has listed.
const UNLISTED_MAX: usize = 1024;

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
struct Announcement {
    peer_addr: String,
    link: Weak<Link>,
}

impl Announcement {
    fn is_current(&self) -> bool {
        self.link.upgrade().is_some_and(|link| !link.is_gone())
    }
}

/// The addresses of one node.
struct AddressEntry {
    /// The address in the last map, or else in the configuration.
    mapped: String,
    /// Whether the last map has the node. Otherwise every address that the node names counts as an announcement.
    is_listed: bool,
    announced: Option<Announcement>,
}

impl AddressEntry {
    fn current_announcement(&self) -> Option<&String> {
        let announced = self.announced.as_ref().filter(|it| it.is_current());
        announced.map(|it| &it.peer_addr)
    }

    fn current(&self) -> &String {
        self.current_announcement().unwrap_or(&self.mapped)
    }
}

/// The addresses of all known nodes.
#[derive(Default)]
struct AddressTable(RwLock<HashMap<u32, AddressEntry>>);

impl AddressTable {
    fn read(&self) -> RwLockReadGuard<'_, HashMap<u32, AddressEntry>> {
        self.0.read().expect("the lock is not poisoned")
    }

    /// Takes the addresses of a map. It drops the announcements that they confirm, so that later maps take precedence.
    fn update(&self, addresses: impl Iterator<Item = (u32, String)>) {
        let mut entries = self.0.write().expect("the lock is not poisoned");
        for entry in entries.values_mut() {
            entry.is_listed = false;
        }
        for (node, mapped) in addresses {
            let announced = entries.remove(&node).and_then(|it| it.announced);
            let announced = announced.filter(|it| it.peer_addr != mapped);
            let entry = AddressEntry {
                mapped,
                is_listed: true,
                announced,
            };
            entries.insert(node, entry);
        }
    }

    /// Records an announcement. Returns the node's previous address, or `None` if the node is unknown.
    fn announce(&self, node: u32, peer_addr: String, link: Weak<Link>) -> Option<String> {
        let mut entries = self.0.write().expect("the lock is not poisoned");
        let entry = entries.get_mut(&node)?;
        let before = entry.current().clone();
        let is_unmapped = !entry.is_listed || peer_addr != entry.mapped;
        entry.announced = is_unmapped.then_some(Announcement { peer_addr, link });
        Some(before)
    }
}

/// Peer addresses by node.
pub(crate) struct AddressBook {
    addresses: AddressTable,
    /// The members that have joined after the last map. A group recovery must find them.
    unlisted: RwLock<BTreeMap<u32, Announcement>>,
    /// This node's ID and configured address, if the ID is known.
    own: Option<(u32, String)>,
    engine: Arc<dyn Engine>,
    lost: watch::Receiver<BTreeSet<u32>>,
    /// A copy of the record in the engine. Its lock is taken before that of `addresses`.
    known: caucus_sync::Mutex<KnownNodes>,
}

impl AddressBook {
    /// Loads the addresses of the initial placement members and the persisted addresses.
    pub(crate) fn open(
        settings: &NodeSettings,
        engine: Arc<dyn Engine>,
        lost: watch::Receiver<BTreeSet<u32>>,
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
        let addresses = AddressTable::default();
        addresses.update(first.chain(later));
        Ok(AddressBook {
            addresses,
            unlisted: RwLock::default(),
            own: settings
                .node
                .map(|node| (node.get(), settings.peer_addr.clone())),
            engine,
            lost,
            known: caucus_sync::Mutex::new(known),
        })
    }

    /// Passes the current addresses of the placement members of the last map to the client. The group may have moved
    /// since, so the announced addresses follow. If a recovery has fenced a member, all other nodes count as members.
    pub(crate) fn teach(&self, client: &PlacementClient) {
        // The lock is held to the end, so that an older list cannot replace a newer one.
        let known = self.known.lock().expect("the mutex is not poisoned");
        let lost = self.lost.borrow().clone();
        let has_lost_member = known
            .nodes
            .iter()
            .any(|it| it.has_placement && lost.contains(&it.node));
        let members = known
            .nodes
            .iter()
            .filter(|it| (it.has_placement || has_lost_member) && !lost.contains(&it.node));
        let mut addresses: Vec<String> = members.filter_map(|it| self.current(it.node)).collect();
        let mut announced = self.announced();
        announced.retain(|_, addr| !addresses.contains(addr));
        addresses.extend(announced.into_values());
        client.learn(addresses.iter().map(String::as_str));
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
    pub(crate) fn announced(&self) -> BTreeMap<u32, String> {
        let unlisted = self.unlisted.read().expect("the lock is not poisoned");
        let entries = self.addresses.read();
        let joined = unlisted
            .iter()
            .filter(|(node, it)| it.is_current() && !entries.contains_key(*node));
        let joined = joined.map(|(node, it)| (*node, it.peer_addr.clone()));
        let moved = entries
            .iter()
            .filter_map(|(node, it)| Some((*node, it.current_announcement()?.clone())));
        joined.chain(moved).collect()
    }

    /// Records the address that a member has announced on `link`; returns whether it has changed, or the map lacks it.
    pub(crate) fn announce(&self, node: u32, peer_addr: String, link: &Arc<Link>) -> bool {
        let link = Arc::downgrade(link);
        let Some(before) = self
            .addresses
            .announce(node, peer_addr.clone(), link.clone())
        else {
            let mut unlisted = self.unlisted.write().expect("the lock is not poisoned");
            unlisted.retain(|_, it| it.is_current());
            let has_room = node != 0 && unlisted.len() < UNLISTED_MAX;
            return has_room
                && unlisted
                    .insert(node, Announcement { peer_addr, link })
                    .is_none();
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
        has_changed || self.announced().contains_key(&node)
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
                let nodes = map.nodes().iter();
                let addresses = nodes.map(|node| (node.id.0, node.peer_address.clone()));
                self.addresses.update(addresses);
                if let Err(error) = self.keep(&map) {
                    BackgroundTask::NodeState.failed(format_args!("node addresses: {error}"));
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
        let entries = self.addresses.read();
        entries.get(&node).map(|entry| entry.current().clone())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::iter::once;

    use super::*;

    #[test]
    fn a_known_address_is_announced_if_the_last_map_lacks_its_node() {
        let table = AddressTable::default();
        for (listed, expected) in [(5, false), (1, true), (5, false)] {
            table.update(once((listed, format!("host{listed}"))));
            table.announce(5, "host5".to_owned(), Weak::new());
            assert_eq!(table.read()[&5].announced.is_some(), expected);
        }
    }

    #[test]
    fn a_concurrent_map_confirms_an_announcement() {
        thread_local! {
            static ACCESSES_LEFT: Cell<i64> = const { Cell::new(-1) };
            static TABLE: AddressTable = AddressTable::default();
        }
        fn map(address: &str) {
            TABLE.with(|table| table.update(once((1, address.to_owned()))));
        }
        caucus_sync::set_pause_hook(|_| {
            if ACCESSES_LEFT.replace(ACCESSES_LEFT.get() - 1) == 0 {
                map("new");
            }
        });
        let is_announced = || TABLE.with(|table| table.read()[&1].announced.is_some());
        for accesses in 0..6 {
            map("old");
            ACCESSES_LEFT.set(accesses);
            let before = TABLE.with(|table| table.announce(1, "new".to_owned(), Weak::new()));
            assert!(before.is_some());
            if ACCESSES_LEFT.replace(-1) >= 0 {
                map("old");
                assert!(is_announced());
                map("new");
            }
            assert!(!is_announced());
        }
    }
}
