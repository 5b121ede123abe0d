//! The rate limits of a node's copies, and the progress reports of snapshot transfers.

use std::sync::Arc;
use std::time::Duration;

use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicU64, Ordering};
use metrics::Counter;
use tokio::time::Instant;

/// A sender may be this far ahead of the rate. Timers are too coarse to delay each chunk.
const BURST: Duration = Duration::from_millis(50);
/// The interval of the progress line in the log.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// The limit that all snapshots sent by a node share. Other copies have their own limit, a [`CopyRate`]. Both kinds together
/// stay within the higher of the two limits.
#[derive(Debug, Default)]
pub(crate) struct RateLimit {
    /// Zero is no limit.
    bytes_per_second: u64,
    others_bytes_per_second: AtomicU64,
    /// For each budget, the time at which its rate will have covered all admitted bytes.
    snapshots_paid_at: Mutex<Option<Instant>>,
    others_paid_at: Mutex<Option<Instant>>,
    total_paid_at: Mutex<Option<Instant>>,
}

impl RateLimit {
    pub(crate) fn new(bytes_per_second: u64) -> RateLimit {
        RateLimit {
            bytes_per_second,
            ..RateLimit::default()
        }
    }

    /// Waits until `bytes` of a snapshot may be sent. Callers are admitted in order.
    pub(super) async fn admit(&self, bytes: usize) {
        admit(&self.snapshots_paid_at, bytes, self.bytes_per_second).await;
        self.admit_to_total(bytes).await;
    }

    async fn admit_to_total(&self, bytes: usize) {
        if self.bytes_per_second > 0 {
            let others = self.others_bytes_per_second.load(Ordering::Relaxed);
            admit(
                &self.total_paid_at,
                bytes,
                others.max(self.bytes_per_second),
            )
            .await;
        }
    }
}

/// The limit that a node's copies other than snapshots share.
#[derive(Debug)]
pub struct CopyRate {
    node: Arc<RateLimit>,
    bytes_per_second: u64,
}

impl CopyRate {
    pub(crate) fn new(node: Arc<RateLimit>, bytes_per_second: u64) -> CopyRate {
        let others = &node.others_bytes_per_second;
        others.store(bytes_per_second, Ordering::Relaxed);
        CopyRate {
            node,
            bytes_per_second,
        }
    }

    /// Returns the time that `bytes` take at this rate.
    pub fn duration(&self, bytes: usize) -> Duration {
        cost(bytes, self.bytes_per_second)
    }

    /// Waits until `bytes` may be sent. Callers are admitted in order.
    pub async fn admit(&self, bytes: usize) {
        admit(&self.node.others_paid_at, bytes, self.bytes_per_second).await;
        self.node.admit_to_total(bytes).await;
    }
}

fn cost(bytes: usize, bytes_per_second: u64) -> Duration {
    match bytes_per_second {
        0 => Duration::ZERO,
        rate => Duration::from_secs_f64(bytes as f64 / rate as f64),
    }
}

async fn admit(paid_at: &Mutex<Option<Instant>>, bytes: usize, bytes_per_second: u64) {
    let now = Instant::now();
    let start = {
        let mut paid_at = paid_at.lock().expect("the mutex is not poisoned");
        let start = paid_at.map_or(now, |paid_at| paid_at.max(now));
        *paid_at = Some(start + cost(bytes, bytes_per_second));
        start
    };
    let delay = (start - now).saturating_sub(BURST);
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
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
        let (unlimited, started) = (RateLimit::new(0), Instant::now());
        for _ in 0..2 {
            unlimited.admit(1 << 30).await;
        }
        assert_eq!(started.elapsed(), Duration::ZERO);
    }

    /// Returns the seconds in which a node sends two moves of 4 MiB each, and a snapshot. The rates are in MiB/s.
    async fn seconds(move_rate: u64, snapshot_rate: u64, snapshot_mib: usize) -> u64 {
        let (node, started) = (
            Arc::new(RateLimit::new(snapshot_rate << 20)),
            Instant::now(),
        );
        let copy = || async {
            let rate = CopyRate::new(node.clone(), move_rate << 20);
            for _ in 0..64 {
                rate.admit(64 << 10).await;
            }
        };
        let snapshot = async {
            for _ in 0..16 * snapshot_mib {
                node.admit(64 << 10).await;
            }
        };
        tokio::join!(copy(), copy(), snapshot);
        started.elapsed().as_secs_f64().round() as u64
    }

    #[tokio::test(start_paused = true)]
    async fn moves_share_their_limit_and_all_copies_share_the_higher_one() {
        assert_eq!(seconds(1, 8, 0).await, 8);
        assert_eq!(seconds(1, 0, 100).await, 8);
        assert_eq!(seconds(1, 1, 4).await, 12);
        assert_eq!(seconds(4, 1, 0).await, 2);
        assert_eq!(seconds(4, 1, 3).await, 3);
    }
}
