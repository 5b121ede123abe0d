//! `POST /v1/restore/state`: records the start or the end of a restore or an import.

use caucus_accounts::RestoreStart;
use caucus_api::limits::KEY_BYTES_MAX;
use serde_json::{Value, json};

use crate::accounts::refused;
use crate::body;
use crate::call::{HttpCall, TIMEOUT};
use crate::openapi::{self, Operation, fields, text};
use crate::problem::{Code, Problem, invalid};

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
enum RestoreState {
    Started,
    Finished,
    Abandoned,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct RestoreStateChange {
    /// The cluster takes no backups from `started` until `finished` or `abandoned`.
    state: RestoreState,
    /// The prefix of the written keys. `abandoned` also applies to all longer prefixes.
    #[serde(default)]
    prefix: String,
    /// With `started`: the next backup is a full backup.
    #[serde(default)]
    replaces_history: bool,
    /// With `abandoned`: lists the prefixes and changes nothing.
    #[serde(default)]
    dry_run: bool,
}

pub(super) fn operation() -> Operation {
    let summary = "Records the start or the end of a restore or an import";
    openapi::post("set_restore_state", "/v1/restore/state", summary)
        .handler(record)
        .query(TIMEOUT)
        .takes::<RestoreStateChange>()
        .example(json!({ "state": "abandoned", "dry_run": true }))
        .gives(200, fields().list("prefixes", text()))
        .fails(&[Code::InvalidRequest, Code::MixedVersions])
}

/// The response lists the affected prefixes.
async fn record(call: HttpCall<'_>) -> Result<Value, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    let RestoreStateChange {
        state,
        prefix,
        replaces_history,
        dry_run,
    } = body::parse(&call.payload.read().await?)?;
    if prefix.len() > KEY_BYTES_MAX {
        return Err(invalid(format!(
            "the prefix must have at most {KEY_BYTES_MAX} bytes"
        )));
    }
    let own = vec![prefix.clone()];
    let prefixes = match state {
        RestoreState::Abandoned => frontend.abandon_restores(&prefix, dry_run, deadline).await,
        RestoreState::Started | RestoreState::Finished if dry_run => {
            return Err(invalid("`dry_run` requires the state `abandoned`"));
        }
        RestoreState::Started => {
            let start = RestoreStart {
                prefix,
                replaces_history,
            };
            frontend.start_restore(start, deadline).await.map(|()| own)
        }
        RestoreState::Finished => frontend
            .finish_restore(prefix, deadline)
            .await
            .map(|()| own),
    };
    Ok(json!({ "prefixes": prefixes.map_err(refused)? }))
}
