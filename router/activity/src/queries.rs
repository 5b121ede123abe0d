//! Queries that collect data from several nodes concurrently.

use std::time::Duration;

use caucus_api::placement::KeyLoad;
use caucus_ring::{FormatLevel, NodeId};
use futures::future::join_all;
use prost::Message;

use crate::events::ClusterEventKind;
use crate::slow::SlowRequest;
use crate::traffic::{HistorySteps, NodeTraffic};
use crate::users::{UserLoad, UserSelection, busiest};
use crate::wire::{ActivityRequest, ActivityResponse};
use crate::{Activity, MissingReason, lock};

/// The time after which a query continues without a node.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a query, which may be partial.
#[derive(Debug)]
pub struct Collected<T> {
    /// The data of each node that responded.
    pub nodes: Vec<(NodeId, T)>,
    /// The other nodes.
    pub missing: Vec<(NodeId, MissingReason)>,
}

impl Activity {
    /// Collects the traffic of nodes.
    pub async fn traffic(&self, nodes: &[NodeId], steps: HistorySteps) -> Collected<NodeTraffic> {
        let request = |_| ActivityRequest {
            traffic: Some(steps),
            ..ActivityRequest::default()
        };
        self.collect(nodes, request, |response| {
            response.traffic.unwrap_or_default()
        })
        .await
    }

    /// Collects up to `limit` of the busiest keys from each node.
    pub async fn hot_keys(&self, nodes: &[NodeId], limit: u32) -> Collected<Vec<KeyLoad>> {
        let request = |_| ActivityRequest {
            hot_keys: limit,
            ..ActivityRequest::default()
        };
        self.collect(nodes, request, |response| response.hot_keys)
            .await
    }

    /// Collects up to `limit` of the newest slow requests from each node.
    pub async fn slow_requests(&self, nodes: &[NodeId], limit: u32) -> Collected<Vec<SlowRequest>> {
        let request = |_| ActivityRequest {
            slow_requests: limit,
            ..ActivityRequest::default()
        };
        self.collect(nodes, request, |response| response.slow_requests)
            .await
    }

    /// Returns up to `limit` of the busiest users of nodes, or `only` one user, and the nodes whose usage is missing.
    pub async fn users(
        &self,
        nodes: &[NodeId],
        only: Option<&str>,
        limit: usize,
    ) -> (Vec<UserLoad>, Vec<(NodeId, MissingReason)>) {
        let is_supported = self
            .sources
            .map()
            .is_some_and(|map| map.pending().supports(FormatLevel::Release0_5));
        let (queried, skipped): (Vec<NodeId>, Vec<NodeId>) = nodes
            .iter()
            .copied()
            .partition(|node| is_supported || *node == self.settings.node);
        let request = |_| ActivityRequest {
            users: Some(UserSelection {
                only: only.map(str::to_owned),
            }),
            ..ActivityRequest::default()
        };
        let mut collected = self
            .collect(&queried, request, |response| response.users)
            .await;
        for node in skipped {
            collected.missing.push((node, MissingReason::Unsupported));
        }
        let loads = collected.nodes.into_iter().flat_map(|(_, loads)| loads);
        (busiest(loads, limit), collected.missing)
    }

    /// Copies the new events of nodes to this node.
    pub async fn pull_events(&self, nodes: &[NodeId]) -> Collected<()> {
        let request = |node| {
            let cursor = lock(&self.peers).get(&node).map(|peer| peer.cursor);
            ActivityRequest {
                events_after: (node != self.settings.node).then(|| cursor.unwrap_or_default()),
                ..ActivityRequest::default()
            }
        };
        self.collect(nodes, request, drop).await
    }

    /// Requests the names that this node does not know yet.
    pub async fn learn_names(&self, nodes: &[NodeId]) {
        let mut unknown = nodes.to_vec();
        unknown.retain(|node| self.known_name(*node).is_none());
        self.collect(&unknown, |_| ActivityRequest::default(), drop)
            .await;
    }

    /// Returns the last known display name of a node.
    pub fn name(&self, node: NodeId) -> Option<String> {
        self.known_name(node).filter(|name| !name.is_empty())
    }

    /// A name changes only with a restart, so the node's last start event is current unless it has been evicted.
    fn known_name(&self, node: NodeId) -> Option<String> {
        let log = lock(&self.events);
        let started = log.latest(ClusterEventKind::NodeStarted, node);
        let name = started.map(|event| event.node_name.clone());
        drop(log);
        name.or_else(|| Some(lock(&self.peers).get(&node)?.name.clone()))
    }

    async fn collect<T>(
        &self,
        nodes: &[NodeId],
        request: impl Fn(NodeId) -> ActivityRequest,
        extract: impl Fn(ActivityResponse) -> T,
    ) -> Collected<T> {
        let responses = join_all(nodes.iter().map(|node| self.call(*node, request(*node)))).await;
        let mut collected = Collected {
            nodes: Vec::new(),
            missing: Vec::new(),
        };
        for (&node, response) in nodes.iter().zip(responses) {
            match response {
                Ok(response) => collected.nodes.push((node, extract(response))),
                Err(reason) => collected.missing.push((node, reason)),
            }
        }
        if let Some(map) = self.sources.map() {
            lock(&self.peers).retain(|node, _| map.node(*node).is_some());
        }
        collected
    }

    /// Calls one node, and stores the name and the events in its response.
    async fn call(
        &self,
        node: NodeId,
        request: ActivityRequest,
    ) -> Result<ActivityResponse, MissingReason> {
        let mut response = if node == self.settings.node {
            self.response(&request)
        } else {
            let call = self
                .sources
                .call(node, request.encode_to_vec().into(), NODE_TIMEOUT);
            ActivityResponse::decode(call.await?).map_err(|_| MissingReason::Unsupported)?
        };
        if response.node != node.0 || response.cluster != self.settings.cluster {
            return Err(MissingReason::Unreachable);
        }
        for event in response.events.drain(..) {
            lock(&self.events).insert(event);
        }
        let mut peers = lock(&self.peers);
        let peer = peers.entry(node).or_default();
        peer.name.clone_from(&response.name);
        peer.cursor = response.cursor.unwrap_or(peer.cursor);
        Ok(response)
    }
}
