//! The limits on a router's additional attempts in one group.

use std::time::Duration;

use caucus_metrics::overload::count_suppressed_retry;
use caucus_sync::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// The number of repeats that an unused budget allows at once.
pub(crate) const REPEATS_MAX: u32 = 32;
/// The time in which the budget regains one repeat.
const REPEAT_INTERVAL: Duration = Duration::from_millis(100);
/// The number of requests that retry after every backoff for the same cause.
pub(crate) const POLLERS_MAX: usize = 16;

/// The retry budget of one group. A successful first attempt never accesses it.
pub(crate) struct RetryBudget {
    /// The time at which all repeats are available again.
    full_at: Mutex<Option<Instant>>,
    /// A permit covers one backoff of a request that has found no leader.
    pub(crate) leader_pollers: Semaphore,
    /// A permit covers one backoff of a request that has found a full queue.
    pub(crate) queue_pollers: Semaphore,
    /// The same for liveness requests, whose queues are separate.
    pub(crate) liveness_pollers: Semaphore,
}

impl Default for RetryBudget {
    fn default() -> RetryBudget {
        RetryBudget {
            full_at: Mutex::new(None),
            leader_pollers: Semaphore::new(POLLERS_MAX),
            queue_pollers: Semaphore::new(POLLERS_MAX),
            liveness_pollers: Semaphore::new(POLLERS_MAX),
        }
    }
}

impl RetryBudget {
    /// Charges a second copy of a request that a replica still holds. Returns `false` if the budget is exhausted.
    pub(crate) fn try_repeat(&self, now: Instant) -> bool {
        let mut full_at = self.full_at.lock().expect("the mutex is not poisoned");
        let charged = full_at.map_or(now, |at| at.max(now)) + REPEAT_INTERVAL;
        let is_allowed = charged <= now + REPEAT_INTERVAL * REPEATS_MAX;
        match is_allowed {
            true => *full_at = Some(charged),
            false => count_suppressed_retry(),
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_refills_up_to_its_burst() {
        let (budget, start) = (RetryBudget::default(), Instant::now());
        let allowed = [0, 1, 3600].map(|seconds| {
            let now = start + Duration::from_secs(seconds);
            (0..100).filter(|_| budget.try_repeat(now)).count()
        });
        assert_eq!(allowed, [32, 10, 32]);
    }
}
