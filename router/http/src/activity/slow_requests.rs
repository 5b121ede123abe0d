//! The most recent slow requests of all protocols.

use std::cmp::Reverse;

use caucus_access::Frontend;
use caucus_activity::slow::SlowRequest;
use caucus_ring::NodeId;
use serde_json::{Value, json};

use super::query::{ActivityQuery, IDS, add_key, response_schema};
use crate::accounts::json_of;
use crate::call::HttpCall;
use crate::openapi::{self, Operation, fields, range};
use crate::problem::{Code, Problem};
use crate::reply::Answer;

const LIMIT_MAX: usize = 1000;

pub(super) fn operation() -> Operation {
    let request = fields()
        .numbers("time_ms node took_ms")
        .texts("protocol operation result detail user?")
        .key()
        .booleans("failed key_hidden");
    let response = response_schema().numbers("threshold_ms");
    openapi::get(
        "list_slow_requests",
        "/v1/slow-requests",
        "Lists slow requests, newest first",
    )
    .handler(get)
    .query(&["limit", "node"])
    .limit(LIMIT_MAX, "requests, 100 by default")
    .param(
        "node",
        range(IDS),
        "only the requests that this node received",
    )
    .gives(200, response.list("requests", request.named("SlowRequest")))
    .fails(&[Code::NodeNotFound])
}

async fn get(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let query = ActivityQuery::begin(call.frontend, call.params).await?;
    let limit = query.params.number("limit", 1..=LIMIT_MAX)?.unwrap_or(100);
    let collected = query
        .activity
        .slow_requests(&query.selected_nodes()?, limit as u32)
        .await;
    let mut requests = Vec::new();
    for (node, of_node) in &collected.nodes {
        requests.extend(of_node.iter().map(|request| (*node, request)));
    }
    requests.sort_by_key(|(_, request)| Reverse(request.time_ms));
    let rows = requests
        .into_iter()
        .take(limit)
        .map(|(node, request)| row(call.frontend, node, request));
    let mut response = query.response(&collected.missing);
    response["threshold_ms"] = (query.activity.settings().slow_threshold.as_millis() as u64).into();
    response["requests"] = rows.collect();
    Ok(json_of(&response))
}

fn row(frontend: &Frontend, node: NodeId, request: &SlowRequest) -> Value {
    let mut row = json!({
        "time_ms": request.time_ms,
        "node": node.0,
        "protocol": request.protocol,
        "operation": request.operation,
        "result": request.result,
        "failed": request.failed,
        "took_ms": request.took_ms,
        "detail": request.detail,
    });
    add_key(frontend, &mut row, &request.key);
    if let Some(user) = request
        .user
        .as_deref()
        .filter(|user| frontend.may_see_user(user))
    {
        row["user"] = user.into();
    }
    row
}
