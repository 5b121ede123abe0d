//! The display names of the nodes.

use serde_json::{Value, json};

use super::query::{ActivityQuery, node_schema};
use crate::accounts::json_of;
use crate::call::HttpCall;
use crate::openapi::{self, Operation, fields};
use crate::problem::Problem;
use crate::reply::Answer;

pub(super) fn operation() -> Operation {
    openapi::get(
        "list_node_names",
        "/v1/node-names",
        "Lists the last known name of each node",
    )
    .handler(get)
    .gives(200, fields().list("nodes", node_schema().named("NodeName")))
}

async fn get(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let query = ActivityQuery::begin(call.frontend, call.params).await?;
    let nodes = query.all_nodes();
    query.activity.learn_names(&nodes).await;
    let nodes: Value = nodes.into_iter().map(|node| query.node(node)).collect();
    Ok(json_of(&json!({ "nodes": nodes })))
}
