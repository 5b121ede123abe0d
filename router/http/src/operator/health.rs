//! The health model (`caucus_api::health`) over HTTP.

use std::time::Duration;

use axum::extract::{Path, State};
use caucus_api::health::{HealthProblem, Liveness, Status};
use caucus_ring::NodeId;
use http::Uri;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::seen::ObservedCluster;
use super::{answer, missing};
use crate::dispatcher::ColdState;
use crate::params::Params;
use crate::problem::Code;
use crate::reply::Answer;

/// The interval at which `safe-to-stop` checks for new reports.
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum wait for reports. By then every node has reported or counts as silent, unless the placement leader keeps
/// changing.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(3);

/// Returns the `status` and `problems` fields of `GET /v1/cluster`.
pub(super) fn status_and_problems(seen: &ObservedCluster) -> (&'static str, Value) {
    let problems = seen.view().problems();
    let describe = |found: &HealthProblem| {
        json!({
            "status": found.status.name(),
            "kind": found.kind.name(),
            "problem": found.problem,
            "advice": found.advice,
        })
    };
    let described = problems.iter().map(describe).collect();
    (Status::of(&problems).name(), described)
}

/// Handles `GET /v1/nodes/{n}/safe-to-stop`. Only reports that arrive after the request count, so a node that was just
/// killed is never mistaken for a live voter.
pub(crate) async fn safe_to_stop(
    State(cold): State<ColdState>,
    Path(node): Path<String>,
    uri: Uri,
) -> Answer {
    answer(async {
        Params::parse(uri.query(), &[])?;
        let begun = Instant::now();
        loop {
            let waited = begun.elapsed();
            let seen = ObservedCluster::observe(&cold.frontend).await?;
            let id = node.parse().map(NodeId).ok();
            let id = id.filter(|id| seen.map.node(*id).is_some());
            let id = id.ok_or_else(|| missing(Code::NodeNotFound, "node", &node))?;
            let age_ms_max = waited.as_millis() as u64;
            let reasons = seen.view().reasons_not_to_stop(id, age_ms_max);
            let mut reports = seen.reported.iter().flat_map(|reported| &reported.nodes);
            let is_final = reports.all(|report| match Liveness::of(report) {
                Liveness::Reporting => report.silent_ms <= age_ms_max,
                Liveness::Pending => false,
                Liveness::Silent => true,
            });
            if reasons.is_empty() || is_final || waited >= REPORT_WAIT_MAX {
                return Ok(json!({ "node": id.0, "safe": reasons.is_empty(), "reasons": reasons }));
            }
            sleep(REPORT_POLL_INTERVAL).await;
        }
    })
    .await
}
