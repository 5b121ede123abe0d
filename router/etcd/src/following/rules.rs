//! The decisions about a call, from the follower's state.

use caucus_follow::{FollowState, Phase, SourceKind};
use caucus_router::Outcome;
use tonic::{Code, Status};

/// The store that serves a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallTarget {
    /// This cluster, which rejects writes if it is a standby.
    Local,
    /// The followed etcd.
    Etcd,
    /// This cluster, once its forced promotion is complete.
    Pending,
    /// Neither store, because the first copy is incomplete, or the copy is abandoned.
    Closed,
}

impl CallTarget {
    pub(super) fn of(state: &FollowState) -> CallTarget {
        match state.phase() {
            _ if state.source_kind() != Some(SourceKind::Etcd) => CallTarget::Local,
            phase if phase.accepts_writes() => CallTarget::Local,
            phase if phase.replicates() || state.copies_again() => CallTarget::Etcd,
            Phase::Forcing => CallTarget::Pending,
            _ => CallTarget::Closed,
        }
    }
}

/// Whether an attempt to take over may have fenced etcd, and has no outcome yet.
pub(super) fn is_switching(state: &FollowState) -> bool {
    matches!(state.phase(), Phase::Promoting | Phase::Aborting)
}

/// Whether etcd's `CORRUPT` alarm is not this cluster's fence: no attempt has run between a state that was known before the
/// request and one that was current after its response.
pub(super) fn is_foreign_alarm(before: &FollowState, after: &FollowState) -> bool {
    let is_idle = |it: &FollowState| matches!(it.phase(), Phase::Following | Phase::Copying);
    is_idle(before) && is_idle(after) && before.attempt == after.attempt
}

/// Returns whether a failed call may have taken effect.
pub(super) fn outcome(status: &Status) -> Outcome {
    match status.code() {
        Code::Unavailable
        | Code::DeadlineExceeded
        | Code::Cancelled
        | Code::Unknown
        | Code::Internal => Outcome::Unknown,
        _ => Outcome::NotApplied,
    }
}

#[cfg(test)]
mod tests {
    use caucus_follow::SourceOptions;

    use super::*;

    fn state(kind: SourceKind, phase: Phase, attempt: u64) -> FollowState {
        let source = SourceOptions {
            kind: kind.into(),
            ..SourceOptions::default()
        };
        FollowState {
            phase: phase.into(),
            source: Some(source),
            attempt,
            ..FollowState::default()
        }
    }

    #[test]
    fn only_a_replicating_follower_of_etcd_forwards() {
        use CallTarget::{Closed, Etcd, Local, Pending};
        for (phase, expected) in [
            (Phase::Copying, Closed),
            (Phase::Following, Etcd),
            (Phase::Promoting, Etcd),
            (Phase::Aborting, Etcd),
            (Phase::Forcing, Pending),
            (Phase::Opening, Local),
            (Phase::Primary, Local),
            (Phase::Stopped, Closed),
        ] {
            let target = |kind| CallTarget::of(&state(kind, phase, 0));
            assert_eq!(target(SourceKind::Etcd), expected, "{phase:?}");
            assert_eq!(target(SourceKind::Caucus), Local, "{phase:?}");
        }
        assert_eq!(CallTarget::of(&FollowState::default()), Local);
    }

    #[test]
    fn a_new_copy_keeps_forwarding() {
        let copying = FollowState {
            source_id: "a".to_owned(),
            previous_source_id: "a".to_owned(),
            ..state(SourceKind::Etcd, Phase::Copying, 0)
        };
        assert_eq!(CallTarget::of(&copying), CallTarget::Etcd);
        assert!(is_foreign_alarm(&copying, &copying));
    }

    #[test]
    fn an_alarm_is_foreign_only_if_no_attempt_overlaps_the_request() {
        use Phase::{Aborting, Following, Opening, Promoting};
        for (before, after, expected) in [
            ((Following, 1), (Following, 1), true),
            ((Following, 1), (Promoting, 2), false),
            ((Following, 1), (Following, 2), false),
            ((Following, 1), (Opening, 2), false),
            ((Aborting, 2), (Aborting, 2), false),
            ((Aborting, 2), (Following, 2), false),
        ] {
            let of = |(phase, attempt)| state(SourceKind::Etcd, phase, attempt);
            let is_foreign = is_foreign_alarm(&of(before), &of(after));
            assert_eq!(is_foreign, expected, "{before:?}, {after:?}");
        }
    }
}
