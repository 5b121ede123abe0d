//! Applies rebalancing plans, and reports their outcomes.

use caucus_api::placement::operate::Operation;
use caucus_api::placement::plan_status::{PlanOrigin, PlanState};
use caucus_api::placement::{ListPlans, MoveReplica, Plan, PlanStatus, PlannedGroup, PlannedMove};
use caucus_ring::{Epoch, FormatLevel};
use http::StatusCode;
use serde_json::{Value, json};

use super::change::done;
use super::{no_map, ring};
use crate::body::or_default;
use crate::call::HttpCall;
use crate::openapi::{self, ObjectSchema, decimal, fields, list, number, word};
use crate::problem::{Code, Problem, invalid};
use crate::reply::{self, Answer};

/// A plan as returned by `GET /v1/rebalance/plan`. Its other fields are informational and ignored.
#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[schemars(rename = "PlanToApply")]
pub(super) struct Planned {
    #[serde(default)]
    epoch: u64,
    #[serde(default)]
    steps: Vec<PlannedStep>,
    #[serde(default, deserialize_with = "or_default")]
    replicas: Vec<PlanReplicaMove>,
    #[serde(default, deserialize_with = "or_default")]
    new_groups: Vec<PlanNewGroup>,
    #[serde(default, deserialize_with = "or_default")]
    removed_groups: Vec<u32>,
    /// Unless this list is empty, the plan includes all unfinished splits and merges.
    #[serde(default, deserialize_with = "or_default")]
    range_moves: Vec<PlanRangeMove>,
    /// If `epoch` differs from the original or all `steps` were removed, the plan moves only vnodes.
    original: Option<OriginalPlan>,
    /// With this field and without `original`, the plan predates release 0.5.0, and moves only vnodes.
    groups: Option<Value>,
    /// Validates the plan and returns its steps, without starting it.
    #[serde(default, deserialize_with = "or_default")]
    dry_run: bool,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[schemars(rename = "PlanStep")]
struct PlannedStep {
    from: u32,
    to: u32,
    vnodes: Vec<u32>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
struct PlanReplicaMove {
    group: u32,
    /// The node that loses a replica, or 0 for none.
    from: u32,
    /// The node that gains a replica, or 0 for none.
    to: u32,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
struct PlanNewGroup {
    group: u32,
    nodes: Vec<u32>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
struct PlanRangeMove {
    from: u32,
    to: u32,
}

/// The epoch and the number of steps with which the server returned a plan.
#[derive(serde::Deserialize, schemars::JsonSchema)]
struct OriginalPlan {
    epoch: u64,
    steps: u64,
}

impl Planned {
    /// Detects the undo of release 0.4.0, which rewrites `epoch` and `steps`, and repeats the other changes unreversed.
    fn moves_only_vnodes(&self) -> bool {
        match &self.original {
            Some(it) => it.epoch != self.epoch || (it.steps > 0 && self.steps.is_empty()),
            None => self.groups.is_some(),
        }
    }

    fn operation(mut self) -> Result<Operation, Problem> {
        if self.moves_only_vnodes() {
            self.replicas.clear();
            self.new_groups.clear();
            self.removed_groups.clear();
            self.range_moves.clear();
        }
        let moves = self.steps.into_iter().map(|step| PlannedMove {
            from: step.from,
            to: step.to,
            vnodes: step.vnodes,
        });
        let replicas = self.replicas.into_iter().map(|step| MoveReplica {
            group: step.group,
            from: step.from,
            to: step.to,
        });
        let new_groups = self.new_groups.into_iter().map(|step| PlannedGroup {
            group: step.group,
            nodes: step.nodes,
        });
        let plan = Plan {
            epoch: self.epoch,
            moves: moves.collect(),
            replicas: replicas.collect(),
            new_groups: new_groups.collect(),
            removed_groups: self.removed_groups,
            has_range_moves: self.range_moves.iter().any(|it| it.from != it.to),
        };
        if plan.epoch == 0 && plan != Plan::default() {
            return Err(invalid(
                "a plan with steps must include the `epoch` that it was made for",
            ));
        }
        // An earlier release would ignore a flag, but rejects an unknown operation.
        Ok(match self.dry_run {
            true => Operation::CheckPlan(plan),
            false => Operation::Plan(plan),
        })
    }
}

/// Adds the fields that [`ring::with_changes`] writes.
pub(super) fn with_change_fields(schema: ObjectSchema) -> ObjectSchema {
    let step = fields()
        .numbers("from to bytes?")
        .has("arc_share", decimal());
    let replica = fields().numbers("group from to bytes?").booleans("drain?");
    schema
        .list("replicas", replica)
        .list("steps", step.list("vnodes", number()).named("Step"))
        .list(
            "new_groups?",
            fields().numbers("group").list("nodes", number()),
        )
        .list("removed_groups?", number())
        .has("original?", fields().numbers("epoch steps"))
        .numbers("bytes? estimated_seconds?")
}

pub(super) fn history_view() -> openapi::Operation {
    let plan = fields()
        .numbers("plan changes changes_left")
        .has("origin", word("automatic apply vnode_move"))
        .has("state", word("running completed aborted superseded"));
    let summary = "Lists the running and the recent plans with their outcomes, newest first";
    openapi::get("list_plans", "/v1/rebalance/history", summary)
        .shows(history)
        .gives(200, list(plan.named("PlanStatus")))
        .fails(&[Code::MixedVersions, Code::BadTarget])
}

pub(super) async fn apply_plan(mut call: HttpCall<'_>) -> Result<Answer, Problem> {
    let map = call.frontend.map().ok_or_else(no_map)?;
    let planned = call.json::<Planned>().await?.0;
    let (is_dry_run, operation) = (planned.dry_run, planned.operation()?);
    let operated = done(call.frontend.operate(operation, call.deadline).await)?;
    let mut body = json!({ "level": operated.level, "epoch": operated.epoch });
    if operated.plan != 0 {
        body["plan"] = operated.plan.into();
    }
    if is_dry_run {
        body["dry_run"] = true.into();
    }
    let status = match !is_dry_run && (operated.plan != 0 || !operated.planned.is_empty()) {
        true => StatusCode::ACCEPTED,
        false => StatusCode::OK,
    };
    Ok(reply::value(
        status,
        &ring::with_changes(body, &map, &operated),
    ))
}

async fn history(call: HttpCall<'_>) -> Result<Value, Problem> {
    let frontend = &call.views.system;
    let map = frontend.map().ok_or_else(no_map)?;
    if !map.pending().supports(FormatLevel::Release0_5) {
        return Ok(json!([]));
    }
    let requested = Operation::ListPlans(ListPlans {});
    let listed = done(frontend.operate(requested, call.deadline).await)?;
    // After this wait, a read through this node shows the result of a completed plan.
    let before = Epoch(listed.epoch.saturating_sub(1));
    frontend.map_after(before, call.deadline).await;
    Ok(listed.plans.iter().map(describe).collect())
}

fn describe(plan: &PlanStatus) -> Value {
    let origin = match plan.origin() {
        PlanOrigin::Automatic => "automatic",
        PlanOrigin::Apply => "apply",
        PlanOrigin::VnodeMove => "vnode_move",
    };
    let state = match plan.state() {
        PlanState::Running => "running",
        PlanState::Completed => "completed",
        PlanState::Aborted => "aborted",
        PlanState::Superseded => "superseded",
    };
    json!({
        "plan": plan.id,
        "origin": origin,
        "state": state,
        "changes": plan.changes,
        "changes_left": plan.changes_left,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_undo_of_an_earlier_release_moves_only_vnodes() {
        let other_changes = |original: Value| {
            let mut body = json!({"epoch": 7, "groups": [], "removed_groups": [4]});
            body["replicas"] = json!([{"group": 1, "from": 2, "to": 4}]);
            body["original"] = original;
            let planned: Planned = serde_json::from_str(&body.to_string()).unwrap();
            let Ok(Operation::Plan(plan)) = planned.operation() else {
                panic!("the plan was refused");
            };
            plan.replicas.len() + plan.removed_groups.len()
        };
        assert_eq!(other_changes(json!({"epoch": 7, "steps": 0})), 2);
        assert_eq!(other_changes(json!({"epoch": 5, "steps": 0})), 0);
        assert_eq!(other_changes(json!({"epoch": 7, "steps": 1})), 0);
        assert_eq!(other_changes(Value::Null), 0);
    }

    #[test]
    fn replica_moves_and_dry_runs_reach_the_placement_leader() {
        let operation = |body: &str| serde_json::from_str::<Planned>(body).unwrap().operation();
        let checked = operation(r#"{"dry_run": true, "replicas": null}"#);
        assert!(matches!(checked, Ok(Operation::CheckPlan(_))));
        let applied = operation(r#"{"epoch": 7, "replicas": [{"group": 1, "from": 2, "to": 4}]}"#);
        assert!(matches!(applied, Ok(Operation::Plan(plan)) if plan.replicas.len() == 1));
    }
}
