//! `caucus rebalance`: the status and the plans of rebalancing.

use std::path::{Path, PathBuf};

use caucus_http_types::rebalance::{
    self as wire, Applied, PlanOrigin, PlanStatus, PlanStep, PlanToApply,
};
use caucus_http_types::ring::Vnode;
use clap::ValueEnum;
use hyper::Method;
use serde::{Deserialize as _, Serialize};
use serde_json::Value;

use super::{outcome, parsed, print_response, show};
use crate::client_args::ClientArgs;
use crate::endpoints::{ApiRequest, Endpoints, Error};
use crate::fatal::Fatal;
use crate::notice;
use crate::output::OutputFormat;
use crate::request::{body, get};
use crate::text;

/// Options of `caucus rebalance`.
#[derive(Debug, clap::Args)]
pub struct Rebalance {
    #[arg(value_enum, default_value = "status", value_name = "ACTION")]
    what: RebalanceAction,
    /// For `apply`: a file with the output of `caucus rebalance plan -o json`, or `-` for standard input. By default, a
    /// new plan is computed.
    plan: Option<PathBuf>,
    /// For `apply`: move the plan's vnodes back to their previous groups.
    #[arg(long, requires = "plan")]
    undo: bool,
    /// For `apply`: wait until the plan ends, and fail if it was aborted or superseded.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    target: ClientArgs,
}

/// An action of `caucus rebalance`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RebalanceAction {
    /// Show the moves and drains in progress.
    Status,
    /// Show the changes that would balance the cluster, their cost, and what blocks them.
    Plan,
    /// Start a plan, even while automatic rebalancing is paused.
    Apply,
    /// List the running and the recent plans with their outcomes.
    History,
    /// Show where the placement differs from the goal or the load is skewed, and why.
    Explain,
    /// Pause automatic rebalancing: start no new moves.
    Pause,
    /// Resume automatic rebalancing.
    Resume,
    /// Pause automatic rebalancing, roll back the moves in progress, and cancel unfinished splits and merges.
    Abort,
}

/// The plan of a file.
struct SavedPlan {
    plan: PlanToApply,
    /// The body to send, which keeps the fields that this release does not know.
    json: String,
}

/// The output if the response was lost: the ID of the plan that has started.
#[derive(Serialize)]
struct StartedPlan {
    plan: u64,
}

pub(crate) async fn rebalance(args: Rebalance) -> Result<(), Fatal> {
    let is_apply = args.what == RebalanceAction::Apply;
    if !is_apply && (args.plan.is_some() || args.wait) {
        return Err(Fatal::setup(
            "a plan and --wait apply only to `caucus rebalance apply`",
        ));
    }
    let change = |verb| ApiRequest::new(Method::POST, format!("/v1/rebalance/{verb}")).repeatable();
    let request = match args.what {
        RebalanceAction::Status => get("/v1/rebalance"),
        RebalanceAction::Plan => get("/v1/rebalance/plan"),
        RebalanceAction::History => get(outcome::HISTORY),
        RebalanceAction::Explain => get("/v1/rebalance/explain"),
        RebalanceAction::Apply => return apply(&args).await,
        RebalanceAction::Pause => change("pause"),
        RebalanceAction::Resume => change("resume"),
        RebalanceAction::Abort => change("abort"),
    };
    print_response(&args.target, &request).await
}

async fn apply(args: &Rebalance) -> Result<(), Fatal> {
    let target = &args.target;
    let mut saved = args.plan.as_deref().map(read).transpose()?;
    let endpoints = target.cluster.connect()?;
    let history: Option<Vec<PlanStatus>> = match endpoints.send_for(&get(outcome::HISTORY)).await {
        Ok(history) => Some(history),
        Err(error) if error.is_retryable() => return Err(error.into()),
        // The user may lack the permission to read the history.
        Err(_) => None,
    };
    if let (Some(saved), true) = (&mut saved, args.undo) {
        let (status, vnodes) = placement(&endpoints).await?;
        saved.plan = reverse(&saved.plan, status.epoch, &vnodes);
        saved.json = body(&saved.plan);
    }
    let response = start(&endpoints, saved.as_ref(), history.as_deref()).await?;
    let applied: Applied = parsed(&response)?;
    show(response, target.output)?;
    if let (Some(file), false, OutputFormat::Table) = (&args.plan, args.undo, target.output) {
        notice!(
            "to revert the plan, run `caucus rebalance apply {} --undo`",
            file.display()
        );
    }
    match args.wait {
        true => outcome::wait_for_plan(target, applied.plan).await,
        false => Ok(()),
    }
}

/// Starts a saved plan or a new one. If the outcome is unknown and a matching plan has started since the `history`, the result is
/// a [`StartedPlan`].
async fn start(
    endpoints: &Endpoints,
    saved: Option<&SavedPlan>,
    history: Option<&[PlanStatus]>,
) -> Result<Value, Fatal> {
    let mut request = ApiRequest::new(Method::POST, "/v1/rebalance/apply".to_owned());
    if let Some(saved) = saved {
        request = request.body(saved.json.clone());
    }
    let error = match endpoints.send_for_json(&request).await {
        Ok(response) => return Ok(response),
        Err(error) => error,
    };
    if has_unknown_outcome(&error)
        && let Some(before) = history
        && let Ok(after) = endpoints.send_for::<Vec<_>>(&get(outcome::HISTORY)).await
        && let Some(id) = last_applied(&after)
        && Some(id) > last_applied(before)
    {
        let is_match = match saved {
            Some(saved) => has_started(endpoints, &saved.plan).await.unwrap_or(false),
            None => true,
        };
        if is_match {
            notice!("the response was lost, but the history shows that plan {id} has started");
            return serde_json::to_value(StartedPlan { plan: id }).map_err(Fatal::failed);
        }
        notice!("plan {id} has started, but it may be another plan: check `caucus rebalance`");
    }
    Err(error.into())
}

fn has_unknown_outcome(error: &Error) -> bool {
    match error {
        Error::NoAnswer { unsent, .. } => !*unsent,
        // The code of a proxy's error is its HTTP status.
        Error::Refused(problem) => {
            matches!(problem.code.as_str(), "unavailable" | "deadline")
                || problem.code.starts_with('5')
        }
    }
}

/// Whether the state of the cluster agrees with the start of a saved plan. The history does not show who has applied a plan.
async fn has_started(endpoints: &Endpoints, plan: &PlanToApply) -> Result<bool, Error> {
    if plan.steps().is_empty() {
        // A plan without changes has no record in the history.
        let groups = plan.new_groups.len() + plan.removed_groups.len();
        return Ok(groups + plan.replicas.len() + plan.range_moves.len() > 0);
    }
    let (status, vnodes) = placement(endpoints).await?;
    let is_accepted = |step| outcome::is_accepted(step, &status, &vnodes);
    Ok(plan.steps().iter().all(is_accepted))
}

/// Returns the status of rebalancing, and the owners of the vnodes.
async fn placement(endpoints: &Endpoints) -> Result<(wire::Rebalance, Vec<Vnode>), Error> {
    let status = endpoints.send_for(&get(outcome::STATUS)).await?;
    Ok((status, endpoints.send_for(&get(outcome::VNODES)).await?))
}

fn last_applied(history: &[PlanStatus]) -> Option<u64> {
    let applied = history.iter().filter(|it| it.origin == PlanOrigin::Apply);
    applied.map(|it| it.plan).max()
}

fn read(file: &Path) -> Result<SavedPlan, Fatal> {
    parse(&text::read(file)?).map_err(|Fatal { code, message }| {
        let file = text::name(file);
        let message = format!("{file}: not a plan from `caucus rebalance plan -o json`: {message}");
        Fatal { code, message }
    })
}

fn parse(text: &str) -> Result<SavedPlan, Fatal> {
    let json: Value = serde_json::from_str(text).map_err(Fatal::setup)?;
    let steps = json["steps"].as_array();
    let steps = steps.ok_or_else(|| Fatal::setup("the list `steps` is missing"))?;
    if !steps.iter().all(Value::is_object) {
        return Err(Fatal::setup("each step must be an object"));
    }
    Ok(SavedPlan {
        // Scripts rely on exit code 1 for an invalid field, as for a plan that the cluster refuses.
        plan: PlanToApply::deserialize(&json).map_err(Fatal::failed)?,
        json: json.to_string(),
    })
}

/// Inverts a plan, keeping only the vnodes that have reached their destination. `vnodes` lists the current owners.
fn reverse(plan: &PlanToApply, epoch: u64, vnodes: &[Vnode]) -> PlanToApply {
    let steps = plan.steps().iter().map(|step| {
        let has_moved = |vnode: &u32| outcome::owner(vnodes, *vnode) == Some(step.to);
        PlanStep {
            from: step.to,
            to: step.from,
            vnodes: step.vnodes.iter().copied().filter(has_moved).collect(),
        }
    });
    PlanToApply {
        epoch,
        steps: Some(steps.filter(|step| !step.vnodes.is_empty()).collect()),
        ..PlanToApply::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_invalid_plan_is_refused_with_its_cause() {
        let saved = parse(r#"{"steps": [], "unknown": 1}"#).unwrap();
        assert_eq!(saved.json, r#"{"steps":[],"unknown":1}"#);
        let refusal = |text| parse(text).err().unwrap().message;
        assert_eq!(
            refusal("{\"steps\": [],\n}"),
            "trailing comma at line 2 column 1"
        );
        assert_eq!(refusal(r#"{"steps": [{}]}"#), "missing field `from`");
        assert_eq!(refusal("{}"), "the list `steps` is missing");
        assert_eq!(refusal("[]"), "the list `steps` is missing");
    }

    #[test]
    fn undo_reverses_only_completed_moves() {
        let mut plan = json!({"epoch": 7, "steps": [{"from": 1, "to": 4, "vnodes": [0, 1]}]});
        let vnodes = json!([{"vnode": 0, "group": 4}, {"vnode": 1, "group": 1}]);
        plan["replicas"] = json!([{"group": 1, "from": 2, "to": 4}]);
        let vnodes: Vec<Vnode> = serde_json::from_value(vnodes).unwrap();
        let plan = reverse(&parse(&plan.to_string()).unwrap().plan, 9, &vnodes);
        let back = json!({"epoch": 9, "steps": [{"from": 4, "to": 1, "vnodes": [0]}]});
        assert_eq!(json!(plan), back);
    }
}
