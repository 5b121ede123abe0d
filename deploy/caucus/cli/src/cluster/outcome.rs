//! The outcomes of plans, moves, drains and membership changes. A wait fails unless its operation has completed.

use serde_json::Value;

use super::{poll, unexpected_response};
use crate::client_args::ClientArgs;
use crate::endpoints::Endpoints;
use crate::fatal::Fatal;
use crate::request::get;
use crate::terminal::items;

pub(super) const HISTORY: &str = "/v1/rebalance/history";
pub(super) const NODES: &str = "/v1/nodes";
pub(super) const STATUS: &str = "/v1/rebalance";

/// Waits for the operation that `response` has started. Each of its `steps` has the fields `vnodes` and `to`.
pub(super) async fn wait(
    target: &ClientArgs,
    response: &Value,
    steps: &[Value],
) -> Result<(), Fatal> {
    if let Some(id) = response["plan"].as_u64() {
        let left = |history: &Value| changes_left(history, id).map_err(Fatal::failed);
        return poll("changes", target, HISTORY, left).await;
    }
    // Below format level 13, plans have no record, so the owners of the vnodes show the outcome.
    let (epoch, lists): (_, &[&str]) = match response["epoch"].as_u64() {
        Some(epoch) => (Some(epoch), &["moves", "planned"]),
        None if response["change"].is_null() => return Ok(()),
        None => {
            let current = target.fetch(&get("/v1/rebalance/plan")).await?;
            (current["epoch"].as_u64(), &["moves"])
        }
    };
    let left = |status: &Value| {
        vnodes_left(status, epoch, lists).ok_or_else(|| unexpected_response(STATUS))
    };
    poll("vnodes", target, STATUS, left).await?;
    let vnodes = target.fetch(&get("/v1/vnodes")).await?;
    match misplaced(steps, &vnodes) {
        0 => Ok(()),
        count => Err(Fatal::failed(format!(
            "the moves were aborted or superseded: {count} of the vnodes did not reach their group"
        ))),
    }
}

/// Returns the number of a node's replicas, and an error if its drain was cancelled.
pub(super) async fn check_drain(
    endpoints: &Endpoints,
    nodes: &Value,
    id: u32,
) -> Result<u64, Fatal> {
    let left = left_to_drain(nodes, id, false)?;
    let is_draining = |it: &Value| it["node"] == id && it["state"] == "draining";
    if left == 0 || items(nodes).iter().any(is_draining) {
        return Ok(left);
    }
    // The state of a stopped node does not show its drain. After a failed request, the next poll repeats the check.
    let Ok(status) = endpoints.send_for_json(&get(STATUS)).await else {
        return Ok(left);
    };
    if items(&status["draining"]).iter().any(|it| it["node"] == id) {
        return Ok(left);
    }
    // A completed drain is not listed either, so only a later count of the replicas shows a cancellation.
    let later = endpoints.send_for_json(&get(NODES)).await;
    later.map_or(Ok(left), |nodes| left_to_drain(&nodes, id, true))
}

/// Like [`check_drain`], for one response. `has_ended` says that the node is known not to be draining.
fn left_to_drain(nodes: &Value, id: u32, has_ended: bool) -> Result<u64, Fatal> {
    let nodes = nodes.as_array().ok_or_else(|| unexpected_response(NODES))?;
    let Some(node) = nodes.iter().find(|it| it["node"] == id) else {
        return Ok(0);
    };
    let replicas = node["replicas"].as_u64();
    let replicas = replicas.ok_or_else(|| unexpected_response(NODES))?;
    match replicas + u64::from(node["in_placement"] == true) {
        1.. if has_ended || node["state"] == "up" => Err(Fatal::failed(format!(
            "the drain of node {id} was cancelled"
        ))),
        left => Ok(left),
    }
}

/// Returns 1 during a membership change, and an error if the change has ended without reaching its goal.
pub(super) fn left_to_change(group: &Value, path: &str, is_reached: bool) -> Result<u64, Fatal> {
    if !group["replicas"].is_array() {
        return Err(unexpected_response(path));
    }
    match (group["change"].is_null(), is_reached) {
        (false, _) => Ok(1),
        (true, true) => Ok(0),
        (true, false) => Err(Fatal::failed(
            "the change was rolled back: see `caucus cluster status`",
        )),
    }
}

/// Returns 0 only for a completed plan, and an error for any other outcome.
fn changes_left(history: &Value, id: u64) -> Result<u64, String> {
    let Some(plan) = items(history).iter().find(|plan| plan["plan"] == id) else {
        return Err(format!(
            "the cluster has no record of plan {id}: check the result with `caucus rebalance plan`"
        ));
    };
    let (left, all) = (plan["changes_left"].as_u64().unwrap_or(0), &plan["changes"]);
    match plan["state"].as_str().unwrap_or("interrupted") {
        "completed" => Ok(0),
        "running" => Ok(left.max(1)),
        outcome => Err(format!(
            "plan {id} was {outcome} with {left} of {all} changes left: `caucus rebalance history` lists the plans"
        )),
    }
}

fn vnodes_left(status: &Value, epoch: Option<u64>, lists: &[&str]) -> Option<u64> {
    // The responding node may not have learned of the moves yet.
    if Some(status["epoch"].as_u64()?) < epoch {
        return Some(1);
    }
    let moves = lists.iter().flat_map(|name| items(&status[*name]));
    Some(moves.filter_map(|it| it["vnodes"].as_u64()).sum())
}

/// Returns the group that owns a vnode. `vnodes` is the response to `GET /v1/vnodes`.
pub(super) fn owner<'a>(vnodes: &'a Value, vnode: &Value) -> Option<&'a Value> {
    vnodes.get(vnode.as_u64()? as usize)?.get("group")
}

/// Whether a vnode move of a plan is queued, running or complete. The removal of its source group may choose another destination.
pub(super) fn is_accepted(step: &Value, status: &Value, vnodes: &Value) -> bool {
    let (from, to) = (&step["from"], &step["to"]);
    let (running, queued) = (items(&status["moves"]), items(&status["planned"]));
    let (mut pending, groups) = (running.iter().chain(queued), items(&status["groups"]));
    pending.any(|it| it["from"] == *from && it["to"] == *to)
        || misplaced(std::slice::from_ref(step), vnodes) == 0
        || items(&status["emptying"]).contains(from)
        || groups.iter().all(|it| it["group"] != *from)
}

fn misplaced(steps: &[Value], vnodes: &Value) -> usize {
    let of_step = |step: &Value| {
        let moved = items(&step["vnodes"]).iter();
        moved
            .filter(|it| owner(vnodes, it) != step.get("to"))
            .count()
    };
    steps.iter().map(of_step).sum()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cancelled_drain_ends_the_wait() {
        let left = |state: &str, replicas: u64| {
            let nodes = json!([{"node": 4, "state": state, "replicas": replicas}]);
            left_to_drain(&nodes, 4, false).ok()
        };
        assert_eq!([left("draining", 2), left("suspect", 2)], [Some(2); 2]);
        assert_eq!([left("up", 2), left("up", 0)], [None, Some(0)]);
    }

    #[test]
    fn a_membership_change_that_misses_its_goal_ends_the_wait() {
        let idle = json!({"replicas": [], "change": null});
        let busy = json!({"replicas": [], "change": {}});
        assert!(left_to_change(&idle, "", false).is_err());
        assert_eq!(left_to_change(&idle, "", true).ok(), Some(0));
        assert_eq!(left_to_change(&busy, "", false).ok(), Some(1));
    }

    #[test]
    fn only_a_completed_plan_ends_the_wait_with_success() {
        let left = |state: &str| changes_left(&json!([{"plan": 7, "state": state}]), 7);
        assert_eq!([left("running"), left("completed")], [Ok(1), Ok(0)]);
        for outcome in ["aborted", "superseded"] {
            assert!(left(outcome).unwrap_err().contains(outcome));
        }
        assert!(changes_left(&json!([]), 7).is_err());
    }

    #[test]
    fn without_a_record_the_owners_show_the_outcome() {
        let status = json!({"epoch": 5, "moves": [{"vnodes": 32}], "planned": [{"vnodes": 7}]});
        let left = |epoch| vnodes_left(&status, Some(epoch), &["moves", "planned"]);
        assert_eq!([left(5), left(6)], [Some(39), Some(1)]);
        let vnodes = json!([{"group": 4}, {"group": 1}]);
        assert_eq!(misplaced(&[json!({"to": 4, "vnodes": [0, 1]})], &vnodes), 1);
    }
}
