//! The display names of the nodes.

use caucus_access::Frontend;
use http::request::Parts;
use serde_json::{Value, json};

use super::query::{ActivityQuery, node_schema};
use crate::openapi::{self, Operation, fields};
use crate::problem::Problem;

pub(super) const PATH: &str = "/v1/node-names";

pub(super) fn operation() -> Operation {
    openapi::get(
        "list_node_names",
        PATH,
        "Lists the last known name of each node",
    )
    .gives(200, fields().list("nodes", node_schema().named("NodeName")))
}

pub(super) async fn get(frontend: &Frontend, parts: &Parts) -> Result<Value, Problem> {
    let query = ActivityQuery::begin(frontend, &parts.uri, &[]).await?;
    let nodes = query.all_nodes();
    query.activity.learn_names(&nodes).await;
    let nodes: Value = nodes.into_iter().map(|node| query.node(node)).collect();
    Ok(json!({ "nodes": nodes }))
}
