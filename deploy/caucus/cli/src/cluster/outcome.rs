//! The outcomes of plans, moves, drains and membership changes. A wait fails unless its operation has completed.

use caucus_http_types::cluster::{GroupInfo, NodeInfo, NodeState};
use caucus_http_types::rebalance::{PlanState, PlanStatus, PlanStep, Rebalance};
use caucus_http_types::ring::Vnode;

use super::{poll, unexpected_response};
use crate::client_args::ClientArgs;
use crate::endpoints::Endpoints;
use crate::fatal::Fatal;
use crate::request::get;

pub(super) const HISTORY: &str = "/v1/rebalance/history";
pub(super) const NODES: &str = "/v1/nodes";
pub(super) const STATUS: &str = "/v1/rebalance";
pub(super) const VNODES: &str = "/v1/vnodes";

/// Waits until a plan ends. A request that changes nothing has no plan.
pub(super) async fn wait_for_plan(target: &ClientArgs, plan: Option<u64>) -> Result<(), Fatal> {
    let Some(id) = plan else {
        return Ok(());
    };
    let left = |history: &Vec<PlanStatus>| changes_left(history, id).map_err(Fatal::failed);
    poll("changes", target, HISTORY, left).await
}

/// Returns the number of a node's replicas, and an error if its drain was cancelled.
pub(super) async fn check_drain(
    endpoints: &Endpoints,
    nodes: &[NodeInfo],
    id: u32,
) -> Result<u64, Fatal> {
    let left = left_to_drain(nodes, id, false)?;
    let is_draining = |it: &NodeInfo| it.node == id && it.state == NodeState::Draining;
    if left == 0 || nodes.iter().any(is_draining) {
        return Ok(left);
    }
    // The state of a stopped node does not show its drain. After a failed request, the next poll repeats the check.
    let Ok(status) = endpoints.send_for::<Rebalance>(&get(STATUS)).await else {
        return Ok(left);
    };
    if status.draining.iter().any(|it| it.node == id) {
        return Ok(left);
    }
    // A completed drain is not listed either, so only a later count of the replicas shows a cancellation.
    let later = endpoints.send_for::<Vec<NodeInfo>>(&get(NODES)).await;
    later.map_or(Ok(left), |nodes| left_to_drain(&nodes, id, true))
}

/// Like [`check_drain`], for one response. `has_ended` says that the node is known not to be draining.
fn left_to_drain(nodes: &[NodeInfo], id: u32, has_ended: bool) -> Result<u64, Fatal> {
    let Some(node) = nodes.iter().find(|it| it.node == id) else {
        return Ok(0);
    };
    match node.replicas + u64::from(node.in_placement) {
        1.. if has_ended || node.state == NodeState::Up => Err(Fatal::failed(format!(
            "the drain of node {id} was cancelled"
        ))),
        left => Ok(left),
    }
}

/// Returns 1 during a membership change, and an error if the change has ended without reaching its goal.
pub(super) fn left_to_change(
    group: &GroupInfo,
    path: &str,
    is_reached: bool,
) -> Result<u64, Fatal> {
    if group.replicas.is_empty() {
        return Err(unexpected_response(path));
    }
    match (group.change.is_none(), is_reached) {
        (false, _) => Ok(1),
        (true, true) => Ok(0),
        (true, false) => Err(Fatal::failed(
            "the change was rolled back: see `caucus cluster status`",
        )),
    }
}

/// Returns 0 only for a completed plan, and an error for any other outcome.
fn changes_left(history: &[PlanStatus], id: u64) -> Result<u64, String> {
    let Some(plan) = history.iter().find(|plan| plan.plan == id) else {
        return Err(format!(
            "the cluster has no record of plan {id}: check the result with `caucus rebalance plan`"
        ));
    };
    let (state, left, all) = (&plan.state, plan.changes_left, plan.changes);
    match state {
        PlanState::Completed => Ok(0),
        PlanState::Running => Ok(left.max(1)),
        PlanState::Aborted | PlanState::Superseded | PlanState::Other(_) => Err(format!(
            "plan {id} was {state} with {left} of {all} changes left: `caucus rebalance history` lists the plans"
        )),
    }
}

/// Returns the group that owns a vnode. `vnodes` is the response to `GET /v1/vnodes`.
pub(super) fn owner(vnodes: &[Vnode], vnode: u32) -> Option<u32> {
    vnodes.get(vnode as usize).map(|it| it.group)
}

/// Whether a vnode move of a plan is queued, running or complete. The removal of its source group may choose another destination.
pub(super) fn is_accepted(step: &PlanStep, status: &Rebalance, vnodes: &[Vnode]) -> bool {
    let running = status.moves.iter().map(|it| (it.from, it.to));
    let queued = status.planned.iter().map(|it| (it.from, it.to));
    let has_moved = |vnode: &u32| owner(vnodes, *vnode) == Some(step.to);
    running.chain(queued).any(|it| it == (step.from, step.to))
        || step.vnodes.iter().all(has_moved)
        || status.emptying.contains(&step.from)
        || status.groups.iter().all(|it| it.group != step.from)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cancelled_drain_ends_the_wait() {
        let left = |state: &str, replicas: u64| {
            let nodes = [NodeInfo {
                node: 4,
                state: state.into(),
                replicas,
                ..NodeInfo::default()
            }];
            left_to_drain(&nodes, 4, false).ok()
        };
        assert_eq!([left("draining", 2), left("suspect", 2)], [Some(2); 2]);
        assert_eq!([left("up", 2), left("up", 0)], [None, Some(0)]);
    }

    #[test]
    fn a_membership_change_that_misses_its_goal_ends_the_wait() {
        let groups = json!([{"replicas": [{}]}, {"replicas": [{}], "change": {}}]);
        let [idle, busy]: [GroupInfo; 2] = serde_json::from_value(groups).unwrap();
        assert!(left_to_change(&idle, "", false).is_err());
        assert_eq!(left_to_change(&idle, "", true).ok(), Some(0));
        assert_eq!(left_to_change(&busy, "", false).ok(), Some(1));
    }

    #[test]
    fn only_a_completed_plan_ends_the_wait_with_success() {
        let left = |state: &str| {
            let plan = serde_json::from_value(json!({"plan": 7, "state": state})).unwrap();
            changes_left(&[plan], 7)
        };
        assert_eq!([left("running"), left("completed")], [Ok(1), Ok(0)]);
        for outcome in ["aborted", "superseded"] {
            assert!(left(outcome).unwrap_err().contains(outcome));
        }
        assert!(changes_left(&[], 7).is_err());
    }
}
