//! `/v1/nodes/{n}/safe-to-stop`: `GET` checks whether a node can stop, and `POST` also reserves the stop.

use std::time::Duration;

use caucus_access::Frontend;
use caucus_api::health::Liveness;
use caucus_api::limits::STOP_RESERVATION_SECONDS;
use caucus_api::placement::ReserveStop;
use caucus_api::placement::operate::Operation;
use caucus_ring::{ClusterMap, NodeId};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::seen::ObservedCluster;
use super::{change, missing};
use crate::call::HttpCall;
use crate::openapi::{self, fields, text};
use crate::problem::{Code, Problem};

const PATH: &str = "/v1/nodes/{node}/safe-to-stop";
/// The interval at which a check looks for new reports.
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum wait for reports. By then every node has reported or counts as silent, unless the placement leader keeps
/// changing.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(3);

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct StopReservationRequest {
    /// The time for which no other node may stop, unless this one restarts earlier: 5 to 3600.
    seconds: u32,
}

fn schema() -> Value {
    let verdict = fields().numbers("node").booleans("safe");
    verdict.list("reasons", text()).named("SafeToStop")
}

pub(super) fn view() -> openapi::Operation {
    let summary = "Checks whether every group keeps a quorum without a node";
    openapi::get("get_safe_to_stop", PATH, summary)
        .shows(check)
        .gives(200, schema())
        .fails(&[Code::NodeNotFound])
}

pub(super) fn reservation() -> openapi::Operation {
    let summary = "Checks whether a node can stop, and if so keeps all others from stopping";
    openapi::post("reserve_stop", PATH, summary)
        .repeated()
        .handler(reserve)
        .takes::<StopReservationRequest>()
        .gives(200, schema())
}

async fn check(call: HttpCall<'_>, named: &str) -> Result<Value, Problem> {
    let (node, reasons) = reasons_not_to_stop(&call.views.system, named).await?;
    Ok(verdict(node, &reasons))
}

/// The reservation precedes the decisive check, so two nodes cannot both pass. The first check keeps a node that cannot stop
/// from blocking the others.
async fn reserve(call: HttpCall<'_>, named: &str) -> Result<Value, Problem> {
    let (frontend, timeout) = (call.frontend, call.timeout(call.params)?);
    let StopReservationRequest { seconds } = crate::body::parse(&call.payload.read().await?)?;
    if !STOP_RESERVATION_SECONDS.contains(&seconds) {
        let (min, max) = STOP_RESERVATION_SECONDS.into_inner();
        let detail = format!("`seconds` must be {min} to {max}");
        return Err(Problem::new(Code::InvalidRequest, detail));
    }
    let seen = ObservedCluster::observe(frontend).await?;
    let node = find(&seen.map, named)?;
    let reasons = seen.view().reasons_not_to_stop(node, u64::MAX);
    if !reasons.is_empty() {
        return Ok(verdict(node, &reasons));
    }
    // An earlier caller may rely on the node's reservation, so a failed renewal neither ends nor shortens it.
    let current = frontend.map().and_then(|map| map.pending().stop);
    let current = current.filter(|stop| stop.node == node);
    let longest = current.map_or(seconds, |stop| stop.seconds.max(seconds));
    let operate = |operation| frontend.operate(operation, Instant::now() + timeout);
    let reserve_for = |seconds| {
        let node = node.0;
        operate(Operation::ReserveStop(ReserveStop { node, seconds }))
    };
    let reserved = match reserve_for(longest).await {
        Ok(refused) if refused.refusal == Code::InProgress.name() => {
            return Ok(verdict(node, &[refused.detail]));
        }
        result => change::done(result)?,
    };
    // This node's map can lack the reservation of an overlapping call, and a leader of release 0.5.0 reports no renewals.
    let is_renewal = reserved.change == 0 || current.is_some();
    let (_, reasons) = reasons_not_to_stop(frontend, named).await?;
    if reasons.is_empty() && longest != seconds {
        // If this fails, the reservation lasts longer than requested.
        let _ = reserve_for(seconds).await;
    } else if !reasons.is_empty() && !is_renewal {
        // If this fails, the reservation expires.
        let _ = operate(Operation::ReleaseStop(reserved.change)).await;
    }
    Ok(verdict(node, &reasons))
}

fn verdict(node: NodeId, reasons: &[String]) -> Value {
    json!({ "node": node.0, "safe": reasons.is_empty(), "reasons": reasons })
}

pub(super) fn find(map: &ClusterMap, named: &str) -> Result<NodeId, Problem> {
    let node = named.parse().map(NodeId).ok();
    let node = node.filter(|id| map.node(*id).is_some());
    node.ok_or_else(|| missing(Code::NodeNotFound, "node", named))
}

/// Only reports that arrive after the call count, so a node that was just killed is never mistaken for a live voter.
async fn reasons_not_to_stop(
    frontend: &Frontend,
    named: &str,
) -> Result<(NodeId, Vec<String>), Problem> {
    let begun = Instant::now();
    loop {
        let waited = begun.elapsed();
        let seen = ObservedCluster::observe(frontend).await?;
        let node = find(&seen.map, named)?;
        let age_ms_max = waited.as_millis() as u64;
        let reasons = seen.view().reasons_not_to_stop(node, age_ms_max);
        let mut reports = seen.reported.iter().flat_map(|reported| &reported.nodes);
        let is_final = reports.all(|report| match Liveness::of(report) {
            Liveness::Reporting => report.silent_ms <= age_ms_max,
            Liveness::Pending => false,
            Liveness::Silent => true,
        });
        if reasons.is_empty() || is_final || waited >= REPORT_WAIT_MAX {
            return Ok((node, reasons));
        }
        sleep(REPORT_POLL_INTERVAL).await;
    }
}
