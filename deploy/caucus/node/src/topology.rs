//! Enables the relays between nodes and the checks of recipients once the format level shows that all nodes support them.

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
        if let Some(map) = &map {
            peers.set_recipients(recipients(map));
        }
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

/// Returns the nodes that links are expected to reach, with their addresses.
pub(crate) fn recipients(map: &ClusterMap) -> Vec<(u32, String)> {
    let is_enabled = map.pending().supports(FormatLevel::Release0_6)
        && !planted::is(planted::RECIPIENT_NOT_CHECKED);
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

#[cfg(test)]
mod tests {
    use caucus_ring::{
        ClusterId, Epoch, Group, GroupId, GroupState, MapContent, PendingChanges, Roles, Rules,
    };

    use super::*;

    fn map(level: FormatLevel) -> ClusterMap {
        let content = MapContent {
            splits: Default::default(),
            epoch: Epoch(1),
            cluster_id: ClusterId([7; 16]),
            vnodes: 64,
            rules: Rules::default(),
            nodes: vec![Node {
                id: NodeId(1),
                peer_address: "one:7401".to_owned(),
                client_address: "one:7400".to_owned(),
                zone: String::new(),
                roles: Roles::ALL,
            }],
            groups: Vec::new(),
            placement: Group {
                id: GroupId::PLACEMENT,
                state: GroupState::Active,
                replicas: Vec::new(),
            },
            owners: vec![GroupId::PLACEMENT; 64],
            pending: PendingChanges {
                level: level.number(),
                ..PendingChanges::default()
            },
        };
        ClusterMap::new(content).unwrap()
    }

    #[test]
    fn recipients_are_checked_from_level_14() {
        assert!(recipients(&map(FormatLevel::Release0_5)).is_empty());
        let expected = [(1, "one:7401".to_owned())];
        assert_eq!(recipients(&map(FormatLevel::Release0_6)), expected);
    }
}
