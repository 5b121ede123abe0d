//! Batches a router's global reads into *waves* while the cluster is congested.
//!
//! Reads that start together share an oracle request, and one frame and one confirmation per leader. In a large cluster,
//! few reads do so by chance. New reads therefore wait until the previous wave has nearly completed, as in Nagle's algorithm.
//! A pause follows a wave that was slow despite its small size, so that the next wave carries more reads in as many frames.
//!
//! The wait is limited by the *queueing delay*: the time by which oracle requests exceed the fastest one. Neither an idle
//! cluster nor a slow link causes a wait. A wave only delays the start of a read, so no guarantee depends on it.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_sync::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};

/// A smaller wave does not delay the next one.
const WAVE_READS_MIN: usize = 8;
/// A wave of this size shares its frames well enough without a pause.
const WAVE_READS_FULL: usize = 128;
/// The time that a wave may take beyond the fastest oracle request without causing a pause.
const WAVE_TIME_TARGET: Duration = Duration::from_millis(2);
/// The pause, as a multiple of the time above that target.
const PAUSE_FACTOR: u32 = 2;
/// One in this many reads of a wave may still be open when the next wave starts.
const READS_PER_STRAGGLER: usize = 16;
/// The limit of a wait, as a multiple of the queueing delay. It must rarely end a wave even on a placement voter, whose
/// oracle requests need no quorum round. That node would otherwise send more and smaller waves than the others.
const WAIT_DELAYS: u32 = 12;
/// Below this limit, reads bypass the waves.
const WAIT_MIN: Duration = Duration::from_millis(3);
/// Shorter than the 40 ms of Linux's delayed ACKs, so that the next wave carries the acknowledgements.
const WAIT_MAX: Duration = Duration::from_millis(35);

/// The waves of one router.
#[derive(Default)]
pub(crate) struct ReadWaves {
    state: Mutex<WaveState>,
}

#[derive(Default)]
struct WaveState {
    is_running: bool,
    /// The next wave: the reads that have arrived within at most [`WAIT_MAX`].
    waiting: Vec<oneshot::Sender<OwnedSemaphorePermit>>,
    /// The oracle's term, and the fastest request in it. Another term may have a more distant leader.
    fastest: (u64, Duration),
    /// The moving average of the limit of a wait.
    limit: Duration,
}

impl ReadWaves {
    /// Records the duration of a successful oracle request.
    pub(crate) fn record_round_trip(&self, term: u64, took: Duration) {
        let mut state = self.lock();
        if state.fastest.0 != term || took < state.fastest.1 {
            state.fastest = (term, took);
        }
        let limit = WAIT_MAX.min(took.saturating_sub(state.fastest.1) * WAIT_DELAYS);
        state.limit = (state.limit * 7 + limit) / 8;
    }

    /// Waits until a read may start. The caller holds the result until the read has completed.
    pub(crate) async fn join(self: &Arc<Self>, deadline: Instant) -> Option<OwnedSemaphorePermit> {
        let (start, was_running) = {
            let mut state = self.lock();
            // The wait must not cause a timeout.
            if state.limit < WAIT_MIN || deadline < Instant::now() + WAIT_MAX * 4 {
                return None;
            }
            let (sender, start) = oneshot::channel();
            state.waiting.push(sender);
            (start, std::mem::replace(&mut state.is_running, true))
        };
        if !was_running {
            tokio::spawn(self.clone().run());
        }
        start.await.ok()
    }

    /// Starts waves until no read waits.
    async fn run(self: Arc<Self>) {
        loop {
            // Runnable tasks add their reads to this wave.
            tokio::task::yield_now().await;
            let (wave, limit, fastest) = {
                let mut state = self.lock();
                if state.waiting.is_empty() {
                    state.is_running = false;
                    return;
                }
                (
                    std::mem::take(&mut state.waiting),
                    state.limit,
                    state.fastest.1,
                )
            };
            let (reads, begun) = (wave.len(), Instant::now());
            let completed = Arc::new(Semaphore::new(reads));
            for sender in wave {
                let permit = completed.clone().try_acquire_owned();
                // A cancelled read returns its permit at once.
                let _ = sender.send(permit.expect("each read has a permit"));
            }
            if reads >= WAVE_READS_MIN {
                let most = (reads - reads / READS_PER_STRAGGLER) as u32;
                // The reads of a slow group continue beside the next wave.
                let _ = timeout(limit, completed.acquire_many(most)).await;
                let took = begun.elapsed();
                let excess = took.saturating_sub(fastest + WAVE_TIME_TARGET);
                let pause = limit.saturating_sub(took).min(excess * PAUSE_FACTOR);
                if reads < WAVE_READS_FULL && !pause.is_zero() {
                    sleep(pause).await;
                }
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, WaveState> {
        self.state.lock().expect("the mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn record(waves: &ReadWaves, term: u64, took_ms: u64) {
        for _ in 0..100 {
            waves.record_round_trip(term, Duration::from_millis(took_ms));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_queueing_delay_causes_waves() {
        let (waves, now) = (Arc::new(ReadWaves::default()), Instant::now());
        for (term, took_ms, expected) in [(1, 80, false), (1, 85, true), (2, 200, false)] {
            record(&waves, term, took_ms);
            assert_eq!(waves.join(now + TIMEOUT).await.is_some(), expected);
            assert!(waves.join(now + WAIT_MAX).await.is_none());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_waits_for_most_of_a_large_wave_up_to_the_limit() {
        for (reads, open, waits) in [(7, 7, false), (32, 2, false), (32, 3, true)] {
            let (waves, begun) = (Arc::new(ReadWaves::default()), Instant::now());
            record(&waves, 1, 1);
            record(&waves, 1, 1000);
            let mut wave = join_all((0..reads).map(|_| waves.join(begun + TIMEOUT))).await;
            wave.truncate(open);
            assert!(waves.join(begun + TIMEOUT).await.is_some());
            assert_eq!(begun.elapsed() > WAIT_MAX / 2, waits, "{open} of {reads}");
            assert!(begun.elapsed() <= WAIT_MAX + Duration::from_millis(1));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_small_and_slow_wave_causes_a_pause() {
        for (reads, took_ms, next_ms) in [(32, 3, 3), (32, 8, 18), (32, 30, 35), (128, 8, 8)] {
            let (waves, begun) = (Arc::new(ReadWaves::default()), Instant::now());
            record(&waves, 1, 1);
            record(&waves, 1, 1000);
            let wave = join_all((0..reads).map(|_| waves.join(begun + TIMEOUT))).await;
            sleep(Duration::from_millis(took_ms)).await;
            drop(wave);
            assert!(waves.join(begun + TIMEOUT).await.is_some());
            assert_eq!(begun.elapsed(), Duration::from_millis(next_ms));
        }
    }
}
