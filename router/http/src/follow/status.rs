//! The status of a follower as JSON.

use caucus_access::{AuthAction, Frontend};
use caucus_accounts::Access;
use caucus_api::health::without_names;
use caucus_follow::{FollowState, FollowStatus, FollowerSlot, Phase, SourceKind};
use serde_json::{Value, json};

use crate::openapi::{ObjectSchema, fields, list, number, or_null, text, word};
use crate::times;

pub(super) const READ_ALL: AuthAction<'static> = AuthAction::Range(Access::Read, &[], &[]);

/// Returns the schema of [`summary`].
pub(crate) fn described_summary() -> ObjectSchema {
    fields()
        .has("phase", word(&Phase::ALL.map(Phase::name).join(" ")))
        .has("kind problem problem_since divergence", or_null(text()))
        .has("problem_kind advice", or_null(text()))
        .list("endpoints", text())
        .has("successor", or_null(list(text())))
}

pub(super) fn described() -> Value {
    let mut revision = number();
    revision["description"] =
        "this cluster's revision, up to which a follower has its source's changes".into();
    let mut warnings = list(text());
    warnings["description"] = "the differences from the source that a promotion may leave".into();
    described_summary()
        .has("revision", revision)
        .numbers("promotions")
        .has("source_revision lag_ms diverged_at", or_null(number()))
        .has("recovery_lag_ms", or_null(number()))
        .has("abort_reason", or_null(text()))
        .list("blockers", text())
        .has("warnings", warnings)
        .named("FollowStatus")
}

/// Returns the field `follow` of `GET /v1/cluster`, which a primary lacks. It needs no request to another node.
pub(crate) fn summary(caller: &Frontend) -> Option<Value> {
    let state = caller.extension::<FollowerSlot>().0.get()?.state();
    (state.phase() != Phase::Primary).then(|| of_state(caller, &state))
}

fn of_state(caller: &Frontend, state: &FollowState) -> Value {
    let since = (state.problem_since_ms > 0).then(|| times::format(state.problem_since_ms / 1000));
    let endpoints = state.source.as_ref().map(|source| source.endpoints.clone());
    let (problem_kind, advice) = state.diagnosis().unzip();
    json!({
        "phase": state.phase().name(),
        "kind": state.source_kind().map(SourceKind::name),
        "endpoints": endpoints.unwrap_or_default(),
        "successor": state.successor.as_ref().map(|ticket| &ticket.addresses),
        "problem": optional(caller, &state.problem),
        "problem_since": since,
        "problem_kind": problem_kind,
        "advice": advice,
        "divergence": state.divergence().map(|why| visible(caller, why)),
    })
}

pub(super) fn shown(caller: &Frontend, status: &FollowStatus) -> Value {
    let state = &status.state;
    let mut shown = of_state(caller, state);
    shown["revision"] = status.revision.into();
    shown["source_revision"] = status.source_revision.into();
    shown["lag_ms"] = status.lag.map(|lag| lag.as_millis() as u64).into();
    shown["recovery_lag_ms"] = status.recovery_lag.map(|it| it.as_millis() as u64).into();
    shown["promotions"] = state.promotions.into();
    shown["diverged_at"] = (state.diverged_at > 0).then_some(state.diverged_at).into();
    shown["abort_reason"] = optional(caller, &state.abort_reason).into();
    for (field, messages) in [
        ("blockers", &status.blockers),
        ("warnings", &status.warnings),
    ] {
        shown[field] = messages.iter().map(|it| visible(caller, it)).collect();
    }
    shown
}

fn optional(caller: &Frontend, message: &str) -> Option<String> {
    (!message.is_empty()).then(|| visible(caller, message))
}

/// Returns a message of the follower, without its key names unless the caller may read all keys.
pub(super) fn visible(caller: &Frontend, message: &str) -> String {
    match caller.judge(&READ_ALL) {
        Some(Ok(())) => message.to_owned(),
        Some(Err(_)) | None => without_names(message),
    }
}
