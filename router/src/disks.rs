//! Queries of the nodes' disks, which need no leader.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::placement::{DiskQuery, DiskReport};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_ring::{Node, NodeId};
use futures::future::join_all;

use crate::Router;

/// The timeout for each node. The status has already waited for the placement leader.
const NODE_TIMEOUT: Duration = Duration::from_millis(500);

impl Router {
    /// Queries all nodes directly, and returns the disks of those that respond.
    pub async fn query_disks(&self) -> BTreeMap<NodeId, DiskReport> {
        let Some(map) = self.map() else {
            return BTreeMap::new();
        };
        let queries = map.nodes().iter().map(|node| self.query_disk(node));
        join_all(queries).await.into_iter().flatten().collect()
    }

    async fn query_disk(&self, node: &Node) -> Option<(NodeId, DiskReport)> {
        let (client, query) = (&self.shared.placement, DiskQuery {});
        let request = PlacementRequestBody::Disk(query);
        let response = client.call_replica(&node.peer_address, request, NODE_TIMEOUT);
        match response.await {
            Ok(PlacementResponseBody::Disk(disk)) => Some((node.id, disk)),
            // The status treats the node as one that does not run.
            Ok(_) | Err(_) => None,
        }
    }
}
