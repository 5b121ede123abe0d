//! Advances the catalog's retention clock on the placement leader (placement/protocols/history-holds.md).

use std::time::Duration;

use caucus_api::holds::{HistoryHolds, HoldCommand, RetentionTick};
use caucus_metrics::BackgroundTask;
use tokio::time::{Instant, sleep};

use super::{COLLECT_INTERVAL, LIMIT};
use crate::retention::Retention;
use crate::{Error, Router};

/// The interval of the ticks without a limit by age, when only manual compactions use the clock.
const MANUAL_INTERVAL: Duration = Duration::from_secs(60);

/// Measures the time since the last tick, during one leadership.
struct Stopwatch {
    leads_since: Instant,
    /// The retention clock.
    clock_ms: u64,
    /// A time at which the catalog already had `clock_ms`.
    seen_at: Instant,
}

impl Stopwatch {
    fn start(state: &HistoryHolds, now: Instant) -> Stopwatch {
        Stopwatch {
            leads_since: now,
            clock_ms: state.clock_ms(),
            seen_at: now,
        }
    }

    fn restart(&mut self, state: &HistoryHolds, now: Instant) {
        (self.clock_ms, self.seen_at) = (state.clock_ms(), now);
    }

    /// The intervals double up to `interval_max`, so that about half of even a short leadership counts.
    fn is_due(&self, interval_max: Duration, now: Instant) -> bool {
        let interval = (self.seen_at - self.leads_since).min(interval_max);
        now - self.seen_at >= interval.max(COLLECT_INTERVAL)
    }

    fn tick(&self, revision: u64, now: Instant) -> HoldCommand {
        HoldCommand::Tick(RetentionTick {
            from_ms: self.clock_ms,
            elapsed_ms: (now - self.seen_at).as_millis() as u64,
            revision,
        })
    }
}

impl Router {
    pub(super) async fn advance_retention_clock(
        &self,
        keeps: Retention,
        as_leader: impl Fn() -> Option<HistoryHolds>,
    ) {
        let mut leadership = None;
        loop {
            sleep(COLLECT_INTERVAL).await;
            let Some(state) = as_leader() else {
                leadership = None;
                continue;
            };
            let now = Instant::now();
            let stopwatch = leadership.get_or_insert_with(|| Stopwatch::start(&state, now));
            let is_due = match keeps.age.is_zero() {
                true => now - stopwatch.seen_at >= MANUAL_INTERVAL,
                false => stopwatch.is_due(keeps.turn(), now),
            };
            if is_due && let Err(error) = self.log_tick(keeps, state, stopwatch).await {
                BackgroundTask::Compaction.retries(error);
            }
        }
    }

    async fn log_tick(
        &self,
        keeps: Retention,
        mut state: HistoryHolds,
        stopwatch: &mut Stopwatch,
    ) -> Result<(), Error> {
        let deadline = Instant::now() + LIMIT;
        let newest = self.last_granted(deadline).await?.revision;
        // An idle cluster stops logging once all of its revisions exceed the limit.
        if keeps.age.is_zero() || state.revision_older_than(keeps.age) < newest {
            let tick = stopwatch.tick(newest, Instant::now());
            state = self.change_holds(tick, deadline).await?;
        }
        stopwatch.restart(&state, Instant::now());
        if keeps.age.is_zero() {
            return Ok(());
        }
        // A short leadership can end before the next regular check.
        self.update_due(keeps, deadline).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_ages_despite_frequent_restarts_and_never_too_fast() {
        const END_S: u64 = 3000;
        let (keep, interval_max) = (Duration::from_secs(1200), Duration::from_secs(60));
        for term_s in [5, 30, 200, 10_000] {
            let (mut state, start) = (HistoryHolds::default(), Instant::now());
            let mut stopwatch = Stopwatch::start(&state, start);
            // The cluster grants one revision a second.
            for second in 1..=END_S {
                let now = start + Duration::from_secs(second);
                if second.is_multiple_of(term_s) {
                    stopwatch = Stopwatch::start(&state, now);
                }
                if stopwatch.is_due(interval_max, now) {
                    assert_eq!(state.apply(&stopwatch.tick(second, now)), Ok(true));
                    stopwatch.restart(&state, now);
                }
                let aged = state.revision_older_than(keep);
                assert!(aged <= second.saturating_sub(keep.as_secs()), "{term_s}");
            }
            assert!(state.clock_ms() >= END_S * 1000 / 2, "{term_s}");
            assert!(state.revision_older_than(keep) > 0, "{term_s}");
        }
    }
}
