//! Consistency checks: `POST /v1/groups/{g}/verify` starts one, and `GET /v1/groups/{g}/consistency` reports the result.

use caucus_access::Frontend;
use caucus_api::placement::ConsistencyCheck;
use caucus_ring::GroupId;
use caucus_router::PlacementError;
use http::StatusCode;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::any_group;
use crate::call::HttpCall;
use crate::openapi::{Operation, fields, get, or_null, word};
use crate::problem::{Code, Problem};
use crate::reply::{self, Answer};

pub(super) fn view() -> Operation {
    let summary = "Returns the last consistency check of a group";
    get("get_consistency", "/v1/groups/{group}/consistency", summary)
        .shows(consistency)
        .gives(200, schema())
        .fails(&[Code::GroupNotFound])
}

/// Returns the schema of both responses.
pub(super) fn schema() -> Value {
    let check = fields()
        .has(
            "result",
            word("consistent quarantined mismatch incomplete unreconciled"),
        )
        .numbers("index time_ms")
        .texts("detail");
    let last = or_null(check.named("ConsistencyCheck"));
    let node = fields().numbers("node").has("last", last.clone());
    fields()
        .numbers("group")
        .booleans("running")
        .has("last", last)
        .list("nodes?", node)
        .named("Consistency")
}

/// Responds as soon as the group's leader has accepted the check.
pub(super) async fn start(call: HttpCall<'_>, named: &str) -> Result<Answer, Problem> {
    let body = describe(call.frontend, named, true, call.deadline).await?;
    Ok(reply::value(StatusCode::ACCEPTED, &body))
}

async fn consistency(call: HttpCall<'_>, named: &str) -> Result<Value, Problem> {
    describe(&call.views.system, named, false, call.deadline).await
}

async fn describe(
    frontend: &Frontend,
    named: &str,
    start: bool,
    deadline: Instant,
) -> Result<Value, Problem> {
    let group = any_group(frontend, named)?;
    let nodes = frontend.consistency(GroupId(group), start, deadline).await;
    let nodes = nodes.map_err(|error| match error {
        PlacementError::Unavailable { last } | PlacementError::NotSent(last) => {
            Problem::new(Code::Unavailable, last)
        }
        error => Problem::new(Code::Unavailable, error.to_string()),
    })?;
    let checks = nodes.iter().filter_map(|(_, state)| state.last.as_ref());
    let latest = checks.max_by_key(|check| (check.index, check.time_ms));
    let rows = nodes
        .iter()
        .map(|(node, state)| json!({ "node": node.0, "last": state.last.as_ref().map(last) }));
    Ok(json!({
        "group": group,
        "running": nodes.iter().any(|(_, state)| state.is_checking),
        "last": latest.map(last),
        "nodes": Vec::from_iter(rows),
    }))
}

fn last(check: &ConsistencyCheck) -> Value {
    json!({
        "result": check.result(),
        "index": check.index,
        "time_ms": check.time_ms,
        "detail": check.detail,
    })
}

#[cfg(test)]
mod tests {
    use caucus_api::placement::consistency_check::Outcome;

    use super::*;

    #[test]
    fn only_a_disagreement_changes_a_consistent_result() {
        for (is_unreconciled, result) in [(true, "unreconciled"), (false, "consistent")] {
            let check = ConsistencyCheck {
                outcome: Outcome::Consistent.into(),
                is_unreconciled,
                is_partial: !is_unreconciled,
                ..ConsistencyCheck::default()
            };
            assert_eq!(last(&check)["result"], result);
        }
    }
}
