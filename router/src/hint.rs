//! Node hints: the node that serves a key without forwarding the request.
//!
//! A hint only saves a hop. Any node serves any request, so a stale hint is harmless.

use std::sync::Arc;

use caucus_ring::{ClusterMap, NodeId};

use crate::Router;
use crate::route::RoutingTable;

/// Another node that leads the group of a key and serves clients.
#[derive(Debug)]
pub struct NodeHint {
    /// The node.
    pub node: NodeId,
    /// The length of the key's prefix that ends with its routing key.
    pub prefix_bytes: usize,
    /// Whether other keys with that routing key belong to other groups.
    pub is_split: bool,
    map: Arc<ClusterMap>,
}

impl NodeHint {
    /// Returns the `host:port` that the node advertises to clients.
    pub fn address(&self) -> &str {
        let node = self.map.node(self.node);
        node.map_or("", |node| &node.client_address)
    }

    fn of(table: &RoutingTable, key: &[u8]) -> Option<NodeHint> {
        let (map, node) = (table.map(), table.route(key)?.leader()?);
        if table.is_local(node) || !map.node(node)?.roles.router {
            return None;
        }
        // The routing key is a slice of the key. Only a hash tag begins after the first byte.
        let routing_key = map.routing_key(key).as_bytes();
        let split = map.splits().directory(routing_key);
        Some(NodeHint {
            node,
            prefix_bytes: routing_key.as_ptr_range().end.addr() - key.as_ptr().addr(),
            is_split: split.is_some_and(|directory| !directory.ranges.is_empty()),
            map: map.clone(),
        })
    }
}

impl Router {
    /// Returns a better node for a key, or `None` if this node leads the key's group or knows no leader that serves clients.
    pub fn node_hint(&self, key: &[u8]) -> Option<NodeHint> {
        NodeHint::of(&*self.table()?, key)
    }

    /// Returns the ID of this node.
    pub fn local_node(&self) -> Option<NodeId> {
        self.shared.links.local()
    }
}
