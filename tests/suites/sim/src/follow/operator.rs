//! The operator, who starts and stops following, and promotes the cluster at a random moment.

use std::sync::Arc;
use std::time::Duration;

use caucus_follow::{FollowError, FollowState, Follower, Phase, PromotionOptions, SourceOptions};
use tokio::time::{sleep, timeout};

use super::link::LATE_MS;
use super::stage::FollowStage;

/// The maximum pause between two requests, in ms.
const PAUSE_MAX: u64 = 1500;
/// The time after which the operator interrupts a request.
const INTERRUPT_AFTER: Duration = Duration::from_secs(5);

/// The outcome that the operator pursues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OperatorGoal {
    /// The cluster only follows.
    Trial,
    /// The operator requests one planned promotion, and accepts its failure.
    OneAttempt,
    Planned,
    /// The operator forces a promotion, possibly during a planned one.
    Forced,
}

#[derive(Debug, Clone, Copy)]
enum OperatorRequest {
    Start { discards: bool },
    Stop,
    Promote { is_forced: bool },
}

#[derive(Debug, Clone, Copy)]
pub(super) struct FollowOperator {
    goal: OperatorGoal,
    /// The time of the first promotion, in ms.
    promotes_at: u64,
}

impl FollowOperator {
    /// Draws the operator of a run whose faults last for `length` ms.
    pub(super) fn draw(random: &mut fastrand::Rng, length: u64) -> FollowOperator {
        FollowOperator {
            goal: match random.u8(0..8) {
                0 => OperatorGoal::Trial,
                1 => OperatorGoal::OneAttempt,
                2..=4 => OperatorGoal::Planned,
                _ => OperatorGoal::Forced,
            },
            promotes_at: random.u64(length / 3..=length),
        }
    }

    /// Sends requests until the faults are healed and the goal is reached.
    pub(super) async fn play(self, stage: Arc<FollowStage>, follower: Follower) {
        let mut random = stage.fork();
        loop {
            sleep(Duration::from_millis(random.u64(0..PAUSE_MAX))).await;
            let state = match follower.current_state().await {
                Ok(state) => state,
                Err(error) => {
                    stage.report(format!("the operator cannot read the state: {error}"));
                    continue;
                }
            };
            let (phase, problem) = (state.phase(), &state.problem);
            assert!(
                phase != Phase::Stopped || problem.is_empty(),
                "the follower has stopped although its source has not diverged: {problem}"
            );
            if self.is_settled(&stage, &state) {
                stage.log().settled = Some(state);
                return;
            }
            let request = self.choose(&stage, &state, &mut random);
            let result = match request {
                Some(request) => timeout(INTERRUPT_AFTER, send(&follower, request)).await,
                None => Ok(Ok(())),
            };
            if matches!(
                (request, &result),
                (Some(OperatorRequest::Stop), Ok(Ok(())))
            ) {
                stage.log().stops += 1;
            }
            stage.report(format!(
                "the operator finds {phase:?} ({problem:?}), and requests {request:?}: {result:?}"
            ));
        }
    }

    fn insists(self) -> bool {
        matches!(self.goal, OperatorGoal::Planned | OperatorGoal::Forced)
    }

    /// Whether the promotion has completed, or the source is in charge and no late request can fence it.
    fn is_settled(self, stage: &FollowStage, state: &FollowState) -> bool {
        let Some(healed_at) = stage.log().healed_at else {
            return false;
        };
        if state.promotions > 0 {
            return state.phase() == Phase::Primary && state.source.is_none();
        }
        let is_quiet = stage.now() > healed_at + LATE_MS.end;
        let is_unclaimed = stage.source.lock().store.head().fences.is_empty();
        !self.insists() && state.phase() == Phase::Following && is_quiet && is_unclaimed
    }

    fn choose(
        self,
        stage: &FollowStage,
        state: &FollowState,
        random: &mut fastrand::Rng,
    ) -> Option<OperatorRequest> {
        if state.promotions > 0 {
            return None;
        }
        let has_faults = stage.log().healed_at.is_none();
        let tries_once = self.goal == OperatorGoal::OneAttempt && state.attempt == 0 && has_faults;
        let promotes = (self.insists() || tries_once) && stage.now() >= self.promotes_at;
        let is_idle = matches!(state.phase(), Phase::Primary | Phase::Stopped);
        if promotes && (!is_idle || random.bool()) {
            let is_forced = self.goal == OperatorGoal::Forced && random.u8(0..6) > 0;
            return Some(OperatorRequest::Promote { is_forced });
        }
        match random.u8(0..24) {
            draw if is_idle => Some(OperatorRequest::Start { discards: draw < 6 }),
            0 | 1 if has_faults => Some(OperatorRequest::Stop),
            2 if has_faults => Some(OperatorRequest::Start { discards: true }),
            _ => None,
        }
    }
}

async fn send(follower: &Follower, request: OperatorRequest) -> Result<(), FollowError> {
    match request {
        OperatorRequest::Start { discards } => {
            let options = SourceOptions {
                endpoints: vec!["model".to_owned()],
                ..SourceOptions::default()
            };
            follower.start(options, discards).await
        }
        OperatorRequest::Stop => follower.stop().await,
        OperatorRequest::Promote { is_forced } => {
            let options = PromotionOptions {
                is_forced,
                ignores_clients: false,
            };
            follower.promote(options).await.map(drop)
        }
    }
}
