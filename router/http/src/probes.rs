//! Views for machines: liveness, readiness, metrics.

use std::time::Duration;

use axum::extract::State;
use caucus_router::Readiness;
use http::{HeaderValue, StatusCode};
use tokio::time::Instant;

use super::front::Cold;
use super::json;
use super::openapi::{Operation, fields, get, number, text};
use super::reply::{self, Answer};

const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The time that a probe for readiness may take.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn operations() -> Vec<Operation> {
    let ready = || fields().booleans("ready");
    let why = ready().texts("reason").list("groups", number());
    vec![
        get("healthz", "/healthz", "Whether the node lives")
            .plain()
            .answers_with(200, PLAIN, text()),
        get(
            "readyz",
            "/readyz",
            "Whether this node has caught up and can serve requests",
        )
        .plain()
        .gives(200, ready())
        .gives(503, why),
        get("metrics", "/metrics", "Metrics, for Prometheus")
            .plain()
            .answers_with(200, PLAIN, text()),
    ]
}

/// `GET /healthz`: the process lives.
pub(super) async fn healthz() -> Answer {
    plain("ok\n".to_owned())
}

/// `GET /metrics`, in Prometheus's text format.
pub(super) async fn metrics(State(cold): State<Cold>) -> Answer {
    plain((cold.metrics_text)())
}

fn plain(text: String) -> Answer {
    reply::typed(StatusCode::OK, HeaderValue::from_static(PLAIN), text)
}

/// `GET /readyz`: whether this node has caught up and reaches a data group. With parameters it is etcd's probe of
/// this name, which answers in another form.
pub(super) async fn readyz(State(cold): State<Cold>) -> Answer {
    let readiness = cold
        .router
        .node_readiness(Instant::now() + READY_TIMEOUT)
        .await;
    let Some(reason) = readiness.missing() else {
        return reply::json(StatusCode::OK, br#"{"ready":true}"#.to_vec());
    };
    let silent = match readiness {
        Readiness::Silent(groups) => groups,
        Readiness::Ready
        | Readiness::NoMap
        | Readiness::NoGroups
        | Readiness::CatchingUp
        | Readiness::Leaving => Vec::new(),
    };
    reply::object(StatusCode::SERVICE_UNAVAILABLE, |object| {
        object.boolean("ready", false);
        object.text("reason", reason);
        json::array(object.field("groups"), silent, |out, group| {
            out.extend_from_slice(group.to_string().as_bytes());
        });
    })
}
