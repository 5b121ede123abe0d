//! The display names of nodes, for a terminal view.

use std::time::Duration;

use caucus_http_types::activity::{NodeName, NodeNames};
use serde::{Deserialize, Serialize};

use crate::endpoints::Endpoints;
use crate::request::get;

const TIMEOUT: Duration = Duration::from_secs(3);

/// A response that describes nodes, and the names of the nodes.
#[derive(Serialize, Deserialize)]
pub(crate) struct WithNames<T> {
    pub(crate) response: T,
    pub(crate) names: Vec<NodeName>,
}

/// Returns no names after an error, because a view is useful without them.
pub(super) async fn fetch(endpoints: &Endpoints) -> Vec<NodeName> {
    let request = get("/v1/node-names");
    match tokio::time::timeout(TIMEOUT, endpoints.send_for(&request)).await {
        Ok(Ok(NodeNames { nodes })) => nodes,
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}
