//! The health model (`caucus_api::health`) over HTTP.

use caucus_api::health::{HealthProblem, HealthWarning, Status};
use serde_json::{Value, json};

use super::seen::ObservedCluster;

/// Returns the fields of `GET /v1/cluster` that describe its health.
pub(super) fn describe(seen: &ObservedCluster) -> Value {
    let view = seen.view();
    let (problems, tolerance) = (view.problems(), view.tolerance());
    let problem = |found: &HealthProblem| {
        json!({
            "status": found.status.name(),
            "kind": found.kind.name(),
            "problem": found.problem,
            "advice": found.advice,
        })
    };
    let warning =
        |it: &HealthWarning| json!({ "kind": it.kind, "problem": it.problem, "advice": it.advice });
    let mut health = json!({
        "status": Status::of(&problems).name(),
        "problems": Value::from_iter(problems.iter().map(problem)),
        "warnings": Value::from_iter(view.warnings().iter().map(warning)),
        "tolerates": { "nodes": tolerance.nodes, "zones": tolerance.zones },
    });
    if let Some(lag) = view.watch_lag() {
        health["watch_lag"] = json!({ "behind": lag.behind, "oldest_ms": lag.oldest_ms });
    }
    health
}
