//! Traffic, hot keys, slow requests and events on real nodes.

mod events;
mod requests;
mod usage;

use caucus_tests::DevCluster;
use serde_json::Value;

/// Returns a list field of a response.
fn rows(cluster: &DevCluster, node: u32, target: &str, field: &str) -> Vec<Value> {
    let response = cluster.client(node).get(target).done();
    response[field]
        .as_array()
        .expect("the field is a list")
        .clone()
}
