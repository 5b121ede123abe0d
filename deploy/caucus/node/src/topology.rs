//! Enables the relays between nodes once the format level shows that all nodes support them.

use std::sync::Arc;

use caucus_peer::{Peers, Topology};
use caucus_planted as planted;
use caucus_ring::{ClusterMap, FormatLevel, Node, NodeId};
use caucus_sync::watch;

/// Passes the addresses of each cluster map to the transport.
pub(crate) async fn follow(
    node: NodeId,
    peers: Arc<Peers>,
    mut maps: watch::Receiver<Option<Arc<ClusterMap>>>,
) {
    loop {
        let map = maps.borrow_and_update().clone();
        if let Some(map) =
            map.filter(|map| map.pending().level >= FormatLevel::HoldsAndFollowing.number())
        {
            peers.set_topology(topology(node, &map));
        }
        if maps.changed().await.is_err() {
            return;
        }
    }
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
