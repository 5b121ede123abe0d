//! The display names of the nodes.

use caucus_http_types::activity::{NodeName, NodeNames};

use super::query::ActivityQuery;
use crate::call::HttpCall;
use crate::openapi::{self, Operation};
use crate::problem::Problem;
use crate::reply::Reply;

pub(super) fn operation() -> Operation {
    openapi::get(
        "list_node_names",
        "/v1/node-names",
        "Lists the last known name of each node",
    )
    .handler(get)
}

async fn get(call: HttpCall<'_>) -> Result<Reply<NodeNames>, Problem> {
    let query = ActivityQuery::begin(call.accessor, call.params).await?;
    let nodes = query.all_nodes();
    query.activity.learn_names(&nodes).await;
    let nodes = nodes.into_iter().map(|node| NodeName {
        name: query.activity.name(node),
        node: node.0,
    });
    Ok(Reply::uncached(&NodeNames {
        nodes: nodes.collect(),
    }))
}
