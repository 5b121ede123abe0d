//! Admission by queueing delay.
//!
//! An overloaded FIFO queue grows until every request starts just before its deadline, and then completes none in time.
//! After a request has missed its deadline, the queue therefore stays short for a while, by refusing arrivals. A burst
//! that drains in time causes no refusal. The delay is estimated from the queued work, and not from the observed waits,
//! which also include outages and locks.

use std::sync::MutexGuard;
use std::time::Duration;

use caucus_api::Failure;
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

/// The time for which a missed deadline and a sample remain valid. Refusals do not extend it, so they cannot sustain themselves.
const MEMORY: Duration = Duration::from_secs(10);
/// The queue may use this fraction of a timeout. Two in-flight batches of the same size and the reply need the rest.
const TIMEOUT_DIVISOR: u32 = 4;
/// A shorter queue refuses nothing, so that a wrong estimate cannot leave it idle.
const QUEUED_MIN: usize = 8;
/// The estimate is the lowest of this many samples, because one stall distorts the two batches in flight.
const SAMPLES: usize = 3;

/// The recent speed and the missed deadlines of one queue.
pub(crate) struct QueueLoad {
    queue: RequestQueue,
    /// Whether `history` has an overload. Other arrivals take no lock.
    is_overloaded: AtomicBool,
    history: Mutex<LoadHistory>,
}

#[derive(Default)]
struct LoadHistory {
    /// The latest service times per request, with the times of their measurement.
    samples: [Option<(Instant, Duration)>; SAMPLES],
    last_progress: Option<Instant>,
    /// The end of the overload, and the longest timeout that it has exceeded.
    overload: Option<(Instant, Duration)>,
}

impl QueueLoad {
    pub(crate) fn new(queue: RequestQueue) -> QueueLoad {
        QueueLoad {
            queue,
            is_overloaded: AtomicBool::new(false),
            history: Mutex::default(),
        }
    }

    /// Records completed work, with its service time per request. Without a backlog that time is mostly a fixed cost, so
    /// it can only lower the estimate.
    pub(crate) fn served(&self, service_time: Duration, had_backlog: bool) {
        let (now, mut history) = (Instant::now(), self.history());
        history.last_progress = Some(now);
        if had_backlog {
            history.samples.rotate_right(1);
            history.samples[0] = Some((now, service_time));
        } else if let Some((_, newest)) = &mut history.samples[0] {
            *newest = service_time.min(*newest);
        }
    }

    /// Records that a request was not served within `timeout`.
    pub(crate) fn missed(&self, timeout: Duration) {
        let (now, mut history) = (Instant::now(), self.history());
        let has_backlog = history.samples[SAMPLES - 1].is_some_and(|(at, _)| now < at + MEMORY);
        let current = history.overload.filter(|(end, _)| now < *end);
        if has_backlog && current.is_none_or(|(_, longest)| longest <= timeout) {
            history.overload = Some((now + MEMORY, timeout));
            self.is_overloaded.store(true, Ordering::Relaxed);
        }
    }

    /// Whether [`admit`](Self::admit) may refuse a request.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.is_overloaded.load(Ordering::Relaxed)
    }

    /// Decides whether a request may wait behind `queued` others.
    pub(crate) fn admit(&self, queued: usize, deadline: Instant) -> Result<(), Failure> {
        if queued < QUEUED_MIN || !self.is_overloaded() {
            return Ok(());
        }
        let (now, history) = (Instant::now(), self.history());
        let Some((_, missed)) = history.overload.filter(|(end, _)| now < *end) else {
            self.is_overloaded.store(false, Ordering::Relaxed);
            return Ok(());
        };
        let timeout = deadline.saturating_duration_since(now);
        let service_time = history
            .samples
            .iter()
            .flatten()
            .map(|(_, time)| *time)
            .min();
        let queued = u32::try_from(queued).unwrap_or(u32::MAX);
        let delay = service_time.unwrap_or_default().saturating_mul(queued);
        let is_stalled = history.last_progress.is_none_or(|at| at + timeout < now);
        drop(history);
        // A short timeout that was missed says nothing about much longer ones.
        if is_stalled || timeout > missed * 2 || delay <= timeout / TIMEOUT_DIVISOR {
            return Ok(());
        }
        self.queue.count_shed(ShedCause::Delay);
        Err(Failure::overloaded())
    }

    fn history(&self) -> MutexGuard<'_, LoadHistory> {
        self.history.lock().expect("the mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn measured(service_times_ms: [u64; SAMPLES]) -> QueueLoad {
        let load = QueueLoad::new(RequestQueue::Write);
        for ms in service_times_ms {
            load.served(Duration::from_millis(ms), true);
        }
        load
    }

    fn admits(load: &QueueLoad, queued: usize, timeout: Duration) -> bool {
        load.admit(queued, Instant::now() + timeout).is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_require_a_recent_miss_of_a_similar_timeout() {
        let load = measured([1, 1, 1]);
        assert!(admits(&load, 10_000, SECOND));
        load.missed(SECOND);
        assert!(admits(&load, 250, SECOND));
        assert!(!admits(&load, 251, SECOND));
        assert!(admits(&load, 10_000, 5 * SECOND));
        advance(MEMORY).await;
        load.served(SECOND, false);
        assert!(admits(&load, 10_000, SECOND));
        load.missed(SECOND);
        assert!(!load.is_overloaded(), "the samples are stale");
    }

    #[tokio::test(start_paused = true)]
    async fn cheap_requests_correct_an_estimate_from_expensive_ones() {
        let load = measured([10, 10, 10]);
        load.missed(SECOND);
        assert!(!admits(&load, 100, SECOND));
        load.served(Duration::from_millis(1), false);
        assert!(admits(&load, 100, SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_is_not_load() {
        let load = measured([1, 500, 500]);
        load.missed(SECOND);
        assert!(admits(&load, 250, SECOND));
        advance(2 * SECOND).await;
        assert!(admits(&load, 10_000, SECOND));
    }
}
