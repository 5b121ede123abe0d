//! The busiest keys, collected from the group leaders.

use std::collections::BTreeMap;

use caucus_access::Frontend;
use http::request::Parts;
use serde_json::{Value, json};

use super::query::{ActivityQuery, IDS, add_key, response_schema, rounded};
use crate::openapi::{self, Operation, decimal, fields, range};
use crate::problem::{Code, Problem};

pub(super) const PATH: &str = "/v1/hot-keys";
const PARAMS: &[&str] = &["limit", "node"];
const LIMIT_MAX: usize = 1000;

pub(super) fn operation() -> Operation {
    let key = fields()
        .key()
        .booleans("key_hidden")
        .numbers("group vnode node")
        .has("requests_per_s", decimal());
    openapi::get("list_hot_keys", PATH, "Lists the busiest keys")
        .query(PARAMS)
        .param(
            "limit",
            range(1..=LIMIT_MAX),
            "the maximum number of keys, 20 by default",
        )
        .param("node", range(IDS), "only the groups that this node leads")
        .gives(200, response_schema().list("keys", key.named("HotKey")))
        .fails(&[Code::NodeNotFound])
}

pub(super) async fn get(frontend: &Frontend, parts: &Parts) -> Result<Value, Problem> {
    let query = ActivityQuery::begin(frontend, parts, PARAMS).await?;
    let limit = query.params.number("limit", 1..=LIMIT_MAX)?.unwrap_or(20);
    let collected = query
        .activity
        .hot_keys(&query.selected_nodes()?, limit as u32)
        .await;
    // Two nodes report the same key just after a leader change. The higher rate covers more of its interval.
    let mut keys = BTreeMap::new();
    for (node, loads) in &collected.nodes {
        for load in loads {
            let known = keys.entry(&load.key).or_insert((node, load));
            if load.requests > known.1.requests {
                *known = (node, load);
            }
        }
    }
    let mut keys: Vec<_> = keys.into_values().collect();
    keys.sort_by(|(_, one), (_, other)| other.requests.total_cmp(&one.requests));
    let rows = keys.into_iter().take(limit).map(|(node, load)| {
        let mut row = json!({
            "requests_per_s": rounded(load.requests.into()),
            "group": query.map.locate(&load.key).1.0,
            "vnode": load.vnode,
            "node": node.0,
        });
        add_key(frontend, &mut row, &load.key);
        row
    });
    let mut response = query.response(&collected.missing);
    response["keys"] = rows.collect();
    Ok(response)
}
