//! etcd's HTTP probes: `/health`, `/livez` and `/readyz` with their checks, and `/version`.
//!
//! `/readyz` without parameters is Caucus' own endpoint, which responds with JSON.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use caucus_etcd::Refusal;
use http::header::CONTENT_TYPE;
use http::{StatusCode, Uri};
use serde_json::json;
use tokio::time::Instant;

use super::Etcd;
use super::maintenance::{CLUSTER_VERSION, VERSION};

/// The timeout of a check.
const TIMEOUT: Duration = Duration::from_secs(1);

const LIVE: [Check; 1] = [Check::LocalRead];
const READY: [Check; 4] = [
    Check::Corruption,
    Check::LocalRead,
    Check::Read,
    Check::Learner,
];

type Asked = Query<Vec<(String, String)>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    Corruption,
    LocalRead,
    Read,
    Learner,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::Corruption => "data_corruption",
            Check::LocalRead => "serializable_read",
            Check::Read => "linearizable_read",
            Check::Learner => "non_learner",
        }
    }
}

/// Whether a request is for one of etcd's probes.
pub(super) fn is_one(uri: &Uri) -> bool {
    match uri.path() {
        "/health" | "/livez" | "/version" => true,
        "/readyz" => uri.query().is_some_and(|query| !query.is_empty()),
        path => path.starts_with("/livez/") || path.starts_with("/readyz/"),
    }
}

pub(super) fn router(etcd: Arc<Etcd>) -> Router {
    Router::new()
        .route("/version", get(version))
        .route("/health", get(health))
        .route("/livez", get(live))
        .route("/livez/{check}", get(live_check))
        .route("/readyz", get(ready))
        .route("/readyz/{check}", get(ready_check))
        .with_state(etcd)
}

async fn version() -> Response {
    let versions = json!({
        "etcdserver": VERSION,
        "etcdcluster": CLUSTER_VERSION,
        "storage": CLUSTER_VERSION,
    });
    let kind = [(CONTENT_TYPE, "application/json")];
    (kind, versions.to_string()).into_response()
}

async fn health(State(etcd): State<Arc<Etcd>>, Query(asked): Asked) -> Response {
    let is_local = asked.contains(&("serializable".to_owned(), "true".to_owned()));
    let database = etcd.node.database();
    let reason = if database.is_full && !excludes(&asked, "NOSPACE") {
        "ALARM NOSPACE".to_owned()
    } else if database.is_corrupt && !excludes(&asked, "CORRUPT") {
        "ALARM CORRUPT".to_owned()
    } else if is_local {
        String::new()
    } else {
        let deadline = Instant::now() + TIMEOUT;
        match etcd.router.granted(deadline).await {
            Err(_) => "RAFT NO LEADER".to_owned(),
            Ok(_) => {
                let missing = etcd.router.readiness(deadline).await.missing();
                missing.map_or_else(String::new, |missing| format!("RANGE ERROR:{missing}"))
            }
        }
    };
    let is_healthy = reason.is_empty();
    // The fields are in etcd's order.
    let body = format!(r#"{{"health":"{is_healthy}","reason":"{reason}"}}"#);
    match is_healthy {
        true => body.into_response(),
        false => (StatusCode::SERVICE_UNAVAILABLE, body + "\n").into_response(),
    }
}

fn excludes(asked: &[(String, String)], name: &str) -> bool {
    let mut excluded = asked.iter().filter(|(field, _)| field == "exclude");
    excluded.any(|(_, excluded)| excluded == name)
}

async fn live(State(etcd): State<Arc<Etcd>>, Query(asked): Asked) -> Response {
    etcd.run(&LIVE, &asked).await
}

async fn ready(State(etcd): State<Arc<Etcd>>, Query(asked): Asked) -> Response {
    etcd.run(&READY, &asked).await
}

async fn live_check(
    State(etcd): State<Arc<Etcd>>,
    Path(name): Path<String>,
    Query(asked): Asked,
) -> Response {
    etcd.run_one(&LIVE, &name, &asked).await
}

async fn ready_check(
    State(etcd): State<Arc<Etcd>>,
    Path(name): Path<String>,
    Query(asked): Asked,
) -> Response {
    etcd.run_one(&READY, &name, &asked).await
}

impl Etcd {
    async fn run_one(&self, checks: &[Check], name: &str, asked: &[(String, String)]) -> Response {
        match checks.iter().find(|check| check.name() == name) {
            Some(check) => {
                let asked = asked.iter().filter(|(field, _)| field != "exclude");
                let asked: Vec<_> = asked.cloned().collect();
                self.run(&[*check], &asked).await
            }
            None => (StatusCode::NOT_FOUND, "404 page not found\n").into_response(),
        }
    }

    /// Runs the checks. The response has a line per check if one failed or `verbose` is set.
    async fn run(&self, checks: &[Check], asked: &[(String, String)]) -> Response {
        let mut lines = String::new();
        let mut are_well = true;
        let checks = checks.iter().filter(|check| !excludes(asked, check.name()));
        for check in checks {
            let name = check.name();
            match self.passes(*check).await {
                Ok(()) => lines += &format!("[+]{name} ok\n"),
                Err(why) => {
                    are_well = false;
                    lines += &format!("[-]{name} failed: {why}\n");
                }
            }
        }
        if !are_well {
            return (StatusCode::SERVICE_UNAVAILABLE, lines + "\n").into_response();
        }
        if !asked.iter().any(|(field, _)| field == "verbose") {
            lines.clear();
        }
        (lines + "ok\n").into_response()
    }

    async fn passes(&self, check: Check) -> Result<(), String> {
        match check {
            Check::Corruption if self.node.database().is_corrupt => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            // Members are never learners.
            Check::Corruption | Check::Learner => Ok(()),
            Check::LocalRead => {
                // A hung engine blocks this call, and the probe then times out.
                self.node.database();
                Ok(())
            }
            Check::Read => {
                let deadline = Instant::now() + TIMEOUT;
                let asked = self.router.granted(deadline).await;
                asked.map_err(|_| Refusal::NoLeader.to_string())?;
                match self.router.readiness(deadline).await.missing() {
                    Some(missing) => Err(missing.to_owned()),
                    None => Ok(()),
                }
            }
        }
    }
}
