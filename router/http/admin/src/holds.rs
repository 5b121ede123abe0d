//! History holds: `/v1/holds`.

use caucus_api::holds::{BACKUP_HOLD, HistoryHold, HistoryHolds, HoldCommand, NewHold};
use caucus_http_types::holds::{self as shown, HoldBody, HoldSettings};
use serde_json::json;

use super::body;
use super::call::{HttpCall, TIMEOUT};
use super::openapi::{self, Operation};
use super::problem::{Code, Problem, invalid};
use super::reply::Reply;

const HOLDS: &str = "/v1/holds";
const HOLD: &str = "/v1/holds/{hold}";
const TTL_S_DEFAULT: u32 = 3600;

/// Returns the operations of this module.
pub fn operations() -> Vec<Operation> {
    let codes = &[
        Code::NotSignedIn,
        Code::PermissionDenied,
        Code::InvalidRequest,
    ];
    vec![
        openapi::get("list_holds", HOLDS, "Lists the history holds")
            .handler(list)
            .query(TIMEOUT)
            .fails(&codes[..2]),
        openapi::put("enable_holds", HOLDS, "Enables or disables history holds")
            .handler(enable)
            .query(TIMEOUT)
            .takes::<HoldSettings>()
            .example(json!({ "enabled": true }))
            .fails(codes),
        openapi::put("take_hold", HOLD, "Creates, moves or renews a history hold")
            .handler(take)
            .query(TIMEOUT)
            .takes::<HoldBody>()
            .example(json!({ "ttl": 600 }))
            .fails(codes)
            .fails(&[Code::Compacted, Code::FutureRevision, Code::Conflict]),
        openapi::delete(
            "release_hold",
            HOLD,
            "Releases a history hold, if it exists",
        )
        .handler(release)
        .query(TIMEOUT)
        .fails(codes),
    ]
}

async fn list(call: HttpCall<'_>) -> Result<Reply<shown::HistoryHolds>, Problem> {
    Ok(shown(&call.accessor.holds(call.deadline).await?))
}

async fn enable(call: HttpCall<'_>) -> Result<Reply<shown::HistoryHolds>, Problem> {
    let settings: HoldSettings = body::parse(&call.payload.read().await?)?;
    Ok(shown(
        &change(call, HoldCommand::Enable(settings.enabled)).await?,
    ))
}

async fn take(call: HttpCall<'_>, name: &str) -> Result<Reply<shown::HistoryHold>, Problem> {
    let requested: HoldBody = body::parse(&call.payload.read().await?)?;
    if name == BACKUP_HOLD {
        return Err(invalid(format!("the name `{BACKUP_HOLD}` is reserved")));
    }
    let revision = match requested.revision {
        Some(0) => return Err(invalid("the revision must be at least 1")),
        Some(revision) => revision,
        None => call.accessor.granted(call.deadline).await?.0,
    };
    let hold = NewHold {
        name: name.to_owned(),
        revision,
        ttl_s: requested.ttl.unwrap_or(TTL_S_DEFAULT),
    };
    let state = change(call, HoldCommand::Take(hold)).await?;
    let released = || Problem::new(Code::Conflict, "another client has released the hold");
    Ok(Reply::ok(&shown_hold(
        state.get(name).ok_or_else(released)?,
    )))
}

async fn release(call: HttpCall<'_>, name: &str) -> Result<Reply<shown::HistoryHolds>, Problem> {
    Ok(shown(
        &change(call, HoldCommand::Release(name.to_owned())).await?,
    ))
}

async fn change(call: HttpCall<'_>, command: HoldCommand) -> Result<HistoryHolds, Problem> {
    Ok(call.accessor.change_holds(command, call.deadline).await?)
}

fn shown(state: &HistoryHolds) -> Reply<shown::HistoryHolds> {
    Reply::ok(&shown::HistoryHolds {
        enabled: state.is_enabled,
        floor: state.floor,
        holds: state.holds.iter().map(shown_hold).collect(),
        oldest_revision: state.removable,
        overridden: state.is_overridden,
    })
}

fn shown_hold(hold: &HistoryHold) -> shown::HistoryHold {
    shown::HistoryHold {
        broken: hold.is_broken,
        held_revision: hold.revision,
        name: hold.name.clone(),
        rest: hold.remaining_s,
        ttl: hold.ttl_s,
    }
}
