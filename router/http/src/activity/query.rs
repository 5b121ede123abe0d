//! The authorization, parameters and response fields that the activity routes share.

use std::ops::RangeInclusive;
use std::sync::Arc;

use caucus_access::Frontend;
use caucus_activity::{Activity, MissingReason};
use caucus_ring::{ClusterMap, NodeId};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::openapi::{ObjectSchema, fields, or_null, text, word};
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
    pub(super) activity: &'a Activity,
    pub(crate) params: &'a Params<'a>,
    pub(crate) map: Arc<ClusterMap>,
    _permit: SemaphorePermit<'a>,
}

impl<'a> ActivityQuery<'a> {
    pub(crate) async fn begin(
        frontend: &'a Frontend,
        params: &'a Params<'a>,
    ) -> Result<ActivityQuery<'a>, Problem> {
        let busy = |_| {
            let why =
                format!("this node is already serving {QUERIES_MAX} activity queries; retry later");
            Problem::new(Code::Unavailable, why)
        };
        Ok(ActivityQuery {
            activity: frontend
                .activity(Instant::now() + frontend.options().timeout)
                .await?,
            params,
            map: frontend.map().ok_or_else(no_map)?,
            _permit: frontend
                .extension::<QueryPermits>()
                .0
                .try_acquire()
                .map_err(busy)?,
        })
    }

    pub(super) fn id(&self, name: &'static str) -> Result<Option<u32>, Problem> {
        Ok(self.params.number(name, IDS)?.map(|id| id as u32))
    }

    pub(super) fn all_nodes(&self) -> Vec<NodeId> {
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

    /// Starts an object of [`node_schema`].
    pub(super) fn node(&self, node: NodeId) -> Value {
        json!({ "node": node.0, "name": self.activity.name(node) })
    }

    /// Starts an object of [`response_schema`].
    pub(super) fn response(&self, missing: &[(NodeId, MissingReason)]) -> Value {
        let missing = missing.iter().map(|(node, reason)| {
            let mut row = self.node(*node);
            row["reason"] = reason.name().into();
            row
        });
        json!({ "time_ms": self.activity.now_ms(), "missing": Value::from_iter(missing) })
    }
}

pub(super) fn node_schema() -> ObjectSchema {
    fields().numbers("node").has("name", or_null(text()))
}

pub(super) fn response_schema() -> ObjectSchema {
    let missing = node_schema().has("reason", word("unreachable timeout unsupported busy"));
    fields()
        .numbers("time_ms")
        .list("missing", missing.named("MissingNode"))
}

/// Adds a key to a row if the caller may read that key. An empty key means that the row has none.
pub(super) fn add_key(frontend: &Frontend, row: &mut Value, key: &[u8]) {
    row["key_hidden"] = false.into();
    if !key.is_empty() {
        KeyNames::of(frontend).write(row, "key", key);
    }
}

/// Rounds to three decimal places.
pub(super) fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}
