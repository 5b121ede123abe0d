//! The busiest keys, collected from the group leaders.

use caucus_activity::HOT_KEYS_MAX;
use caucus_http_types::activity::{HotKey, HotKeys};

use super::query::{ActivityQuery, IDS, rounded, visible_key};
use crate::call::HttpCall;
use crate::openapi::{self, Operation, range};
use crate::operator::KeyNames;
use crate::problem::{Code, Problem};
use crate::reply::Reply;

pub(super) fn operation() -> Operation {
    openapi::get("list_hot_keys", "/v1/hot-keys", "Lists the busiest keys")
        .handler(get)
        .query(&["limit", "node"])
        .limit(HOT_KEYS_MAX, "keys, 20 by default")
        .param("node", range(IDS), "only the groups that this node leads")
        .fails(&[Code::NodeNotFound])
}

async fn get(call: HttpCall<'_>) -> Result<Reply<HotKeys>, Problem> {
    let query = ActivityQuery::begin(call.accessor, call.params).await?;
    let limit = query
        .params
        .number("limit", 1..=HOT_KEYS_MAX)?
        .unwrap_or(20);
    let collected = query
        .activity
        .hot_keys(&query.selected_nodes()?, limit)
        .await;
    let names = KeyNames::of(call.accessor);
    let keys = collected.nodes.iter().map(|(node, load)| {
        let (key, key_hidden) = visible_key(&names, &load.key);
        HotKey {
            group: query.map.locate(&load.key).1.0,
            key,
            key_hidden,
            node: node.0,
            requests_per_s: rounded(load.requests.into()),
            vnode: load.vnode,
        }
    });
    Ok(Reply::uncached(&HotKeys {
        keys: keys.collect(),
        missing: query.missing(&collected.missing),
        time_ms: query.activity.now_ms(),
    }))
}
