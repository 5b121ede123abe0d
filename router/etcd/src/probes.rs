//! etcd's HTTP probes: `/health`, `/livez` and `/readyz` with their checks, and `/version`.
//!
//! `/readyz` without parameters is Caucus' own endpoint, which responds with JSON.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use caucus_accounts::AlarmKind;
use caucus_etcd_wire::Refusal;
use http::header::CONTENT_TYPE;
use http::{StatusCode, Uri};
use serde_json::json;
use tokio::time::Instant;

use super::EtcdServices;
use super::maintenance::{CLUSTER_VERSION, VERSION};

/// The timeout of a check.
const TIMEOUT: Duration = Duration::from_secs(1);

const LIVE: [ProbeCheck; 1] = [ProbeCheck::LocalRead];
const READY: [ProbeCheck; 4] = [
    ProbeCheck::Corruption,
    ProbeCheck::LocalRead,
    ProbeCheck::Read,
    ProbeCheck::Learner,
];

type ProbeQuery = Query<Vec<(String, String)>>;
/// The check that the path names, if any.
type NamedCheck = Option<Path<String>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProbeCheck {
    Corruption,
    LocalRead,
    Read,
    Learner,
}

impl ProbeCheck {
    fn name(self) -> &'static str {
        match self {
            ProbeCheck::Corruption => "data_corruption",
            ProbeCheck::LocalRead => "serializable_read",
            ProbeCheck::Read => "linearizable_read",
            ProbeCheck::Learner => "non_learner",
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

pub(super) fn router(etcd: Arc<EtcdServices>) -> Router {
    Router::new()
        .route("/version", get(version))
        .route("/health", get(health))
        .route("/livez", get(live))
        .route("/livez/{check}", get(live))
        .route("/readyz", get(ready))
        .route("/readyz/{check}", get(ready))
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

async fn health(State(etcd): State<Arc<EtcdServices>>, Query(params): ProbeQuery) -> Response {
    let is_local = params.contains(&("serializable".to_owned(), "true".to_owned()));
    let is_full = etcd.node.database().is_full || etcd.is_raised(AlarmKind::NoSpace);
    let reason = if is_full && !excludes(&params, "NOSPACE") {
        "ALARM NOSPACE".to_owned()
    } else if etcd.is_corrupt() && !excludes(&params, "CORRUPT") {
        "ALARM CORRUPT".to_owned()
    } else if is_local {
        String::new()
    } else {
        let deadline = Instant::now() + TIMEOUT;
        match etcd.accessor.granted(deadline).await {
            Err(_) => "RAFT NO LEADER".to_owned(),
            Ok(_) => {
                let missing = etcd.accessor.readiness(deadline).await.missing();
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

fn excludes(params: &[(String, String)], name: &str) -> bool {
    let mut excluded = params.iter().filter(|(field, _)| field == "exclude");
    excluded.any(|(_, excluded)| excluded == name)
}

async fn live(etcd: State<Arc<EtcdServices>>, named: NamedCheck, params: ProbeQuery) -> Response {
    etcd.run(&LIVE, named, &params).await
}

async fn ready(etcd: State<Arc<EtcdServices>>, named: NamedCheck, params: ProbeQuery) -> Response {
    etcd.run(&READY, named, &params).await
}

impl EtcdServices {
    fn is_corrupt(&self) -> bool {
        self.node.database().is_corrupt || self.is_raised(AlarmKind::Corrupt)
    }

    /// Runs the named check, or else all that are not excluded. The response has a line per check if one failed or
    /// `verbose` is set.
    async fn run(
        &self,
        all: &[ProbeCheck],
        named: NamedCheck,
        params: &[(String, String)],
    ) -> Response {
        let mut checks = all.to_vec();
        checks.retain(|check| match &named {
            Some(Path(name)) => check.name() == name,
            None => !excludes(params, check.name()),
        });
        if named.is_some() && checks.is_empty() {
            return (StatusCode::NOT_FOUND, "404 page not found\n").into_response();
        }
        let mut lines = String::new();
        let mut are_well = true;
        for check in checks {
            let name = check.name();
            match self.passes(check).await {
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
        if !params.iter().any(|(field, _)| field == "verbose") {
            lines.clear();
        }
        (lines + "ok\n").into_response()
    }

    async fn passes(&self, check: ProbeCheck) -> Result<(), String> {
        match check {
            ProbeCheck::Corruption if self.is_corrupt() => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            // Members are never learners.
            ProbeCheck::Corruption | ProbeCheck::Learner => Ok(()),
            ProbeCheck::LocalRead => {
                // A hung engine blocks this call, and the probe then times out.
                self.node.database();
                Ok(())
            }
            ProbeCheck::Read => {
                let deadline = Instant::now() + TIMEOUT;
                let params = self.accessor.granted(deadline).await;
                params.map_err(|_| Refusal::NoLeader.to_string())?;
                match self.accessor.readiness(deadline).await.missing() {
                    Some(missing) => Err(missing.to_owned()),
                    None => Ok(()),
                }
            }
        }
    }
}
