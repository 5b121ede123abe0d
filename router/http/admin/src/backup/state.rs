//! `POST /v1/restore/state`: records the start or the end of a restore or an import.

use caucus_accounts::{RestoreRunStep, RestoreStart};
use caucus_api::limits::KEY_BYTES_MAX;
use caucus_http_types::backup::{RestoreState, RestoreStateChange, RestoreStateChanged};
use serde_json::json;

use crate::accounts::refused;
use crate::body;
use crate::call::{HttpCall, TIMEOUT};
use crate::openapi::{self, Operation};
use crate::problem::{Code, Problem, invalid};
use crate::reply::Reply;

pub(super) fn operation() -> Operation {
    let summary = "Records the start or the end of a restore or an import";
    openapi::post("set_restore_state", "/v1/restore/state", summary)
        .handler(record)
        .query(TIMEOUT)
        .takes::<RestoreStateChange>()
        .example(json!({ "state": "abandoned", "dry_run": true }))
        .fails(&[Code::InvalidRequest])
}

async fn record(call: HttpCall<'_>) -> Result<Reply<RestoreStateChanged>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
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
            let prefixes = accessor.abandon_restores(&prefix, dry_run, deadline).await;
            return Ok(Reply::ok(&RestoreStateChanged {
                has_run: false,
                prefixes: prefixes.map_err(refused)?,
            }));
        }
        RestoreState::Started => None,
        RestoreState::Finished => Some(true),
        RestoreState::Reverted => Some(false),
    };
    if dry_run {
        return Err(invalid("`dry_run` requires the state `abandoned`"));
    }
    let prefixes = vec![prefix.clone()];
    let start = RestoreStart {
        prefix,
        replaces_history,
    };
    let step = RestoreRunStep {
        start,
        id,
        is_complete,
    };
    let recorded = accessor.record_restore_step(step, deadline).await;
    let has_run = recorded.map_err(refused)?;
    Ok(Reply::ok(&RestoreStateChanged { has_run, prefixes }))
}
