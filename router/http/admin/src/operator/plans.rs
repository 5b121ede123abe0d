//! Applies rebalancing plans, and reports their outcomes.

use caucus_api::placement::operate::Operation;
use caucus_api::placement::plan_status::{PlanOrigin, PlanState};
use caucus_api::placement::{ListPlans, MoveReplica, Plan, PlanStatus, PlannedGroup, PlannedMove};
use caucus_http_types::rebalance::{self as shown, Applied, PlanToApply};
use caucus_ring::Epoch;
use http::StatusCode;

use super::change::done;
use super::{no_map, ring};
use crate::call::HttpCall;
use crate::openapi;
use crate::problem::{Code, Problem, invalid};
use crate::reply::Reply;

fn requested(planned: PlanToApply) -> Result<Operation, Problem> {
    let moves = planned.steps.into_iter().flatten().map(|step| PlannedMove {
        from: step.from,
        to: step.to,
        vnodes: step.vnodes,
    });
    let replicas = planned.replicas.into_iter().map(|step| MoveReplica {
        group: step.group,
        from: step.from,
        to: step.to,
    });
    let new_groups = planned.new_groups.into_iter().map(|step| PlannedGroup {
        group: step.group,
        nodes: step.nodes,
    });
    let plan = Plan {
        epoch: planned.epoch,
        moves: moves.collect(),
        replicas: replicas.collect(),
        new_groups: new_groups.collect(),
        removed_groups: planned.removed_groups,
        has_range_moves: planned.range_moves.iter().any(|it| it.from != it.to),
    };
    if plan.epoch == 0 && plan != Plan::default() {
        return Err(invalid(
            "a plan with steps must include the `epoch` that it was made for",
        ));
    }
    Ok(match planned.dry_run {
        true => Operation::CheckPlan(plan),
        false => Operation::Plan(plan),
    })
}

pub(super) fn history_view() -> openapi::Operation {
    let summary = "Lists the running and the recent plans with their outcomes, newest first";
    openapi::get("list_plans", "/v1/rebalance/history", summary)
        .shows(history)
        .fails(&[Code::BadTarget])
}

pub(super) async fn apply_plan(mut call: HttpCall<'_>) -> Result<Reply<Applied>, Problem> {
    let map = call.accessor.map().ok_or_else(no_map)?;
    let planned = call.json::<PlanToApply>().await?.0;
    let (is_dry_run, operation) = (planned.dry_run, requested(planned)?);
    let operated = done(call.accessor.operate(operation, call.deadline).await)?;
    let status = match !is_dry_run && (operated.plan != 0 || !operated.planned.is_empty()) {
        true => StatusCode::ACCEPTED,
        false => StatusCode::OK,
    };
    let changes = ring::changes(&map, &operated);
    let applied = Applied {
        bytes: changes.bytes,
        dry_run: is_dry_run,
        epoch: changes.epoch,
        estimated_seconds: changes.estimated_seconds,
        level: operated.level,
        new_groups: changes.new_groups,
        original: changes.original,
        plan: Some(operated.plan).filter(|id| *id != 0),
        removed_groups: changes.removed_groups,
        replicas: changes.replicas,
        steps: changes.steps,
    };
    Ok(Reply::ok(&applied).with_status(status))
}

async fn history(call: HttpCall<'_>) -> Result<Reply<Vec<shown::PlanStatus>>, Problem> {
    let accessor = &call.views.system;
    let requested = Operation::ListPlans(ListPlans {});
    let listed = done(accessor.operate(requested, call.deadline).await)?;
    // After this wait, a read through this node shows the result of a completed plan.
    let before = Epoch(listed.epoch.saturating_sub(1));
    accessor.map_after(before, call.deadline).await;
    Ok(Reply::ok(&listed.plans.iter().map(describe).collect()))
}

fn describe(plan: &PlanStatus) -> shown::PlanStatus {
    let origin = match plan.origin() {
        PlanOrigin::Automatic => shown::PlanOrigin::Automatic,
        PlanOrigin::Apply => shown::PlanOrigin::Apply,
        PlanOrigin::VnodeMove => shown::PlanOrigin::VnodeMove,
    };
    let state = match plan.state() {
        PlanState::Running => shown::PlanState::Running,
        PlanState::Completed => shown::PlanState::Completed,
        PlanState::Aborted => shown::PlanState::Aborted,
        PlanState::Superseded => shown::PlanState::Superseded,
    };
    shown::PlanStatus {
        changes: plan.changes,
        changes_left: plan.changes_left,
        origin,
        plan: plan.id,
        state,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_moves_and_dry_runs_reach_the_placement_leader() {
        let operation = |body: &str| requested(serde_json::from_str(body).unwrap());
        let checked = operation(r#"{"dry_run": true, "replicas": null}"#);
        assert!(matches!(checked, Ok(Operation::CheckPlan(_))));
        let applied = operation(r#"{"epoch": 7, "replicas": [{"group": 1, "from": 2, "to": 4}]}"#);
        assert!(matches!(applied, Ok(Operation::Plan(plan)) if plan.replicas.len() == 1));
    }
}
