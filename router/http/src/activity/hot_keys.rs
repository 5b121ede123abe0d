//! The busiest keys, collected from the group leaders.

use std::collections::BTreeSet;

use caucus_activity::MissingReason;
use caucus_api::placement::KeyLoad;
use caucus_ring::NodeId;
use serde_json::json;

use super::query::{ActivityQuery, IDS, add_key, response_schema, rounded};
use crate::accounts::json_of;
use crate::call::HttpCall;
use crate::openapi::{self, Operation, decimal, fields, range};
use crate::problem::{Code, Problem};
use crate::reply::Answer;

const LIMIT_MAX: usize = 1000;

pub(super) fn operation() -> Operation {
    let key = fields()
        .key()
        .booleans("key_hidden")
        .numbers("group vnode node")
        .has("requests_per_s", decimal());
    openapi::get("list_hot_keys", "/v1/hot-keys", "Lists the busiest keys")
        .handler(get)
        .query(&["limit", "node"])
        .limit(LIMIT_MAX, "keys, 20 by default")
        .param("node", range(IDS), "only the groups that this node leads")
        .gives(200, response_schema().list("keys", key.named("HotKey")))
        .fails(&[Code::NodeNotFound])
}

async fn get(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let query = ActivityQuery::begin(call.frontend, call.params).await?;
    let limit = query.params.number("limit", 1..=LIMIT_MAX)?.unwrap_or(20);
    let (keys, missing) = query.hot_keys(limit).await?;
    let rows = keys.into_iter().map(|(node, load)| {
        let mut row = json!({
            "requests_per_s": rounded(load.requests.into()),
            "group": query.map.locate(&load.key).1.0,
            "vnode": load.vnode,
            "node": node.0,
        });
        add_key(call.frontend, &mut row, &load.key);
        row
    });
    let mut response = query.response(&missing);
    response["keys"] = rows.collect();
    Ok(json_of(&response))
}

/// The busiest keys with the nodes that serve them, busiest first, and the nodes that did not respond.
type HotKeys = (Vec<(NodeId, KeyLoad)>, Vec<(NodeId, MissingReason)>);

impl ActivityQuery<'_> {
    /// Collects up to `limit` keys from the selected nodes. The caller must filter their names with `KeyNames`.
    pub(crate) async fn hot_keys(&self, limit: usize) -> Result<HotKeys, Problem> {
        let (nodes, per_node) = (self.selected_nodes()?, limit.min(LIMIT_MAX) as u32);
        let collected = self.activity.hot_keys(&nodes, per_node).await;
        let mut keys = Vec::new();
        for (node, loads) in collected.nodes {
            keys.extend(loads.into_iter().map(|load| (node, load)));
        }
        keys.sort_by(|(_, one), (_, other)| {
            let by_requests = other.requests.total_cmp(&one.requests);
            by_requests.then_with(|| one.key.cmp(&other.key))
        });
        // Two nodes report the same key just after a leader change. The higher rate covers more of its interval.
        let mut seen = BTreeSet::new();
        keys.retain(|(_, load)| seen.insert(load.key.clone()));
        keys.truncate(limit);
        Ok((keys, collected.missing))
    }
}
