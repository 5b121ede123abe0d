//! The most recent slow requests of all protocols.

use caucus_http_types::activity::{SlowRequest, SlowRequests};

use super::query::{ActivityQuery, IDS, visible_key};
use crate::call::HttpCall;
use crate::openapi::{self, Operation, range};
use crate::operator::KeyNames;
use crate::problem::{Code, Problem};
use crate::reply::Reply;

const LIMIT_MAX: usize = 1000;

pub(super) fn operation() -> Operation {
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
    .fails(&[Code::NodeNotFound])
}

async fn get(call: HttpCall<'_>) -> Result<Reply<SlowRequests>, Problem> {
    let query = ActivityQuery::begin(call.accessor, call.params).await?;
    let limit = query.params.number("limit", 1..=LIMIT_MAX)?.unwrap_or(100);
    let collected = query
        .activity
        .slow_requests(&query.selected_nodes()?, limit as u32)
        .await;
    let names = KeyNames::of(call.accessor);
    let requests = collected.nodes.into_iter().map(|(node, request)| {
        let (key, key_hidden) = visible_key(&names, &request.key);
        SlowRequest {
            detail: request.detail,
            failed: request.failed,
            key,
            key_hidden,
            node: node.0,
            operation: request.operation,
            protocol: request.protocol,
            result: request.result,
            time_ms: request.time_ms,
            took_ms: request.took_ms,
            user: request.user.filter(|user| call.accessor.may_see_user(user)),
        }
    });
    Ok(Reply::uncached(&SlowRequests {
        missing: query.missing(&collected.missing),
        requests: requests.collect(),
        threshold_ms: query.activity.settings().slow_threshold.as_millis() as u64,
        time_ms: query.activity.now_ms(),
    }))
}
