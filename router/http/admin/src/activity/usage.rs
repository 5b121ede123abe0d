//! The usage of each user, summed over the nodes.

use caucus_activity::users::REPORTED_USERS_MAX;
use caucus_http_types::activity::{UserLoad, UserLoads};

use super::query::{ActivityQuery, IDS, rounded};
use crate::call::HttpCall;
use crate::openapi::{self, Operation, range};
use crate::problem::{Code, Problem};
use crate::reply::Reply;

pub(super) fn operation() -> Operation {
    openapi::get("list_usage", "/v1/usage", "Lists the busiest users")
        .handler(get)
        .query(&["limit", "node"])
        .limit(REPORTED_USERS_MAX, "users, 20 by default")
        .param("node", range(IDS), "only the usage of this node")
        .fails(&[Code::NodeNotFound])
}

async fn get(call: HttpCall<'_>) -> Result<Reply<UserLoads>, Problem> {
    let query = ActivityQuery::begin(call.accessor, call.params).await?;
    let limit = query.params.number("limit", 1..=REPORTED_USERS_MAX)?;
    let (nodes, only) = (query.selected_nodes()?, call.accessor.only_visible_user());
    let (users, missing) = query
        .activity
        .users(&nodes, only, limit.unwrap_or(20))
        .await;
    let users = users.into_iter().map(|load| UserLoad {
        bytes_per_s: load.bytes_per_s.round() as u64,
        connections: load.connections,
        refusals_per_s: rounded(load.refusals_per_s),
        requests_per_s: rounded(load.requests_per_s),
        scanned_bytes_per_s: load.scanned_bytes_per_s.round() as u64,
        user: load.user,
        waits_per_s: rounded(load.waits_per_s),
        watches: load.watches,
    });
    Ok(Reply::uncached(&UserLoads {
        missing: query.missing(&missing),
        others_hidden: only.is_some(),
        time_ms: query.activity.now_ms(),
        users: users.collect(),
    }))
}
