//! The lag: the age of the newest state of the source that a forced promotion would keep.
//!
//! The driver measures it. The state stores a checkpoint, from which other nodes and later drivers derive an upper bound.

use std::convert::Infallible;
use std::time::Duration;

use caucus_metrics::BackgroundTask;
use caucus_sync::watch;
use metrics::gauge;
use tokio::time::{Instant, sleep};

use crate::metrics::LAG;
use crate::{FollowState, Follower, Phase};

const EXPORT_EVERY: Duration = Duration::from_millis(100);
/// The interval of the checkpoints while replication works. Each one goes to all nodes.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(60);
/// The interval of the checks for a stall, at whose start the last sample becomes a checkpoint.
const STALL_CHECK_EVERY: Duration = Duration::from_secs(2);

impl FollowState {
    /// Whether the cluster has a source whose changes it may lack.
    fn has_lag(&self) -> bool {
        self.phase().replicates() || matches!(self.phase(), Phase::Copying | Phase::Stopped)
    }

    /// Returns the age of the checkpoint, which the lag does not exceed.
    pub(crate) fn lag_bound(&self, now_ms: u64) -> Option<Duration> {
        age(self.current_at_ms, now_ms).filter(|_| self.has_lag() && self.is_complete)
    }

    /// Returns the lag for a driver that has had no sample in the time since its start.
    fn inherited_lag(&self, since_start: Duration, now_ms: u64) -> Duration {
        let known = self
            .lag_bound(now_ms)
            .or(age(self.problem_since_ms, now_ms));
        known.unwrap_or_default().max(since_start)
    }
}

fn age(unix_ms: u64, now_ms: u64) -> Option<Duration> {
    (unix_ms > 0).then(|| Duration::from_millis(now_ms.saturating_sub(unix_ms)))
}

impl Follower {
    /// Exports and stores the samples in `current_at`, whose initial value `started` is no sample.
    pub(super) async fn publish_lag(
        &self,
        current_at: &watch::Sender<Instant>,
        started: Instant,
    ) -> Infallible {
        let exporting = async {
            loop {
                let (state, sample) = (self.state(), *current_at.borrow());
                let lag = match (state.has_lag(), sample == started) {
                    (false, _) => Duration::ZERO,
                    (true, false) => sample.elapsed(),
                    (true, true) => state.inherited_lag(started.elapsed(), self.now_ms()),
                };
                gauge!(LAG).set(lag);
                sleep(EXPORT_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            never = exporting => never,
            never = self.store_checkpoints(current_at, started) => never,
        }
    }

    async fn store_checkpoints(
        &self,
        current_at: &watch::Sender<Instant>,
        started: Instant,
    ) -> Infallible {
        let mut stored = started;
        loop {
            let previous = *current_at.borrow();
            sleep(STALL_CHECK_EVERY).await;
            let sample = *current_at.borrow();
            let is_due =
                stored == started || sample == previous || sample >= stored + CHECKPOINT_EVERY;
            if sample == stored || !is_due || !takes_checkpoints(&self.state()) {
                continue;
            }
            let at_ms = self
                .now_ms()
                .saturating_sub(sample.elapsed().as_millis() as u64);
            let updated = self.update(|state| {
                if takes_checkpoints(state) {
                    state.current_at_ms = at_ms;
                }
                Ok(())
            });
            match updated.await {
                Ok(_) => stored = sample,
                Err(error) => {
                    BackgroundTask::Follower.retries(error);
                }
            }
        }
    }
}

/// A checkpoint must not prolong a promotion's pause of writes.
fn takes_checkpoints(state: &FollowState) -> bool {
    state.has_lag() && state.is_complete && state.phase() != Phase::Promoting
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_driver_continues_the_lag_with_or_without_a_checkpoint() {
        let lag = |state: &FollowState| state.inherited_lag(Duration::from_secs(1), 9000).as_secs();
        let mut state = FollowState {
            phase: Phase::Stopped.into(),
            is_complete: true,
            current_at_ms: 2000,
            problem_since_ms: 4000,
            ..FollowState::default()
        };
        assert_eq!(lag(&state), 7);
        state.current_at_ms = 0;
        assert_eq!((lag(&state), state.lag_bound(9000)), (5, None));
        state.problem_since_ms = 0;
        assert_eq!(lag(&state), 1);
    }

    #[test]
    fn a_new_copy_and_a_promotion_delete_the_checkpoint() {
        for (phase, kept) in [
            (Phase::Stopped, 7),
            (Phase::Copying, 0),
            (Phase::Opening, 0),
        ] {
            let mut state = FollowState {
                current_at_ms: 7,
                ..FollowState::default()
            };
            state.enter(phase);
            assert_eq!(state.current_at_ms, kept);
        }
    }
}
