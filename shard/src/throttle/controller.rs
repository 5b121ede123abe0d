//! Decides which share of the time background work may use. The caller supplies all times.
//!
//! Without background work, the controller learns the usual latency of foreground requests. During background work, a
//! request that takes much longer cuts the share by a factor, and other requests raise it linearly (AIMD). The limit is
//! relative, so that slow disks, long links or a saturated node do not throttle work that adds no delay.

use std::time::Duration;

use tokio::time::Instant;

/// A node is busy for this long after a foreground request.
pub(crate) const BUSY_WINDOW: Duration = Duration::from_millis(250);
/// Background work counts as running for this long after a step, which covers its pauses and the flushes that it causes.
pub(super) const BACKGROUND_WINDOW: Duration = Duration::from_secs(2);
/// The share with which background work starts.
const SHARE_INITIAL: f64 = 0.5;
/// The factor by which a delayed request cuts the share.
const BACKOFF_FACTOR: f64 = 0.7;
/// The minimum time between two cuts, because one stall delays many requests.
const BACKOFF_INTERVAL: Duration = Duration::from_millis(100);
/// The increase of the share per second. It balances one or two cuts per second.
const RISE_PER_SECOND: f64 = 0.2;
/// A request is delayed if it exceeds the usual latency by half, and by at least this time.
const TOLERANCE_MIN: Duration = Duration::from_millis(5);
/// The number of recent requests that determine the usual latency.
const SMOOTHING: u32 = 64;

/// The kinds of foreground requests. Each has its own usual latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Foreground {
    Write,
    PointRead,
}

/// Determines the minimum share of background work, so that no foreground load can starve it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// Bulk work, which may take longer.
    Low,
    /// Work that must meet a client's time limit, or catch up with the writes.
    High,
}

impl Urgency {
    fn share_min(self) -> f64 {
        match self {
            Urgency::Low => 0.25,
            Urgency::High => 2.0 / 3.0,
        }
    }
}

/// The moving mean and deviation of a latency, as TCP estimates its round trip time (RFC 6298).
#[derive(Debug, Default)]
struct UsualLatency(Option<(Duration, Duration)>);

impl UsualLatency {
    fn add(&mut self, latency: Duration) {
        let smooth = |old: Duration, new| (old * (SMOOTHING - 1) + new) / SMOOTHING;
        self.0 = Some(match self.0 {
            None => (latency, latency / 2),
            Some((mean, deviation)) => (
                smooth(mean, latency),
                smooth(deviation, mean.abs_diff(latency)),
            ),
        });
    }

    /// Returns the latency above which a request counts as delayed.
    fn limit(&self) -> Duration {
        let (mean, deviation) = self.0.unwrap_or_default();
        let usual = mean + 4 * deviation;
        usual + TOLERANCE_MIN.max(usual / 2)
    }
}

/// The state of a node's throttle.
#[derive(Debug, Default)]
pub(super) struct ShareController {
    /// Valid once background work has started.
    share: f64,
    /// The share of the latest background step, or `None` if it ran at full speed.
    pub(super) granted: Option<f64>,
    writes: UsualLatency,
    point_reads: UsualLatency,
    revision: u64,
    last_request: Option<Instant>,
    last_observation: Option<Instant>,
    last_background: Option<Instant>,
    last_backoff: Option<Instant>,
}

impl ShareController {
    /// Records a foreground request whose latency is unknown.
    pub(super) fn note_request(&mut self, now: Instant) {
        self.last_request = Some(now);
    }

    /// Records the highest revision of a replica.
    pub(super) fn note_revision(&mut self, revision: u64, now: Instant) {
        if revision > self.revision {
            self.revision = revision;
            self.note_request(now);
        }
    }

    /// Records that background work is running.
    pub(super) fn note_background(&mut self, now: Instant) {
        if !is_recent(self.last_background, BACKGROUND_WINDOW, now) {
            self.share = SHARE_INITIAL;
        }
        self.last_background = Some(now);
    }

    /// Whether the controller needs another latency: continuously during background work, and otherwise once per interval.
    pub(super) fn needs_sample(&self, now: Instant) -> bool {
        is_recent(self.last_background, BACKGROUND_WINDOW, now)
            || !is_recent(self.last_observation, BACKOFF_INTERVAL, now)
    }

    /// Records the latency of a request that has just ended. Returns whether background work must back off.
    pub(super) fn observe(&mut self, kind: Foreground, latency: Duration, now: Instant) -> bool {
        self.note_request(now);
        let previous = self.last_observation.replace(now).unwrap_or(now);
        let usual = match kind {
            Foreground::Write => &mut self.writes,
            Foreground::PointRead => &mut self.point_reads,
        };
        // Background work may never pause, so the first request counts in any case.
        if usual.0.is_none() || !is_recent(self.last_background, BACKGROUND_WINDOW, now) {
            // Samples of reads can be so rare that one outlier would raise the limit for half a minute.
            let is_capped = kind == Foreground::PointRead && usual.0.is_some();
            usual.add(match is_capped {
                true => latency.min(usual.limit()),
                false => latency,
            });
            return false;
        }
        if latency <= usual.limit() {
            // One request says nothing about a long time without requests.
            let passed = now.saturating_duration_since(previous).min(BUSY_WINDOW);
            self.share = (self.share + RISE_PER_SECOND * passed.as_secs_f64()).min(1.0);
            return false;
        }
        if is_recent(self.last_backoff, BACKOFF_INTERVAL, now) {
            return false;
        }
        self.last_backoff = Some(now);
        self.share = (self.share * BACKOFF_FACTOR).max(Urgency::Low.share_min());
        true
    }

    /// Returns the share of the running background work, or 1 if there is none.
    pub(super) fn current_share(&self, now: Instant) -> f64 {
        let is_running = is_recent(self.last_background, BACKGROUND_WINDOW, now);
        self.granted.filter(|_| is_running).unwrap_or(1.0)
    }

    /// Returns the share of background work, or `None` if the node is idle.
    pub(super) fn share(&self, urgency: Urgency, now: Instant) -> Option<f64> {
        let is_busy = is_recent(self.last_request, BUSY_WINDOW, now);
        is_busy.then(|| self.share.max(urgency.share_min()))
    }
}

fn is_recent(event: Option<Instant>, window: Duration, now: Instant) -> bool {
    event.is_some_and(|event| now < event + window)
}
