//! History holds: `/v1/holds`.

use caucus_accounts::ClusterPrivilege;
use caucus_api::holds::{BACKUP_HOLD, HistoryHold, HistoryHolds, HoldCommand, NewHold};
use caucus_ring::FormatLevel;
use serde_json::{Value, json};

use super::body;
use super::call::{HttpCall, TIMEOUT, require};
use super::openapi::{self, Operation, fields};
use super::problem::{Code, Problem, invalid};

const HOLDS: &str = "/v1/holds";
const HOLD: &str = "/v1/holds/{hold}";
const TTL_S_DEFAULT: u32 = 3600;

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct HoldSettings {
    /// Whether holds can be taken, and etcd's `Compact` only raises the floor. Disabling releases all holds.
    enabled: bool,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct HoldBody {
    /// The oldest revision to keep; the current one by default. It may be below the floor.
    #[schemars(range(min = 1))]
    revision: Option<u64>,
    /// The seconds after which the hold expires unless it is taken again; 3600 by default.
    #[schemars(range(min = 1, max = 2_592_000))]
    ttl: Option<u32>,
}

pub(super) fn operations() -> Vec<Operation> {
    let hold = fields().texts("name").numbers("held_revision ttl rest");
    let hold = hold.booleans("broken").named("HistoryHold");
    let holds = fields()
        .booleans("enabled overridden")
        .numbers("floor oldest_revision");
    let holds = holds.list("holds", hold.clone()).named("HistoryHolds");
    let codes = &[
        Code::NotSignedIn,
        Code::PermissionDenied,
        Code::InvalidRequest,
        Code::MixedVersions,
    ];
    vec![
        openapi::get("list_holds", HOLDS, "Lists the history holds")
            .handler(list)
            .query(TIMEOUT)
            .gives(200, holds.clone())
            .fails(&codes[..2]),
        openapi::put("enable_holds", HOLDS, "Enables or disables history holds")
            .handler(enable)
            .query(TIMEOUT)
            .takes::<HoldSettings>()
            .example(json!({ "enabled": true }))
            .gives(200, holds.clone())
            .fails(codes),
        openapi::put("take_hold", HOLD, "Creates, moves or renews a history hold")
            .handler(take)
            .query(TIMEOUT)
            .takes::<HoldBody>()
            .example(json!({ "ttl": 600 }))
            .gives(200, hold)
            .fails(codes)
            .fails(&[Code::Compacted, Code::FutureRevision, Code::Conflict]),
        openapi::delete(
            "release_hold",
            HOLD,
            "Releases a history hold, if it exists",
        )
        .handler(release)
        .query(TIMEOUT)
        .gives(200, holds)
        .fails(codes),
    ]
}

async fn list(call: HttpCall<'_>) -> Result<Value, Problem> {
    Ok(shown(&call.frontend.holds(call.deadline).await?))
}

async fn enable(call: HttpCall<'_>) -> Result<Value, Problem> {
    let settings: HoldSettings = body::parse(&call.payload.read().await?)?;
    Ok(shown(
        &change(call, HoldCommand::Enable(settings.enabled)).await?,
    ))
}

async fn take(call: HttpCall<'_>, name: &str) -> Result<Value, Problem> {
    let requested: HoldBody = body::parse(&call.payload.read().await?)?;
    if name == BACKUP_HOLD {
        return Err(invalid(format!("the name `{BACKUP_HOLD}` is reserved")));
    }
    let revision = match requested.revision {
        Some(0) => return Err(invalid("the revision must be at least 1")),
        Some(revision) => revision,
        None => call.frontend.granted(call.deadline).await?.0,
    };
    let hold = NewHold {
        name: name.to_owned(),
        revision,
        ttl_s: requested.ttl.unwrap_or(TTL_S_DEFAULT),
    };
    let state = change(call, HoldCommand::Take(hold)).await?;
    let released = || Problem::new(Code::Conflict, "another client has released the hold");
    state.get(name).map(shown_hold).ok_or_else(released)
}

async fn release(call: HttpCall<'_>, name: &str) -> Result<Value, Problem> {
    Ok(shown(
        &change(call, HoldCommand::Release(name.to_owned())).await?,
    ))
}

async fn change(call: HttpCall<'_>, command: HoldCommand) -> Result<HistoryHolds, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    if !frontend.supports(FormatLevel::HoldsAndFollowing) {
        // A denial takes precedence. `change_holds` checks the privilege on the other path.
        require(frontend, ClusterPrivilege::Admin, deadline).await?;
        let why = "history holds require format level 12; see `caucus cluster upgrade`";
        return Err(Problem::new(Code::MixedVersions, why));
    }
    Ok(frontend.change_holds(command, deadline).await?)
}

fn shown(state: &HistoryHolds) -> Value {
    json!({
        "enabled": state.is_enabled,
        "overridden": state.is_overridden,
        "floor": state.floor,
        "oldest_revision": state.removable,
        "holds": Vec::from_iter(state.holds.iter().map(shown_hold)),
    })
}

fn shown_hold(hold: &HistoryHold) -> Value {
    json!({
        "name": hold.name,
        "held_revision": hold.revision,
        "ttl": hold.ttl_s,
        "rest": hold.remaining_s,
        "broken": hold.is_broken,
    })
}
