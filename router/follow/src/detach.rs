//! Detaching: a forced promotion of a cluster that has first discarded its source, and therefore never fences it.

use std::time::Duration;

use tokio::time::timeout;

use crate::control::{PROMOTION_WAIT, in_progress, request_promotion};
use crate::error::{FollowResult, refused};
use crate::lineage::OwnHistory;
use crate::{FollowError, FollowState, Follower, Phase, PromotionOptions};

/// The maximum time for which an unreachable source delays the response.
const LEAVE_WAIT: Duration = Duration::from_secs(5);

impl Follower {
    /// Makes this cluster an independent primary with its copy. The source continues to accept writes.
    pub async fn detach(&self) -> Result<(), FollowError> {
        let before = self.current_state().await?;
        let requested = self.update(|state| {
            if state.is_detached_since(before.attempt) {
                return Ok(());
            }
            request_detach(state, self.own_history())
        });
        requested.await?;
        if timeout(LEAVE_WAIT, self.leave(&before)).await.is_err() {
            tracing::warn!(
                "the source does not respond, and keeps this cluster's hold until it expires"
            );
        }
        let is_over = |it: &FollowState| !matches!(it.phase(), Phase::Forcing | Phase::Opening);
        self.wait_within(PROMOTION_WAIT, is_over).await.map(drop)
    }
}

impl FollowState {
    /// Whether a detach has caused this phase. In a state that release 0.4.0 has stored, only the phase Forcing shows that:
    /// a promotion has a source or a successor there.
    pub(crate) fn results_from_detach(&self) -> bool {
        let is_alone = !self.has_hand_over() && self.successor.is_none();
        self.is_detached || (self.phase() == Phase::Forcing && is_alone)
    }

    /// Whether a detach has followed an attempt.
    fn is_detached_since(&self, attempt: u64) -> bool {
        self.attempt > attempt && !self.has_hand_over() && self.is_detached
    }
}

fn request_detach(state: &mut FollowState, own: OwnHistory) -> FollowResult {
    match state.phase() {
        Phase::Primary if state.source.is_some() => refused(
            "this cluster is already a primary: `caucus follow stop` ends its attempts to fence the former source",
        ),
        Phase::Forcing | Phase::Opening if !state.has_hand_over() => Ok(()),
        // The source may be fenced, and only this cluster can lift that fence.
        phase @ (Phase::Promoting
        | Phase::Aborting
        | Phase::Forcing
        | Phase::Opening
        | Phase::Demoting
        | Phase::Demoted) => in_progress(phase),
        Phase::Primary | Phase::Copying | Phase::Following | Phase::Stopped | Phase::Deposed => {
            let forced = PromotionOptions {
                is_forced: true,
                ..PromotionOptions::default()
            };
            request_promotion(state, forced)?;
            (state.source, state.successor, state.is_detached) = (None, None, true);
            state.leave_lineage(own);
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::start_or_join_promotion;
    use crate::{SourceOptions, Ticket};

    const FORCED: PromotionOptions = PromotionOptions {
        is_forced: true,
        ignores_clients: false,
    };

    fn complete_copy(phase: Phase) -> FollowState {
        FollowState {
            phase: phase.into(),
            source: (phase == Phase::Following).then(SourceOptions::default),
            successor: (phase == Phase::Deposed).then(Ticket::default),
            is_complete: true,
            ..FollowState::default()
        }
    }

    fn assert_refuses_promotions(state: &FollowState) {
        for before in [0, 1] {
            for options in [PromotionOptions::default(), FORCED] {
                let joined = start_or_join_promotion(&mut state.clone(), before, options);
                assert!(joined.is_err(), "{:?}", state.phase());
            }
        }
    }

    #[test]
    fn a_promotion_joins_no_phase_of_a_detach() {
        for origin in [Phase::Following, Phase::Deposed] {
            let mut state = complete_copy(origin);
            request_detach(&mut state, OwnHistory::default()).unwrap();
            assert_refuses_promotions(&state);

            let old = state.stored_by_release_0_4();
            assert!(!old.is_detached);
            assert_refuses_promotions(&old);

            for phase in [Phase::Opening, Phase::Primary] {
                state.enter(phase);
                assert_refuses_promotions(&state);
                assert!(state.is_detached_since(0));
            }
            state.begin_demotion(&Ticket::default());
            assert_eq!(start_or_join_promotion(&mut state, 1, FORCED), Ok(()));
        }
    }

    #[test]
    fn a_forced_former_primary_does_not_pass_for_a_detached_one() {
        let mut state = complete_copy(Phase::Deposed);
        request_promotion(&mut state, FORCED).unwrap();
        for phase in [Phase::Forcing, Phase::Opening, Phase::Primary] {
            state.enter(phase);
            assert_eq!(start_or_join_promotion(&mut state, 0, FORCED), Ok(()));
            assert!(!state.is_detached_since(0));
            state.successor = None;
        }
    }

    #[test]
    fn only_a_complete_copy_outside_a_promotion_is_detached() {
        let own = OwnHistory::default();
        // The cluster is a former primary, and the origin of the lineage that it leaves.
        let shared = FollowState::default().current_lineage(own).unwrap();
        for phase in Phase::ALL {
            let mut state = FollowState {
                phase: phase.into(),
                source: Some(SourceOptions::default()),
                is_complete: phase != Phase::Copying,
                lineage: Some(shared.clone()),
                ..FollowState::default()
            };
            let is_allowed = matches!(phase, Phase::Following | Phase::Stopped | Phase::Deposed);
            assert_eq!(
                request_detach(&mut state, own).is_ok(),
                is_allowed,
                "{phase:?}"
            );
            assert_eq!(state.source.is_none(), is_allowed);
            assert_eq!(state.results_from_detach(), is_allowed);
            if is_allowed {
                assert_eq!(request_detach(&mut state, own), Ok(()));
                assert_eq!((state.phase(), state.attempt), (Phase::Forcing, 1));
                state.record_promotion(own, 5);
                let forks = state.lineage.unwrap().forks;
                assert!(forks.branches(&shared.forks).is_none());
            }
        }
    }
}
