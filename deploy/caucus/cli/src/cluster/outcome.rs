//! The outcomes of plans, moves, drains and membership changes. A wait fails unless its operation has completed.

use caucus_http_types::cluster::{GroupInfo, NodeInfo, NodeState, Operated};
use caucus_http_types::rebalance::{
    Applied, PlanState, PlanStatus, PlanStep, Rebalance, RebalancePlan,
};
use caucus_http_types::ring::{Vnode, VnodesMove};

use super::{fetch, poll, unexpected_response};
use crate::client_args::ClientArgs;
use crate::endpoints::Endpoints;
use crate::fatal::Fatal;
use crate::request::get;

pub(super) const HISTORY: &str = "/v1/rebalance/history";
pub(super) const NODES: &str = "/v1/nodes";
pub(super) const STATUS: &str = "/v1/rebalance";
pub(super) const VNODES: &str = "/v1/vnodes";

/// Waits until the plan ends.
pub(super) async fn wait_for_plan(target: &ClientArgs, applied: &Applied) -> Result<(), Fatal> {
    if let Some(id) = applied.plan {
        return wait_for_record(target, id).await;
    }
    let moves = Vec::from_iter(applied.steps.iter().map(|it| (&it.vnodes[..], it.to)));
    wait_for_owners(target, applied.epoch, true, &moves).await
}

pub(super) async fn wait_for_move(
    target: &ClientArgs,
    operated: &Operated,
    moved: &VnodesMove,
) -> Result<(), Fatal> {
    match (operated.plan, operated.change) {
        (Some(id), _) => wait_for_record(target, id).await,
        (None, None) => Ok(()),
        (None, Some(_)) => {
            let current: RebalancePlan = fetch(target, "/v1/rebalance/plan").await?;
            wait_for_owners(
                target,
                current.epoch,
                false,
                &[(&moved.vnodes[..], moved.to)],
            )
            .await
        }
    }
}

async fn wait_for_record(target: &ClientArgs, id: u64) -> Result<(), Fatal> {
    let left = |history: &Vec<PlanStatus>| changes_left(history, id).map_err(Fatal::failed);
    poll("changes", target, HISTORY, left).await
}

/// Waits for `moves`, each with its vnodes and their destination. Below format level 13, plans have no record, so the
/// owners of the vnodes show the outcome.
async fn wait_for_owners(
    target: &ClientArgs,
    epoch: u64,
    awaits_queue: bool,
    moves: &[(&[u32], u32)],
) -> Result<(), Fatal> {
    let left = |status: &Rebalance| {
        vnodes_left(status, epoch, awaits_queue).ok_or_else(|| unexpected_response(STATUS))
    };
    poll("vnodes", target, STATUS, left).await?;
    let vnodes: Vec<Vnode> = fetch(target, VNODES).await?;
    let counts = moves
        .iter()
        .map(|(moved, to)| misplaced(moved, *to, &vnodes));
    match counts.sum::<usize>() {
        0 => Ok(()),
        count => Err(Fatal::failed(format!(
            "the moves were aborted or superseded: {count} of the vnodes did not reach their group"
        ))),
    }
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

/// Returns `None` for a response without an epoch.
fn vnodes_left(status: &Rebalance, epoch: u64, awaits_queue: bool) -> Option<u64> {
    let running = status.moves.iter().map(|it| it.vnodes);
    let queued = status
        .planned
        .iter()
        .filter(|_| awaits_queue)
        .map(|it| it.vnodes);
    match status.epoch {
        0 => None,
        // The responding node may not have learned of the moves yet.
        known if known < epoch => Some(1),
        _ => Some(running.chain(queued).sum::<usize>() as u64),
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
    running.chain(queued).any(|it| it == (step.from, step.to))
        || misplaced(&step.vnodes, step.to, vnodes) == 0
        || status.emptying.contains(&step.from)
        || status.groups.iter().all(|it| it.group != step.from)
}

fn misplaced(moved: &[u32], to: u32, vnodes: &[Vnode]) -> usize {
    let owners = moved.iter().map(|vnode| owner(vnodes, *vnode));
    owners.filter(|owner| *owner != Some(to)).count()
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

    #[test]
    fn without_a_record_the_owners_show_the_outcome() {
        let status = json!({"epoch": 5, "moves": [{"vnodes": 32}], "planned": [{"vnodes": 7}]});
        let status: Rebalance = serde_json::from_value(status).unwrap();
        let left = |epoch| vnodes_left(&status, epoch, true);
        assert_eq!([left(5), left(6)], [Some(39), Some(1)]);
        let vnodes = json!([{"group": 4}, {"group": 1}]);
        let vnodes: Vec<Vnode> = serde_json::from_value(vnodes).unwrap();
        assert_eq!(misplaced(&[0, 1], 4, &vnodes), 1);
    }
}
