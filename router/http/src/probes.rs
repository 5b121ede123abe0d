//! Liveness, readiness and metrics endpoints.

use std::time::Duration;

use caucus_http_types::cluster::{NodeNotReady, NodeReady};
use caucus_router::Readiness;
use http::{HeaderValue, StatusCode};
use tokio::time::Instant;

use super::call::HttpCall;
use super::openapi::{Operation, get};
use super::problem::Problem;
use super::reply::{self, FullResponse, Reply};

const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The timeout of a readiness probe.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn operations() -> Vec<Operation> {
    vec![
        get("healthz", "/healthz", "Checks that the node is alive")
            .shows(healthz)
            .plain()
            .returns_as::<String>(200, PLAIN),
        get(
            "readyz",
            "/readyz",
            "Checks that this node has caught up and can serve requests",
        )
        .shows(readyz)
        .plain()
        .returns::<NodeReady>(200)
        .returns::<NodeNotReady>(503),
        get(
            "metrics",
            "/metrics",
            "Returns metrics in the Prometheus text format",
        )
        .shows(metrics)
        .plain()
        .returns_as::<String>(200, PLAIN),
    ]
}

async fn healthz(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let mut response = plain("ok\n".to_owned());
    reply::set_node(response.headers_mut(), call.accessor.local_node());
    // An alarm prevents recorded responses.
    if call.accessor.alarms().is_empty() {
        let full = HeaderValue::from_static("full");
        response.headers_mut().insert("caucus-idempotency", full);
    }
    Ok(response)
}

async fn metrics(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    Ok(plain((call.views.metrics_text)(Some(call.accessor))))
}

fn plain(text: String) -> FullResponse {
    reply::typed(StatusCode::OK, HeaderValue::from_static(PLAIN), text)
}

/// Handles `GET /readyz`: whether this node has caught up and can reach a data group. A request with parameters goes to
/// etcd's probe of the same name, which has a different response format.
async fn readyz(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let deadline = Instant::now() + READY_TIMEOUT;
    let readiness = call.views.system.node_readiness(deadline).await;
    let Some(reason) = readiness.missing() else {
        return Ok(Reply::ok(&NodeReady { ready: true }).into());
    };
    let silent = match readiness {
        Readiness::Silent(groups) => groups,
        Readiness::Ready
        | Readiness::NoMap
        | Readiness::NoGroups
        | Readiness::CatchingUp
        | Readiness::NoPlacement
        | Readiness::AuditFailing
        | Readiness::Deposed
        | Readiness::Leaving => Vec::new(),
    };
    let reply = Reply::ok(&NodeNotReady {
        ready: false,
        reason,
        groups: Some(silent.iter().map(|group| group.0).collect()),
    });
    Ok(reply.with_status(StatusCode::SERVICE_UNAVAILABLE).into())
}
