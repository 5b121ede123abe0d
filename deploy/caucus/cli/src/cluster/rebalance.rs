//! `caucus rebalance`: the status and the plans of rebalancing.

use std::path::{Path, PathBuf};

use clap::ValueEnum;
use hyper::Method;
use serde_json::Value;

use super::{outcome, print_response, show};
use crate::client_args::ClientArgs;
use crate::endpoints::{Ask, Endpoints, Error};
use crate::fatal::Fatal;
use crate::notice;
use crate::output::OutputFormat;
use crate::request::get;
use crate::terminal::items;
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

pub(crate) async fn rebalance(args: Rebalance) -> Result<(), Fatal> {
    let is_apply = args.what == RebalanceAction::Apply;
    if !is_apply && (args.plan.is_some() || args.wait) {
        return Err(Fatal::setup(
            "a plan and --wait apply only to `caucus rebalance apply`",
        ));
    }
    let change = |verb| Ask::new(Method::POST, format!("/v1/rebalance/{verb}")).repeatable();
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
    let history = match endpoints.send_for_json(&get(outcome::HISTORY)).await {
        Ok(history) => Some(history),
        Err(error) if error.is_retryable() => return Err(error.into()),
        // An earlier release has no history, and the user may lack the permission to read it.
        Err(_) => None,
    };
    if let (Some(plan), true) = (&mut saved, args.undo) {
        let now = endpoints.send_for_json(&get(outcome::STATUS)).await?;
        let vnodes = endpoints.send_for_json(&get("/v1/vnodes")).await?;
        reverse(plan, &now["epoch"], &vnodes);
    }
    let has_replica_moves = saved.iter().any(|it| !items(&it["replicas"]).is_empty());
    let response = start(&endpoints, saved.as_ref(), history.as_ref()).await?;
    show(response.clone(), target.output)?;
    let has_steps = response["steps"].is_array();
    if has_replica_moves && has_steps && items(&response["replicas"]).is_empty() {
        notice!("no replicas move: that requires an unedited plan from format level 13");
    }
    if let (Some(file), false, OutputFormat::Table) = (&args.plan, args.undo, target.output) {
        notice!(
            "to revert the plan, run `caucus rebalance apply {} --undo`",
            file.display()
        );
    }
    match args.wait {
        true => outcome::wait(target, &response, items(&response["steps"])).await,
        false => Ok(()),
    }
}

/// Starts a saved plan or a new one. If the outcome is unknown and a matching plan has started since the `history`, the result has
/// only that plan's ID.
async fn start(
    endpoints: &Endpoints,
    saved: Option<&Value>,
    history: Option<&Value>,
) -> Result<Value, Fatal> {
    let mut request = Ask::new(Method::POST, "/v1/rebalance/apply".to_owned());
    if let Some(plan) = saved {
        request = request.body(plan.to_string());
    }
    let error = match endpoints.send_for_json(&request).await {
        Ok(response) => return Ok(response),
        Err(error) => error,
    };
    if has_unknown_outcome(&error)
        && let Some(before) = history
        && let Ok(after) = endpoints.send_for_json(&get(outcome::HISTORY)).await
        && let Some(id) = last_applied(&after)
        && Some(id) > last_applied(before)
    {
        let is_match = match saved {
            Some(plan) => has_started(endpoints, plan).await.unwrap_or(false),
            None => true,
        };
        if is_match {
            notice!("the response was lost, but the history shows that plan {id} has started");
            return Ok(serde_json::json!({ "plan": id }));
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
async fn has_started(endpoints: &Endpoints, plan: &Value) -> Result<bool, Error> {
    let steps = items(&plan["steps"]);
    if steps.is_empty() {
        // A plan without changes has no record in the history.
        let others = ["replicas", "new_groups", "removed_groups", "range_moves"];
        return Ok(others.iter().any(|name| !items(&plan[*name]).is_empty()));
    }
    let status = endpoints.send_for_json(&get(outcome::STATUS)).await?;
    let vnodes = endpoints.send_for_json(&get("/v1/vnodes")).await?;
    let is_accepted = |step: &Value| outcome::is_accepted(step, &status, &vnodes);
    Ok(steps.iter().all(is_accepted))
}

fn last_applied(history: &Value) -> Option<u64> {
    let applied = items(history).iter().filter(|it| it["origin"] == "apply");
    applied.filter_map(|it| it["plan"].as_u64()).max()
}

fn read(file: &Path) -> Result<Value, Fatal> {
    parse(&text::read(file)?).map_err(|why| {
        let file = text::name(file);
        Fatal::setup(format!(
            "{file}: not a plan from `caucus rebalance plan -o json`: {why}"
        ))
    })
}

fn parse(text: &str) -> Result<Value, String> {
    let plan: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
    match plan["steps"]
        .as_array()
        .map(|steps| steps.iter().all(Value::is_object))
    {
        Some(true) => Ok(plan),
        Some(false) => Err("each step must be an object".to_owned()),
        None => Err("the list `steps` is missing".to_owned()),
    }
}

/// Inverts a plan, keeping only the vnodes that have reached their destination. `vnodes` lists the current owners.
fn reverse(plan: &mut Value, epoch: &Value, vnodes: &Value) {
    *plan = serde_json::json!({ "epoch": epoch, "steps": plan["steps"] });
    for step in plan["steps"].as_array_mut().into_iter().flatten() {
        let (from, to) = (step["from"].take(), step["to"].take());
        if let Some(moved) = step["vnodes"].as_array_mut() {
            moved.retain(|vnode| outcome::owner(vnodes, vnode) == Some(&to));
        }
        (step["from"], step["to"]) = (to, from);
    }
    if let Some(steps) = plan["steps"].as_array_mut() {
        steps.retain(|step| step["vnodes"] != Value::Array(Vec::new()));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_invalid_plan_is_refused_with_its_cause() {
        assert_eq!(parse(r#"{"steps": []}"#), Ok(json!({"steps": []})));
        let refusal = |text| parse(text).unwrap_err();
        assert_eq!(
            refusal("{\"steps\": [],\n}"),
            "trailing comma at line 2 column 1"
        );
        assert_eq!(refusal(r#"{"steps": [1]}"#), "each step must be an object");
        assert_eq!(refusal("[]"), "the list `steps` is missing");
    }

    #[test]
    fn undo_reverses_only_completed_moves() {
        let mut plan = json!({"epoch": 7, "steps": [{"from": 1, "to": 4, "vnodes": [0, 1]}]});
        let vnodes = json!([{"vnode": 0, "group": 4}, {"vnode": 1, "group": 1}]);
        plan["replicas"] = json!([{"group": 1, "from": 2, "to": 4}]);
        reverse(&mut plan, &json!(9), &vnodes);
        let back = json!({"epoch": 9, "steps": [{"from": 4, "to": 1, "vnodes": [0]}]});
        assert_eq!(plan, back);
    }
}
