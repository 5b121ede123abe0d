//! Admission control for the scans of a node.
//!
//! ```text
//!  short reads on a thread ────────────────────────────▶ threads
//!  long listings ────────▶ FIFO queue ─▶ pause if busy ─▶ threads
//!  history and replays ──▶ FIFO queue ─▶ pause if busy ─▶ threads
//! ```
//!
//! Each class has its own threads, so a watch that catches up never waits for a listing. A node is *busy* while it
//! serves writes or point reads. A scan on a busy node is charged twice its duration plus a cost per response byte, and
//! scans wait while the charges exceed a burst allowance. The cost per byte accounts for the later work on async
//! workers: links, the router's merge and protocol encoding.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use caucus_api::Failure;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::Options;
use crate::metrics::Meters;

/// A node is busy for this long after a write or a point read.
const BUSY_WINDOW: Duration = Duration::from_millis(250);
/// The maximum number of waiting scans per class.
const WAITING_MAX: u32 = 4096;
/// The maximum duration charged for one scan, so that a very long scan does not make the whole queue time out.
const CHARGE_MAX: Duration = Duration::from_millis(500);
/// A queued scan is rejected up to this long before its deadline, so that the error arrives before the caller's
/// timeout.
const MARGIN_MAX: Duration = Duration::from_millis(100);
/// The maximum number of long listings whose later pages are recognized.
const PAGED_MAX: usize = 256;

/// The scheduling class of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// On an async worker.
    Inline,
    /// On a blocking thread, without pacing.
    Short,
    /// A listing that exceeded the inline budget.
    Listing,
    /// The history of a key, or a replay for a watch.
    History,
}

/// The pacing of one class, for each core that scans may use.
#[derive(Debug, Clone, Copy)]
struct Rate {
    bytes_per_second: u32,
    /// The minimum time between two starts. It keeps scans from starting together before their cost is known.
    gap: Duration,
    /// The pause that may accumulate before a scan waits.
    burst: Duration,
}

const LISTINGS: Rate = Rate {
    bytes_per_second: 128 << 20,
    gap: Duration::from_millis(8),
    // One request may take a count and a few pages.
    burst: Duration::from_millis(150),
};
/// The rate limit for history scans. It must exceed any write rate, or a watch would never catch up.
const HISTORY: Rate = Rate {
    bytes_per_second: 512 << 20,
    gap: Duration::ZERO,
    burst: Duration::from_millis(10),
};

/// The scan budget that all groups of a node share.
pub(crate) struct Scans {
    short: Arc<Semaphore>,
    listings: Arc<ScanQueue>,
    history: Arc<ScanQueue>,
    foreground: Arc<Foreground>,
    paged: Mutex<VecDeque<u64>>,
    /// Held during a scan for size samples, so that a node runs one at a time.
    pub(crate) sampling: tokio::sync::Mutex<()>,
}

impl Scans {
    pub(crate) fn new(options: &Options, meters: &Arc<Meters>) -> Scans {
        let foreground = Arc::new(Foreground::default());
        let queue = |rate, rejection| {
            Arc::new(ScanQueue {
                rate,
                rejection,
                cores: options.scan_cores.max(1),
                threads_max: u32::try_from(options.long_reads_max.max(1)).unwrap_or(u32::MAX),
                threads: Arc::new(Semaphore::new(options.long_reads_max)),
                head: tokio::sync::Mutex::new(()),
                waiting: AtomicU32::new(0),
                pace: Mutex::default(),
                foreground: foreground.clone(),
                meters: meters.clone(),
            })
        };
        Scans {
            short: Arc::new(Semaphore::new(options.long_reads_max)),
            listings: queue(LISTINGS, Failure::too_many_listings()),
            history: queue(HISTORY, Failure::Busy("history reads".to_owned())),
            foreground,
            paged: Mutex::default(),
            sampling: tokio::sync::Mutex::default(),
        }
    }

    /// Records a write or a point read.
    pub(crate) fn note_foreground(&self) {
        self.foreground.note();
    }

    /// Records the highest revision of a replica. An increase reveals writes that a follower applies.
    pub(crate) fn note_revision(&self, revision: u64) {
        let highest = &self.foreground.revision;
        if highest.fetch_max(revision, Ordering::Relaxed) < revision {
            self.foreground.note();
        }
    }

    /// Waits for a thread, without pacing.
    pub(crate) async fn admit_short(&self) -> Permit {
        Permit {
            _thread: acquire(&self.short).await,
            charge: None,
            bytes: 0,
        }
    }

    /// Waits until a read may run. Dropping the future leaves the queue.
    pub(crate) async fn admit(&self, class: Class, deadline: Instant) -> Result<Permit, Failure> {
        match class {
            Class::Inline | Class::Short => timeout_at(deadline, self.admit_short())
                .await
                .map_err(|_| Failure::Deadline { unknown: false }),
            Class::Listing => self.listings.admit(deadline).await,
            Class::History => self.history.admit(deadline).await,
        }
    }

    /// Remembers a long listing that has further pages.
    pub(crate) fn note_paged(&self, listing: impl Hash) {
        let (hash, mut paged) = (hash(listing), lock(&self.paged));
        if !paged.contains(&hash) {
            paged.truncate(PAGED_MAX - 1);
            paged.push_front(hash);
        }
    }

    /// Whether an earlier page of a listing was long. An inline attempt at the next page would be wasted.
    pub(crate) fn is_paged(&self, listing: impl Hash) -> bool {
        let hash = hash(listing);
        lock(&self.paged).contains(&hash)
    }
}

/// A permit to run one read. Dropping it charges the read's cost.
pub(crate) struct Permit {
    _thread: OwnedSemaphorePermit,
    /// The queue to charge, and the start of the scan.
    charge: Option<(Arc<ScanQueue>, Instant)>,
    /// The size of the response.
    pub(crate) bytes: usize,
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some((queue, start)) = &self.charge {
            queue.charge(start.elapsed(), self.bytes);
        }
    }
}

/// Detects foreground requests. Their path reads no clock and rarely writes to the shared flag.
#[derive(Default)]
struct Foreground {
    is_seen: AtomicBool,
    revision: AtomicU64,
    busy_until: Mutex<Option<Instant>>,
}

impl Foreground {
    fn note(&self) {
        if !self.is_seen.load(Ordering::Relaxed) {
            self.is_seen.store(true, Ordering::Relaxed);
        }
    }

    fn is_busy(&self, now: Instant) -> bool {
        let mut until = lock(&self.busy_until);
        if self.is_seen.swap(false, Ordering::Relaxed) {
            *until = Some(now + BUSY_WINDOW);
        }
        until.is_some_and(|until| now < until)
    }
}

/// The scans of one class.
struct ScanQueue {
    rate: Rate,
    rejection: Failure,
    cores: u32,
    threads_max: u32,
    threads: Arc<Semaphore>,
    /// Held by the first scan of the queue. Tokio's mutex is fair.
    head: tokio::sync::Mutex<()>,
    waiting: AtomicU32,
    pace: Mutex<ScanPace>,
    foreground: Arc<Foreground>,
    meters: Arc<Meters>,
}

#[derive(Default)]
struct ScanPace {
    last_start: Option<Instant>,
    /// The end of the pause that finished scans have incurred.
    pause_end: Option<Instant>,
    /// The moving average of the time by which one scan delays the queue.
    delay: Duration,
}

impl ScanQueue {
    async fn admit(self: &Arc<Self>, deadline: Instant) -> Result<Permit, Failure> {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(Failure::Deadline { unknown: false });
        }
        let (_place, ahead) = ScanQueueSlot::take(self);
        let expected = lock(&self.pace).delay * ahead;
        let give_up = deadline - (left / 10).min(MARGIN_MAX);
        if ahead < WAITING_MAX
            && expected <= left
            && let Ok(permit) = timeout_at(give_up, self.turn()).await
        {
            self.meters.scans_admitted.increment(1);
            return Ok(permit);
        }
        self.meters.scans_rejected.increment(1);
        Err(self.rejection.clone())
    }

    async fn turn(self: &Arc<Self>) -> Permit {
        let _head = self.head.lock().await;
        let thread = acquire(&self.threads).await;
        // A scan that finishes during the sleep extends the pause.
        while let Some(start) = self.postponed_to(Instant::now()) {
            sleep_until(start).await;
        }
        let now = Instant::now();
        lock(&self.pace).last_start = Some(now);
        Permit {
            _thread: thread,
            charge: Some((self.clone(), now)),
            bytes: 0,
        }
    }

    /// Returns the earliest start of the next scan, or `None` if it may start now.
    fn postponed_to(&self, now: Instant) -> Option<Instant> {
        if !self.foreground.is_busy(now) {
            return None;
        }
        let (pace, gap) = (lock(&self.pace), self.rate.gap / self.cores);
        let gap_end = pace.last_start.map(|start| start + gap);
        let pause_end = pace
            .pause_end
            .and_then(|end| end.checked_sub(self.rate.burst));
        gap_end.max(pause_end).filter(|start| *start > now)
    }

    fn charge(&self, elapsed: Duration, bytes: usize) {
        let (now, elapsed) = (Instant::now(), elapsed.min(CHARGE_MAX));
        let is_busy = self.foreground.is_busy(now);
        let mut pace = lock(&self.pace);
        let mut delay = elapsed / self.threads_max;
        if is_busy {
            let seconds = bytes as f64 / f64::from(self.rate.bytes_per_second);
            let pause = (2 * elapsed + Duration::from_secs_f64(seconds)) / self.cores;
            pace.pause_end = Some(pace.pause_end.map_or(now, |end| end.max(now)) + pause);
            delay = delay.max(pause);
        }
        pace.delay = (pace.delay * 7 + delay) / 8;
    }
}

/// Counts a scan as waiting until it is dropped.
struct ScanQueueSlot<'a>(&'a ScanQueue);

impl ScanQueueSlot<'_> {
    /// Joins the queue and returns the number of scans ahead.
    fn take(queue: &ScanQueue) -> (ScanQueueSlot<'_>, u32) {
        queue.meters.scans_waiting.increment(1.0);
        (
            ScanQueueSlot(queue),
            queue.waiting.fetch_add(1, Ordering::Relaxed),
        )
    }
}

impl Drop for ScanQueueSlot<'_> {
    fn drop(&mut self) {
        self.0.meters.scans_waiting.decrement(1.0);
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn acquire(threads: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    let acquired = threads.clone().acquire_owned().await;
    acquired.expect("the semaphore is never closed")
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}

#[cfg(test)]
#[path = "scans_tests.rs"]
mod tests;
