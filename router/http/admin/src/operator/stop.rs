//! `/v1/nodes/{n}/safe-to-stop`: `GET` checks whether a node can stop, and `POST` also reserves the stop.

use caucus_access::StopError;
use caucus_api::limits::STOP_RESERVATION_SECONDS;
use caucus_http_types::cluster::{SafeToStop, StopReservationRequest};
use caucus_ring::{ClusterMap, NodeId};

use super::{change, missing, no_map};
use crate::call::HttpCall;
use crate::openapi;
use crate::problem::{Code, Problem};
use crate::reply::Reply;

const PATH: &str = "/v1/nodes/{node}/safe-to-stop";

pub(super) fn view() -> openapi::Operation {
    let summary = "Checks whether every group keeps a quorum without a node";
    openapi::get("get_safe_to_stop", PATH, summary)
        .shows(check)
        .fails(&[Code::NodeNotFound])
}

pub(super) fn reservation() -> openapi::Operation {
    let summary = "Checks whether a node can stop, and if so keeps all others from stopping";
    openapi::post("reserve_stop", PATH, summary)
        .repeated()
        .handler(reserve)
        .takes::<StopReservationRequest>()
}

async fn check(call: HttpCall<'_>, named: &str) -> Result<Reply<SafeToStop>, Problem> {
    let accessor = &call.views.system;
    let node = find(&*accessor.map().ok_or_else(no_map)?, named)?;
    verdict(node, accessor.reasons_not_to_stop(node).await)
}

async fn reserve(call: HttpCall<'_>, named: &str) -> Result<Reply<SafeToStop>, Problem> {
    let (accessor, timeout) = (call.accessor, call.timeout(call.params)?);
    let StopReservationRequest { seconds } = crate::body::parse(&call.payload.read().await?)?;
    if !STOP_RESERVATION_SECONDS.contains(&seconds) {
        let (min, max) = STOP_RESERVATION_SECONDS.into_inner();
        let detail = format!("`seconds` must be {min} to {max}");
        return Err(Problem::new(Code::InvalidRequest, detail));
    }
    let node = find(&*accessor.map().ok_or_else(no_map)?, named)?;
    verdict(node, accessor.reserve_stop(node, seconds, timeout).await)
}

fn verdict(
    NodeId(node): NodeId,
    checked: Result<Vec<String>, StopError>,
) -> Result<Reply<SafeToStop>, Problem> {
    let reasons = checked.map_err(|error| match error {
        StopError::NoMap => no_map(),
        StopError::UnknownNode => missing(Code::NodeNotFound, "node", &node.to_string()),
        StopError::Placement(error) => change::failure(error),
        StopError::Refused { code, detail } => Problem::new(change::code(&code), detail),
    })?;
    let safe = reasons.is_empty();
    Ok(Reply::ok(&SafeToStop {
        node,
        reasons,
        safe,
    }))
}

pub(super) fn find(map: &ClusterMap, named: &str) -> Result<NodeId, Problem> {
    let node = named.parse().map(NodeId).ok();
    let node = node.filter(|id| map.node(*id).is_some());
    node.ok_or_else(|| missing(Code::NodeNotFound, "node", named))
}
