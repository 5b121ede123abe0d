//! The status of a follower in responses.

use caucus_access::{Accessor, AuthAction};
use caucus_accounts::Access;
use caucus_api::health::without_names;
use caucus_follow::{FollowState, FollowStatus, FollowerSlot, Phase};
use caucus_http_types::follow::{self as shown, FollowSummary};

use crate::times;

pub(super) const READ_ALL: AuthAction<'static> = AuthAction::Range(Access::Read, &[], &[]);

/// Returns the field `follow` of `GET /v1/cluster`, which a primary lacks. It needs no request to another node.
pub(crate) fn summary(caller: &Accessor) -> Option<FollowSummary> {
    let state = caller.extension::<FollowerSlot>().0.get()?.state();
    (state.phase() != Phase::Primary).then(|| of_state(caller, &state))
}

fn of_state(caller: &Accessor, state: &FollowState) -> FollowSummary {
    let since = (state.problem_since_ms > 0).then(|| times::format(state.problem_since_ms / 1000));
    let endpoints = state.source.as_ref().map(|source| source.endpoints.clone());
    let (problem_kind, advice) = state.diagnosis().unzip();
    FollowSummary {
        advice,
        divergence: state.divergence().map(|why| visible(caller, why)),
        endpoints: endpoints.unwrap_or_default(),
        kind: state.source_kind().map(|kind| kind.name().into()),
        phase: state.phase().name().into(),
        problem: optional(caller, &state.problem),
        problem_kind: problem_kind.map(str::to_owned),
        problem_since: since,
        successor: state.successor.as_ref().map(|it| it.addresses.clone()),
    }
}

pub(super) fn shown(caller: &Accessor, status: &FollowStatus) -> shown::FollowStatus {
    let state = &status.state;
    let summary = of_state(caller, state);
    let all_visible = |all: &[String]| all.iter().map(|it| visible(caller, it)).collect();
    shown::FollowStatus {
        abort_reason: optional(caller, &state.abort_reason),
        advice: summary.advice,
        blockers: all_visible(&status.blockers),
        copied_records: (state.copied_requests > 0).then_some(state.copied_requests),
        diverged_at: (state.diverged_at > 0).then_some(state.diverged_at),
        divergence: summary.divergence,
        endpoints: summary.endpoints,
        kind: summary.kind,
        lag_ms: status.lag.map(|lag| lag.as_millis() as u64),
        phase: summary.phase,
        problem: summary.problem,
        problem_kind: summary.problem_kind,
        problem_since: summary.problem_since,
        promotions: state.promotions,
        recovery_lag_ms: status.recovery_lag.map(|lag| lag.as_millis() as u64),
        revision: status.revision,
        source_revision: status.source_revision,
        successor: summary.successor,
        warnings: all_visible(&status.warnings),
    }
}

fn optional(caller: &Accessor, message: &str) -> Option<String> {
    (!message.is_empty()).then(|| visible(caller, message))
}

/// Returns a message of the follower, without its key names unless the caller may read all keys.
pub(super) fn visible(caller: &Accessor, message: &str) -> String {
    match caller.judge(&READ_ALL) {
        Some(Ok(())) => message.to_owned(),
        Some(Err(_)) | None => without_names(message),
    }
}
