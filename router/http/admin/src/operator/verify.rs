//! Consistency checks: `POST /v1/groups/{g}/verify` starts one, and `GET /v1/groups/{g}/consistency` reports the result.

use caucus_access::Accessor;
use caucus_api::placement::ConsistencyCheck;
use caucus_http_types::cluster::{self as shown, Consistency, NodeConsistency};
use caucus_ring::GroupId;
use caucus_router::PlacementError;
use http::StatusCode;
use tokio::time::Instant;

use super::any_group;
use crate::call::HttpCall;
use crate::openapi::{Operation, get};
use crate::problem::{Code, Problem};
use crate::reply::{FullResponse, Reply};

pub(super) fn view() -> Operation {
    let summary = "Returns the last consistency check of a group";
    get("get_consistency", "/v1/groups/{group}/consistency", summary)
        .shows(consistency)
        .fails(&[Code::GroupNotFound])
}

/// Responds as soon as the group's leader has accepted the check.
pub(super) async fn start(call: HttpCall<'_>, named: &str) -> Result<FullResponse, Problem> {
    let reply = describe(call.accessor, named, true, call.deadline).await?;
    Ok(reply.with_status(StatusCode::ACCEPTED).into())
}

async fn consistency(call: HttpCall<'_>, named: &str) -> Result<Reply<Consistency>, Problem> {
    describe(&call.views.system, named, false, call.deadline).await
}

async fn describe(
    accessor: &Accessor,
    named: &str,
    start: bool,
    deadline: Instant,
) -> Result<Reply<Consistency>, Problem> {
    let group = any_group(accessor, named)?;
    let nodes = accessor.consistency(GroupId(group), start, deadline).await;
    let nodes = nodes.map_err(|error| match error {
        PlacementError::Unavailable { last } | PlacementError::NotSent(last) => {
            Problem::new(Code::Unavailable, last)
        }
        error => Problem::new(Code::Unavailable, error.to_string()),
    })?;
    let checks = nodes.iter().filter_map(|(_, state)| state.last.as_ref());
    let latest = checks.max_by_key(|check| (check.index, check.time_ms));
    let rows = nodes.iter().map(|(node, state)| NodeConsistency {
        last: state.last.as_ref().map(last),
        node: node.0,
    });
    Ok(Reply::ok(&Consistency {
        group,
        last: latest.map(last),
        nodes: Some(rows.collect()),
        running: nodes.iter().any(|(_, state)| state.is_checking),
    }))
}

fn last(check: &ConsistencyCheck) -> shown::ConsistencyCheck {
    shown::ConsistencyCheck {
        detail: check.detail.clone(),
        index: check.index,
        result: check.result().as_str().into(),
        time_ms: check.time_ms,
    }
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
            assert_eq!(last(&check).result.as_str(), result);
        }
    }
}
