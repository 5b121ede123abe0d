//! Adds the display names of nodes to a terminal view.

use std::time::Duration;

use serde_json::Value;

use crate::endpoints::Endpoints;
use crate::request::get;
use crate::terminal::items;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the names, or null: an earlier release has none, and a view is useful without them.
pub(super) async fn fetch(endpoints: &Endpoints) -> Value {
    let request = get("/v1/node-names");
    let response = tokio::time::timeout(TIMEOUT, endpoints.send_for_json(&request)).await;
    response.ok().and_then(Result::ok).unwrap_or_default()
}

/// Sets the field `name` in a node, a list of nodes, or the nodes of a cluster.
pub(super) fn add(response: &mut Value, names: &Value) {
    if let Some(nodes) = response.get_mut("nodes") {
        add(nodes, names);
    } else if let Some(nodes) = response.as_array_mut() {
        nodes.iter_mut().for_each(|node| add(node, names));
    } else if let Some(id) = response.get("node")
        && let Some(named) = items(&names["nodes"]).iter().find(|it| it["node"] == *id)
    {
        response["name"] = named["name"].clone();
    }
}
