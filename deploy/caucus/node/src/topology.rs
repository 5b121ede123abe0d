//! Configures the transport from the cluster map: its relays, the recipients of its links and its protocol versions.

use std::sync::Arc;

use caucus_peer::{Peers, Topology};
use caucus_planted as planted;
use caucus_ring::{ClusterMap, Node, NodeId};
use caucus_sync::watch;

use crate::floor;

/// Passes the addresses of each cluster map to the transport.
pub(crate) async fn follow(
    node: NodeId,
    peers: Arc<Peers>,
    mut maps: watch::Receiver<Option<Arc<ClusterMap>>>,
) {
    loop {
        let map = maps.borrow_and_update().clone();
        if let Some(map) = map {
            peers.accept_previous_release(floor::admits_previous_release(map.pending().level));
            peers.set_recipients(recipients(&map));
            peers.set_topology(topology(node, &map));
        }
        if maps.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the nodes that links are expected to reach, with their addresses.
pub(crate) fn recipients(map: &ClusterMap) -> Vec<(u32, String)> {
    let is_enabled = !planted::is(planted::RECIPIENT_NOT_CHECKED);
    let nodes = map.nodes().iter().filter(|_| is_enabled);
    nodes.map(|it| (it.id.0, it.peer_address.clone())).collect()
}

fn topology(node: NodeId, map: &ClusterMap) -> Topology {
    let address = |node: &Node| node.peer_address.clone();
    // Only a node with replicas can lead, and every leader has links to some of these nodes.
    let stateful = map
        .nodes()
        .iter()
        .filter(|it| it.roles.shard || it.roles.placement);
    let is_relay = |it: &&Node| it.id != node && !planted::is(planted::CUT_LINK_NOT_RELAYED);
    Topology {
        nodes: map.nodes().iter().map(address).collect(),
        relays: stateful.clone().filter(is_relay).map(address).collect(),
        own: stateful.clone().find(|it| it.id == node).map(address),
    }
}
