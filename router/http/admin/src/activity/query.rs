//! The authorization, parameters and response fields that the activity routes share.

use std::ops::RangeInclusive;
use std::sync::Arc;

use caucus_access::Accessor;
use caucus_activity::{Activity, MissingReason};
use caucus_http_types::Key;
use caucus_http_types::activity::MissingNode;
use caucus_ring::{ClusterMap, NodeId};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::operator::{KeyNames, no_map};
use crate::params::Params;
use crate::problem::{Code, Problem};

/// The range of node and group IDs.
pub(super) const IDS: RangeInclusive<usize> = 0..=u32::MAX as usize;
/// The maximum number of concurrent queries on a node. Each query sends a request to every node.
const QUERIES_MAX: usize = 64;

struct QueryPermits(Semaphore);

impl Default for QueryPermits {
    fn default() -> QueryPermits {
        QueryPermits(Semaphore::new(QUERIES_MAX))
    }
}

/// An authorized request.
pub(crate) struct ActivityQuery<'a> {
    pub(crate) activity: &'a Activity,
    pub(crate) params: &'a Params<'a>,
    pub(crate) map: Arc<ClusterMap>,
    _permit: SemaphorePermit<'a>,
}

impl<'a> ActivityQuery<'a> {
    pub(crate) async fn begin(
        accessor: &'a Accessor,
        params: &'a Params<'a>,
    ) -> Result<ActivityQuery<'a>, Problem> {
        let busy = |_| {
            let why =
                format!("this node is already serving {QUERIES_MAX} activity queries; retry later");
            Problem::new(Code::Unavailable, why)
        };
        Ok(ActivityQuery {
            activity: accessor
                .activity(Instant::now() + accessor.options().timeout)
                .await?,
            params,
            map: accessor.map().ok_or_else(no_map)?,
            _permit: accessor
                .extension::<QueryPermits>()
                .0
                .try_acquire()
                .map_err(busy)?,
        })
    }

    pub(super) fn id(&self, name: &'static str) -> Result<Option<u32>, Problem> {
        Ok(self.params.number(name, IDS)?.map(|id| id as u32))
    }

    pub(crate) fn all_nodes(&self) -> Vec<NodeId> {
        self.map.nodes().iter().map(|node| node.id).collect()
    }

    /// Returns the node in the `node` parameter, or all nodes.
    pub(super) fn selected_nodes(&self) -> Result<Vec<NodeId>, Problem> {
        match self.id("node")?.map(NodeId) {
            None => Ok(self.all_nodes()),
            Some(node) if self.map.node(node).is_some() => Ok(vec![node]),
            Some(node) => Err(Problem::new(
                Code::NodeNotFound,
                format!("there is no node `{node}`"),
            )),
        }
    }

    pub(super) fn missing(&self, nodes: &[(NodeId, MissingReason)]) -> Vec<MissingNode> {
        let missing = nodes.iter().map(|(node, reason)| MissingNode {
            name: self.activity.name(*node),
            node: node.0,
            reason: reason.name().into(),
        });
        missing.collect()
    }
}

/// Returns the key of a row, and whether it is hidden from the caller. An empty key means that the row has none.
pub(super) fn visible_key(names: &KeyNames, key: &[u8]) -> (Key, bool) {
    match names.is_visible(key) {
        true if !key.is_empty() => (Key::of(key), false),
        is_visible => (Key::default(), !is_visible),
    }
}

/// Rounds to three decimal places.
pub(super) fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}
