//! `POST /v1/restore/state`: records the start or the end of a restore or an import.

use caucus_accounts::{RestoreRunStep, RestoreStart};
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
    Reverted,
    Abandoned,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct RestoreStateChange {
    /// The cluster takes no backups from `started` until `finished`, `reverted` or `abandoned`.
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
    /// The ID of this run, from format level 13. `reverted` then ends only this run, and `finished` also earlier ones.
    #[serde(default)]
    run: u64,
}

pub(super) fn operation() -> Operation {
    let summary = "Records the start or the end of a restore or an import";
    openapi::post("set_restore_state", "/v1/restore/state", summary)
        .handler(record)
        .query(TIMEOUT)
        .takes::<RestoreStateChange>()
        .example(json!({ "state": "abandoned", "dry_run": true }))
        .gives(200, fields().list("prefixes", text()).booleans("has_run?"))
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
        run: id,
    } = body::parse(&call.payload.read().await?)?;
    if prefix.len() > KEY_BYTES_MAX {
        return Err(invalid(format!(
            "the prefix must have at most {KEY_BYTES_MAX} bytes"
        )));
    }
    let is_complete = match state {
        RestoreState::Abandoned => {
            let prefixes = frontend.abandon_restores(&prefix, dry_run, deadline).await;
            return Ok(json!({ "prefixes": prefixes.map_err(refused)? }));
        }
        RestoreState::Started => None,
        RestoreState::Finished => Some(true),
        RestoreState::Reverted => Some(false),
    };
    if dry_run {
        return Err(invalid("`dry_run` requires the state `abandoned`"));
    }
    let mut response = json!({ "prefixes": [prefix] });
    let start = RestoreStart {
        prefix,
        replaces_history,
    };
    let step = RestoreRunStep {
        start,
        id,
        is_complete,
    };
    let recorded = frontend.record_restore_step(step, deadline).await;
    if recorded.map_err(refused)? {
        response["has_run"] = true.into();
    }
    Ok(response)
}
