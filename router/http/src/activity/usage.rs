//! The usage of each user, summed over the nodes.

use caucus_activity::users::REPORTED_USERS_MAX;
use serde_json::json;

use super::query::{ActivityQuery, IDS, response_schema, rounded};
use crate::accounts::json_of;
use crate::call::HttpCall;
use crate::openapi::{self, Operation, decimal, fields, range};
use crate::problem::{Code, Problem};
use crate::reply::Answer;

pub(super) fn operation() -> Operation {
    let user = fields()
        .texts("user")
        .has("requests_per_s waits_per_s refusals_per_s", decimal())
        .numbers("bytes_per_s scanned_bytes_per_s connections watches");
    let response = response_schema().booleans("others_hidden");
    openapi::get("list_usage", "/v1/usage", "Lists the busiest users")
        .handler(get)
        .query(&["limit", "node"])
        .limit(REPORTED_USERS_MAX, "users, 20 by default")
        .param("node", range(IDS), "only the usage of this node")
        .gives(200, response.list("users", user.named("UserLoad")))
        .fails(&[Code::NodeNotFound])
}

async fn get(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let query = ActivityQuery::begin(call.frontend, call.params).await?;
    let limit = query.params.number("limit", 1..=REPORTED_USERS_MAX)?;
    let (nodes, only) = (query.selected_nodes()?, call.frontend.only_visible_user());
    let (users, missing) = query
        .activity
        .users(&nodes, only, limit.unwrap_or(20))
        .await;
    let rows = users.iter().map(|load| {
        json!({
            "user": load.user,
            "requests_per_s": rounded(load.requests_per_s),
            "bytes_per_s": load.bytes_per_s.round() as u64,
            "scanned_bytes_per_s": load.scanned_bytes_per_s.round() as u64,
            "waits_per_s": rounded(load.waits_per_s),
            "refusals_per_s": rounded(load.refusals_per_s),
            "connections": load.connections,
            "watches": load.watches,
        })
    });
    let mut response = query.response(&missing);
    response["others_hidden"] = only.is_some().into();
    response["users"] = rows.collect();
    Ok(json_of(&response))
}
