//! Queries that collect data from several nodes concurrently.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_api::placement::KeyLoad;
use caucus_ring::NodeId;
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

/// The maximum number of hot keys that one node reports.
pub const HOT_KEYS_MAX: usize = 1000;

/// The result of a query, which may be partial.
#[derive(Debug)]
pub struct Collected<T> {
    /// The data of the nodes that responded. In a ranking, a node has one entry for each of its items.
    pub nodes: Vec<(NodeId, T)>,
    /// The other nodes.
    pub missing: Vec<(NodeId, MissingReason)>,
}

impl<T> Collected<Vec<T>> {
    fn flatten(self) -> Collected<T> {
        let with_node =
            |(node, items): (NodeId, Vec<T>)| items.into_iter().map(move |it| (node, it));
        Collected {
            nodes: self.nodes.into_iter().flat_map(with_node).collect(),
            missing: self.missing,
        }
    }
}

impl Collected<KeyLoad> {
    /// Returns the directories of the keys with their request rates, busiest first.
    pub fn directories(&self) -> Vec<(&[u8], f32)> {
        let mut directories = BTreeMap::<&[u8], f32>::new();
        for (_, load) in &self.nodes {
            let end = load.key.iter().rposition(|byte| *byte == b'/');
            let directory = &load.key[..end.map_or(0, |end| end + 1)];
            *directories.entry(directory).or_default() += load.requests;
        }
        let mut directories = Vec::from_iter(directories);
        directories.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        directories
    }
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

    /// Returns up to `limit` of the busiest keys of nodes, busiest first.
    pub async fn hot_keys(&self, nodes: &[NodeId], limit: usize) -> Collected<KeyLoad> {
        let request = |_| ActivityRequest {
            hot_keys: limit.min(HOT_KEYS_MAX) as u32,
            ..ActivityRequest::default()
        };
        let collected = self.collect(nodes, request, |response| response.hot_keys);
        let mut keys = collected.await.flatten();
        keys.nodes.sort_by(|(_, one), (_, other)| {
            let by_requests = other.requests.total_cmp(&one.requests);
            by_requests.then_with(|| one.key.cmp(&other.key))
        });
        // Two nodes report the same key just after a leader change. The higher rate covers more of its interval.
        let mut seen = BTreeSet::new();
        keys.nodes.retain(|(_, load)| seen.insert(load.key.clone()));
        keys.nodes.truncate(limit);
        keys
    }

    /// Returns up to `limit` of the slow requests of nodes, newest first.
    pub async fn slow_requests(&self, nodes: &[NodeId], limit: u32) -> Collected<SlowRequest> {
        let request = |_| ActivityRequest {
            slow_requests: limit,
            ..ActivityRequest::default()
        };
        let collected = self.collect(nodes, request, |response| response.slow_requests);
        let mut requests = collected.await.flatten();
        requests.nodes.sort_by_key(|(_, it)| Reverse(it.time_ms));
        requests.nodes.truncate(limit as usize);
        requests
    }

    /// Returns up to `limit` of the busiest users of nodes, or `only` one user, and the nodes whose usage is missing.
    pub async fn users(
        &self,
        nodes: &[NodeId],
        only: Option<&str>,
        limit: usize,
    ) -> (Vec<UserLoad>, Vec<(NodeId, MissingReason)>) {
        let request = |_| ActivityRequest {
            users: Some(UserSelection {
                only: only.map(str::to_owned),
            }),
            ..ActivityRequest::default()
        };
        let collected = self
            .collect(nodes, request, |response| response.users)
            .await;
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
