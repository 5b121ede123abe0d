//! Admission control for the scans of a node.
//!
//! ```text
//!  reads of many vnodes ─▶ FIFO queue ──────────────────▶ threads
//!  deferred listings ────▶ FIFO queue ──────────────────▶ threads
//!  long listings ────────▶ FIFO queue ─▶ pause if busy ─▶ threads
//!  history and replays ──▶ FIFO queue ─▶ pause if busy ─▶ threads
//! ```
//!
//! Each class has its own threads, so a watch that catches up never waits for a listing. On a busy node, a scan
//! is charged its duration plus a cost per response byte, divided by the [throttle's](crate::throttle) share, and scans
//! wait while the charges exceed a burst allowance. The cost per byte accounts for the later work on async workers:
//! links, the router's merge and protocol encoding.
//!
//! A full page delays all requests behind it, on the CPU and on its link. While many listings wait, they therefore get
//! short pages. The additional round trips cost no throughput then, because the queue is the bottleneck.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_api::Failure;
use caucus_api::shard::List;
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicU32, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::Options;
use crate::metrics::Meters;
use crate::short_scans::ShortScans;
use crate::throttle::{BUSY_WINDOW, Throttle, Urgency};

/// The maximum number of waiting scans per class.
const WAITING_MAX: u32 = 4096;
/// The maximum duration charged for one scan, so that a very long scan does not make the whole queue time out.
const CHARGE_MAX: Duration = Duration::from_millis(500);
/// A queued scan is rejected up to this long before its deadline, so that the error arrives before the caller's
/// timeout.
const MARGIN_MAX: Duration = Duration::from_millis(100);
/// The maximum number of long listings whose later pages are recognized.
const PAGED_MAX: usize = 256;
/// From this many waiting listings on, they count as bulk work. Fewer listings, such as those of Kubernetes' API servers,
/// must finish in time under any load.
const CROWD_MIN: u32 = 4;
/// A longer queue gets full pages, so that some of its requests complete before their deadlines.
const SHORT_PAGES_WAITING_MAX: u32 = 32;
/// The size of the keys and values in a short page.
const SHORT_PAGE_BYTES: u32 = 512 << 10;

/// The scheduling class of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// On an async worker.
    Inline,
    /// On an async worker whose round has spent its budget, so only a few records may be read.
    Cheap,
    /// A listing that was not cheap. It runs like a short read, on threads of its own.
    Deferred,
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
    /// The urgency of the class while at least [`CROWD_MIN`] scans wait.
    crowd_urgency: Urgency,
    /// The response bytes that cost one second.
    bytes_per_second: u32,
    /// The minimum time between two starts. It keeps scans from starting together before their cost is known.
    gap: Duration,
    /// The pause that may accumulate before a scan waits.
    burst: Duration,
}

const LISTINGS: Rate = Rate {
    crowd_urgency: Urgency::Low,
    bytes_per_second: 256 << 20,
    gap: Duration::from_millis(4),
    // One request may take a count and a few pages.
    burst: Duration::from_millis(150),
};
/// The rate limit for history scans. It must exceed any write rate, or a watch would never catch up.
const HISTORY: Rate = Rate {
    crowd_urgency: Urgency::High,
    bytes_per_second: 1 << 30,
    gap: Duration::ZERO,
    burst: Duration::from_millis(10),
};

/// The scan budget that all groups of a node share.
pub(crate) struct Scans {
    short: ShortScans,
    pub(crate) deferred: ShortScans,
    listings: Arc<ScanQueue>,
    history: Arc<ScanQueue>,
    paged: Mutex<VecDeque<u64>>,
    /// Held during a scan for size samples, so that a node runs one at a time.
    pub(crate) sampling: tokio::sync::Mutex<()>,
}

impl Scans {
    pub(crate) fn new(options: &Options, throttle: &Arc<Throttle>, meters: &Arc<Meters>) -> Scans {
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
                throttle: throttle.clone(),
                meters: meters.clone(),
            })
        };
        Scans {
            short: ShortScans::new(options.long_reads_max),
            deferred: ShortScans::new(options.long_reads_max),
            listings: queue(LISTINGS, Failure::too_many_listings()),
            history: queue(HISTORY, Failure::Busy("history reads".to_owned())),
            paged: Mutex::default(),
            sampling: tokio::sync::Mutex::default(),
        }
    }

    /// Waits for a thread, without pacing.
    pub(crate) async fn admit_short(&self) -> Permit {
        Permit::unpaced(acquire(&self.short.threads).await)
    }

    /// Waits until a read may run. Dropping the future leaves the queue.
    pub(crate) async fn admit(&self, class: Class, deadline: Instant) -> Result<Permit, Failure> {
        match class {
            Class::Inline | Class::Cheap | Class::Short => {
                self.short.admit(deadline).await.map(Permit::unpaced)
            }
            Class::Deferred => self.deferred.admit(deadline).await.map(Permit::unpaced),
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
    /// Whether a listing should return a short page.
    is_short: bool,
    /// The size of the response.
    pub(crate) bytes: usize,
}

impl Permit {
    fn unpaced(thread: OwnedSemaphorePermit) -> Permit {
        Permit {
            _thread: thread,
            charge: None,
            is_short: false,
            bytes: 0,
        }
    }

    /// Returns the request for a short page, if the node requires one and the sender allows it.
    pub(crate) fn shorten(&self, list: &List) -> Option<List> {
        let is_longer = list.bytes_max == 0 || list.bytes_max > SHORT_PAGE_BYTES;
        (self.is_short && list.may_shorten && is_longer).then(|| List {
            bytes_max: SHORT_PAGE_BYTES,
            ..list.clone()
        })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some((queue, start)) = &self.charge {
            queue.charge(*start, self.bytes);
        }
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
    throttle: Arc<Throttle>,
    meters: Arc<Meters>,
}

#[derive(Default)]
struct ScanPace {
    last_start: Option<Instant>,
    /// The end of the periods that finished scans occupy.
    pause_end: Option<Instant>,
    /// The moving average of the time by which one scan delays the queue.
    delay: Duration,
}

impl ScanQueue {
    async fn admit(self: &Arc<Self>, deadline: Instant) -> Result<Permit, Failure> {
        let arrived = Instant::now();
        let left = deadline.saturating_duration_since(arrived);
        if left.is_zero() {
            return Err(Failure::Deadline { unknown: false });
        }
        let (_place, ahead) = ScanQueueSlot::take(self);
        let expected = lock(&self.pace).delay * ahead;
        let give_up = deadline - (left / 10).min(MARGIN_MAX);
        let cause = if ahead >= WAITING_MAX {
            ShedCause::Full
        } else if expected > left {
            ShedCause::Delay
        } else if let Ok(permit) = timeout_at(give_up, self.turn()).await {
            RequestQueue::Scan.record_delay(arrived.elapsed());
            self.meters.scans_admitted.increment(1);
            return Ok(permit);
        } else {
            ShedCause::Expired
        };
        RequestQueue::Scan.count_shed(cause);
        self.meters.scans_rejected.increment(1);
        Err(self.rejection.clone())
    }

    async fn turn(self: &Arc<Self>) -> Permit {
        let _head = self.head.lock().await;
        let thread = acquire(&self.threads).await;
        // A scan that finishes during the sleep extends the pause, and an idle node ends it.
        while let Some(start) = self.postponed_to(Instant::now()) {
            sleep_until(start.min(Instant::now() + BUSY_WINDOW)).await;
        }
        let now = Instant::now();
        lock(&self.pace).last_start = Some(now);
        let waiting = self.waiting.load(Ordering::Relaxed);
        let is_crowded = (CROWD_MIN..=SHORT_PAGES_WAITING_MAX).contains(&waiting);
        Permit {
            _thread: thread,
            charge: Some((self.clone(), now)),
            is_short: is_crowded && self.share().is_some(),
            bytes: 0,
        }
    }

    /// Returns the share of the time that this class may use, or `None` if the node is idle.
    fn share(&self) -> Option<f64> {
        let urgency = match self.waiting.load(Ordering::Relaxed) >= CROWD_MIN {
            true => self.rate.crowd_urgency,
            false => Urgency::High,
        };
        self.throttle.share(urgency)
    }

    /// Returns the earliest start of the next scan, or `None` if it may start now.
    fn postponed_to(&self, now: Instant) -> Option<Instant> {
        self.share()?;
        let (pace, gap) = (lock(&self.pace), self.rate.gap / self.cores);
        let gap_end = pace.last_start.map(|start| start + gap);
        let pause_end = pace
            .pause_end
            .and_then(|end| end.checked_sub(self.rate.burst));
        gap_end.max(pause_end).filter(|start| *start > now)
    }

    fn charge(&self, start: Instant, bytes: usize) {
        let (elapsed, share) = (start.elapsed().min(CHARGE_MAX), self.share());
        let mut pace = lock(&self.pace);
        let mut delay = elapsed / self.threads_max;
        if let Some(share) = share {
            let seconds = bytes as f64 / f64::from(self.rate.bytes_per_second);
            let period = (elapsed + Duration::from_secs_f64(seconds)).div_f64(share) / self.cores;
            // The period includes the scan itself.
            pace.pause_end = Some(pace.pause_end.map_or(start, |end| end.max(start)) + period);
            delay = delay.max(period);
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
