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
        let requested =
            self.update(
                |state| match state.attempt > before.attempt && !state.has_hand_over() {
                    true => Ok(()),
                    false => request_detach(state, self.own_history()),
                },
            );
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
    /// Whether a follower is becoming a primary without a store to fence. A former primary has a successor instead.
    pub(crate) fn is_detaching(&self) -> bool {
        self.phase() == Phase::Forcing && !self.has_hand_over() && self.successor.is_none()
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
            state.source = None;
            state.leave_lineage(own);
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SourceOptions;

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
            assert_eq!(state.is_detaching(), is_allowed);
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
