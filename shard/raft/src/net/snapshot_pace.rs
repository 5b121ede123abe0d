//! The rate limit and the progress reports of snapshot transfers.

use std::time::Duration;

use caucus_sync::Mutex;
use metrics::Counter;
use tokio::time::Instant;

/// A sender may be this far ahead of the rate. Timers are too coarse to delay each chunk.
const BURST: Duration = Duration::from_millis(50);
/// The interval of the progress line in the log.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// The limit that all snapshots sent by a node share.
#[derive(Debug)]
pub(crate) struct RateLimit {
    /// Zero is no limit.
    bytes_per_second: u64,
    /// The time at which the rate limit will have covered all admitted bytes.
    paid_at: Mutex<Option<Instant>>,
}

impl RateLimit {
    pub(crate) fn new(bytes_per_second: u64) -> RateLimit {
        RateLimit {
            bytes_per_second,
            paid_at: Mutex::new(None),
        }
    }

    /// Waits until `bytes` may be sent. Callers are admitted in order.
    pub(super) async fn admit(&self, bytes: usize) {
        let delay = self.reserve(bytes, Instant::now());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }

    fn reserve(&self, bytes: usize, now: Instant) -> Duration {
        if self.bytes_per_second == 0 {
            return Duration::ZERO;
        }
        let cost = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        let mut paid_at = self.paid_at.lock().expect("the mutex is not poisoned");
        let start = paid_at.map_or(now, |paid_at| paid_at.max(now));
        *paid_at = Some(start + cost);
        (start - now).saturating_sub(BURST)
    }
}

/// The progress of one transfer, as a metric and in the log.
pub(super) struct SnapshotProgress {
    /// `sent` or `received`.
    direction: &'static str,
    counter: Counter,
    bytes: u64,
    started: Instant,
    reported: Instant,
}

impl SnapshotProgress {
    pub(super) fn new(direction: &'static str) -> SnapshotProgress {
        let now = Instant::now();
        SnapshotProgress {
            direction,
            counter: crate::metrics::snapshot_bytes(direction),
            bytes: 0,
            started: now,
            reported: now,
        }
    }

    /// Counts a chunk. Returns the bytes of the transfer so far.
    pub(super) fn add(&mut self, chunk: &crate::wire::SnapshotChunk) -> u64 {
        let bytes = chunk
            .pairs
            .iter()
            .map(|pair| pair.key.len() + pair.value.len());
        let bytes = bytes.sum::<usize>() as u64;
        self.counter.increment(bytes);
        self.bytes += bytes;
        let is_complete = chunk.end.is_some();
        if is_complete || self.reported.elapsed() >= REPORT_EVERY {
            self.reported = Instant::now();
            tracing::info!(
                group = chunk.to.group,
                replica = chunk.to.replica,
                direction = self.direction,
                bytes = self.bytes,
                seconds = self.started.elapsed().as_secs(),
                is_complete,
                "snapshot transfer progress"
            );
        }
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_transfers_share_the_rate_and_idle_time_is_not_saved() {
        let limit = RateLimit::new(1 << 20);
        let transfer = || async {
            for _ in 0..80 {
                limit.admit(64 << 10).await;
            }
        };
        for _ in 0..2 {
            let started = Instant::now();
            tokio::join!(transfer(), transfer());
            let millis = started.elapsed().as_millis();
            assert!((9800..=10_000).contains(&millis), "{millis}");
            tokio::time::sleep(Duration::from_secs(60)).await;
        }
        let unlimited = RateLimit::new(0);
        for _ in 0..2 {
            assert_eq!(unlimited.reserve(1 << 30, Instant::now()), Duration::ZERO);
        }
    }
}
