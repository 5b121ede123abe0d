//! The decision which forced work is due. This module has no clock and no disk: time and sizes are parameters.
//!
//! Two rules protect writes. Deletes must pay for a job: its threshold grows with the data that it rewrites. Each step also
//! waits for a multiple of the previous step's duration, which bounds the share of time that forced work takes.

use super::blob_policy::BlobStep;
use super::deletions::{Deletions, KeySpan, PREFIXES_MAX, Prefix, Ranges};
use crate::Space;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The idle time after which deletes count as paused.
const PAUSED_AFTER: Duration = Duration::from_secs(1);
/// Freed bytes wait at most this long for a pause.
const FREED_DELAY_MAX: Duration = Duration::from_secs(20);
/// The log is idle after this time without a purge and with a write rate below [`LOG_QUIET_BYTES_PER_SECOND`].
const LOG_QUIET_AFTER: Duration = Duration::from_secs(5);
const LOG_QUIET_BYTES_PER_SECOND: f64 = 256.0 * 1024.0;
/// The interval at which blob files are examined.
const BLOBS_EVERY: Duration = Duration::from_secs(1);
/// The delay of a step that has failed or lacks disk space.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// A space is compacted when dead data reaches this fraction of its tables.
const DEAD_DIVISOR: u64 = 4;

/// Fewer tombstones add only a fraction of a millisecond to a scan.
const TOMBSTONES_MIN: u64 = 1000;
/// The number of deletes that pays for one prompt compaction.
const BURST_TOMBSTONES: u64 = 20_000;
/// The number of tombstones that is compacted even though the deletes continue.
const CHURN_TOMBSTONES: u64 = 100_000;
/// A span with more table bytes for each tombstone consists mostly of live keys.
const BYTES_PER_TOMBSTONE_MAX: u64 = 16 << 10;

/// The size statistics of a store that the policy uses.
pub(super) trait Sizes {
    fn table_bytes(&self, space: Space) -> u64;
    /// The table bytes between the bounds of a span.
    fn span_bytes(&self, space: Space, span: &KeySpan) -> u64;
    fn blob_bytes(&self) -> u64;
    fn wal_bytes(&self) -> u64;
    /// The step of blob garbage collection that is due.
    fn blob_step(&self) -> Option<BlobStep>;
}

/// The cause of a job, in order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    /// Many keys of a vnode were deleted, and the deletes have paused.
    Burst,
    /// A range of the state was deleted.
    Range,
    /// Much of the state was freed, and the deletes have paused.
    Freed,
    /// Logs were purged, and they are quiet now.
    Log,
    /// Blob files hold much garbage.
    Blobs,
    /// The store was opened, so the tombstones in its tables are uncounted.
    Survey,
    /// Much of the state was freed, and the deletes continue.
    Retention,
    /// Very many keys of a vnode were deleted, and the deletes continue.
    Churn,
    /// Some keys of a vnode were deleted, and the deletes have paused.
    Trickle,
}

impl Reason {
    const ALL: [Reason; 9] = [
        Reason::Burst,
        Reason::Range,
        Reason::Freed,
        Reason::Log,
        Reason::Blobs,
        Reason::Survey,
        Reason::Retention,
        Reason::Churn,
        Reason::Trickle,
    ];

    /// The pause before a step, as a multiple of the previous step's duration.
    fn pause_factor(self) -> u32 {
        match self {
            Reason::Burst => 2,
            Reason::Range | Reason::Freed | Reason::Log | Reason::Blobs => 3,
            Reason::Survey => 5,
            Reason::Retention => 10,
            Reason::Churn => 30,
            Reason::Trickle => 100,
        }
    }
}

/// Forced work, which runs in steps.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Job {
    /// Compacts sorted spans.
    Compact(Space, Vec<KeySpan>),
    /// Flushes both spaces, which deletes the write-ahead log.
    Flush,
    CollectBlobs(BlobStep),
    /// Searches the current keys from this key on for long runs of tombstones, and compacts them.
    Survey(Vec<u8>),
}

/// The result of a step.
#[derive(Debug, PartialEq)]
pub(super) enum JobOutcome {
    Done,
    /// The rest of the job.
    Continue(Job),
    /// The step has failed or lacks disk space. A job that is not returned is planned again.
    Retry(Option<Job>),
}

/// The point deletes under one prefix.
struct Tombstones {
    /// The deletes since the last compaction, and their span.
    count: u64,
    span: Option<KeySpan>,
    /// The count at which a compaction is considered.
    count_min: u64,
    /// The deletes that have not yet paid for a compaction.
    credit: u64,
    last_delete: Duration,
}

/// The state of the decision. Times are durations since the store was opened.
pub(super) struct ReclaimPolicy {
    /// The minimum amount of dead data that starts a job.
    bytes_min: u64,
    tombstones: BTreeMap<Prefix, Tombstones>,
    freed_bytes: u64,
    last_freed: Duration,
    /// The time at which the freed bytes reached their threshold.
    freed_due: Option<Duration>,
    ranges: [Ranges; Space::ALL.len()],
    /// Whether a purge has followed the last flush, and the last examination, of the logs.
    is_purge_unflushed: bool,
    is_purge_unexamined: bool,
    last_log_activity: Duration,
    last_observed: Duration,
    /// The unfinished jobs, at most one for each reason.
    jobs: BTreeMap<Reason, Job>,
    not_before: BTreeMap<Reason, Duration>,
    running: Option<Reason>,
    last_step: Range<Duration>,
}

impl ReclaimPolicy {
    pub(super) fn new(bytes_min: u64) -> ReclaimPolicy {
        ReclaimPolicy {
            bytes_min,
            tombstones: BTreeMap::new(),
            freed_bytes: 0,
            last_freed: Duration::ZERO,
            freed_due: None,
            ranges: Default::default(),
            is_purge_unflushed: false,
            is_purge_unexamined: false,
            last_log_activity: Duration::ZERO,
            last_observed: Duration::ZERO,
            jobs: BTreeMap::from([(Reason::Survey, Job::Survey(Vec::new()))]),
            not_before: BTreeMap::from([(Reason::Survey, PAUSED_AFTER)]),
            running: None,
            last_step: Duration::ZERO..Duration::ZERO,
        }
    }

    /// Records the deletes and the logged bytes since the last call.
    pub(super) fn observe(&mut self, now: Duration, mut deletions: Deletions, logged_bytes: u64) {
        let interval = now - std::mem::replace(&mut self.last_observed, now);
        if logged_bytes as f64 > LOG_QUIET_BYTES_PER_SECOND * interval.as_secs_f64() {
            self.last_log_activity = now;
        }
        if deletions.freed_bytes > 0 {
            self.freed_bytes += deletions.freed_bytes;
            self.last_freed = now;
        }
        for space in Space::ALL {
            for span in deletions.ranges[space as usize].take() {
                self.ranges[space as usize].add(span);
                if space == Space::Log {
                    (self.is_purge_unflushed, self.is_purge_unexamined) = (true, true);
                    self.last_log_activity = now;
                }
            }
        }
        for (prefix, (count, span)) in deletions.tombstones {
            self.count_tombstones(now, prefix, count, span);
        }
    }

    fn count_tombstones(&mut self, now: Duration, prefix: Prefix, count: u64, span: KeySpan) {
        if self.tombstones.len() >= PREFIXES_MAX && !self.tombstones.contains_key(&prefix) {
            let mut counts: Vec<_> = self.tombstones.values().map(|known| known.count).collect();
            let median = *counts.select_nth_unstable(PREFIXES_MAX / 2).1;
            self.tombstones.retain(|_, known| known.count > median);
        }
        let known = self.tombstones.entry(prefix).or_insert(Tombstones {
            count: 0,
            span: None,
            count_min: TOMBSTONES_MIN,
            credit: 0,
            last_delete: now,
        });
        known.count += count;
        known.credit = (known.credit + count).min(CHURN_TOMBSTONES);
        known.last_delete = now;
        let covered = known.span.get_or_insert_with(|| span.clone());
        covered.cover(&span.first, &span.last);
    }

    /// The job whose next step is due. [`finish`](Self::finish) must follow.
    pub(super) fn next(&mut self, now: Duration, sizes: &impl Sizes) -> Option<Job> {
        let Range { start, end } = self.last_step;
        for reason in Reason::ALL {
            let is_delayed = self.not_before.get(&reason).is_some_and(|at| now < *at);
            if is_delayed || now < end + (end - start) * reason.pause_factor() {
                continue;
            }
            let unfinished = self.jobs.remove(&reason);
            if let Some(job) = unfinished.or_else(|| self.plan(reason, now, sizes)) {
                self.running = Some(reason);
                return Some(job);
            }
        }
        None
    }

    /// Records the time span and the outcome of a step.
    pub(super) fn finish(&mut self, step: Range<Duration>, outcome: JobOutcome) {
        let Some(reason) = self.running.take() else {
            return;
        };
        let rest = match outcome {
            JobOutcome::Done => None,
            JobOutcome::Continue(job) => Some(job),
            JobOutcome::Retry(job) => {
                self.not_before.insert(reason, step.end + RETRY_AFTER);
                job
            }
        };
        self.jobs.extend(rest.map(|job| (reason, job)));
        self.last_step = step;
    }

    fn plan(&mut self, reason: Reason, now: Duration, sizes: &impl Sizes) -> Option<Job> {
        match reason {
            Reason::Burst | Reason::Churn | Reason::Trickle => {
                self.plan_tombstones(reason, now, sizes)
            }
            Reason::Range => self.plan_ranges(sizes),
            Reason::Freed | Reason::Retention => self.plan_freed(reason, now, sizes),
            Reason::Log => self.plan_log(now, sizes),
            Reason::Blobs => {
                self.not_before.insert(reason, now + BLOBS_EVERY);
                sizes.blob_step().map(Job::CollectBlobs)
            }
            Reason::Survey => None,
        }
    }

    fn plan_tombstones(
        &mut self,
        reason: Reason,
        now: Duration,
        sizes: &impl Sizes,
    ) -> Option<Job> {
        let mut spans = Vec::new();
        for known in self.tombstones.values_mut() {
            if known.reason(now) != Some(reason) {
                continue;
            }
            let bytes_max = known.count * BYTES_PER_TOMBSTONE_MAX;
            match known
                .span
                .take_if(|span| sizes.span_bytes(Space::State, span) <= bytes_max)
            {
                Some(span) => {
                    spans.push(span);
                    known.credit = known.credit.saturating_sub(BURST_TOMBSTONES);
                    (known.count, known.count_min) = (0, TOMBSTONES_MIN);
                }
                None => known.count_min = 2 * known.count,
            }
        }
        self.compaction(spans, sizes)
    }

    /// Compacts deleted ranges that may hold much data. Tables do not show how many blob bytes a range refers to.
    fn plan_ranges(&mut self, sizes: &impl Sizes) -> Option<Job> {
        let mut spans = self.ranges[Space::State as usize].take();
        spans.retain(|span| {
            sizes.span_bytes(Space::State, span) + sizes.blob_bytes() >= self.bytes_min
        });
        self.compaction(spans, sizes)
    }

    /// A job for spans of the state. Each compaction rewrites the upper levels, so spans that lie close together share one.
    fn compaction(&self, mut spans: Vec<KeySpan>, sizes: &impl Sizes) -> Option<Job> {
        spans.sort();
        spans.dedup_by(|next, span| {
            let is_close = next.first <= span.last
                || sizes.span_bytes(Space::State, &KeySpan::new(&span.last, &next.first))
                    <= 8 * self.bytes_min;
            if is_close {
                span.cover(&next.first, &next.last);
            }
            is_close
        });
        (!spans.is_empty()).then_some(Job::Compact(Space::State, spans))
    }

    fn plan_freed(&mut self, reason: Reason, now: Duration, sizes: &impl Sizes) -> Option<Job> {
        if self.freed_bytes < self.bytes_min
            || self.freed_bytes < sizes.table_bytes(Space::State) / DEAD_DIVISOR
        {
            return None;
        }
        let due = *self.freed_due.get_or_insert(now);
        let is_ready = match reason == Reason::Freed {
            true => now >= self.last_freed + PAUSED_AFTER,
            false => now >= due + FREED_DELAY_MAX,
        };
        if !is_ready {
            return None;
        }
        (self.freed_bytes, self.freed_due) = (0, None);
        // The new job covers the rest of a slower one.
        self.jobs.remove(&Reason::Retention);
        Some(Job::Compact(Space::State, vec![KeySpan::all()]))
    }

    /// Waits for quiet logs: under load RocksDB drops purged entries itself, and forced work would rewrite the live ones.
    fn plan_log(&mut self, now: Duration, sizes: &impl Sizes) -> Option<Job> {
        if now < self.last_log_activity + LOG_QUIET_AFTER {
            return None;
        }
        if std::mem::take(&mut self.is_purge_unflushed) && sizes.wal_bytes() >= self.bytes_min {
            return Some(Job::Flush);
        }
        if !std::mem::take(&mut self.is_purge_unexamined) {
            return None;
        }
        let purged = &mut self.ranges[Space::Log as usize];
        let dead = purged
            .spans()
            .iter()
            .map(|span| sizes.span_bytes(Space::Log, span));
        if dead.sum::<u64>()
            < self
                .bytes_min
                .max(sizes.table_bytes(Space::Log) / DEAD_DIVISOR)
        {
            return None;
        }
        purged.take();
        Some(Job::Compact(Space::Log, vec![KeySpan::all()]))
    }
}

impl Tombstones {
    fn reason(&self, now: Duration) -> Option<Reason> {
        if self.count < self.count_min {
            return None;
        }
        match now >= self.last_delete + PAUSED_AFTER {
            true if self.credit >= BURST_TOMBSTONES => Some(Reason::Burst),
            true => Some(Reason::Trickle),
            false => (self.count >= CHURN_TOMBSTONES).then_some(Reason::Churn),
        }
    }
}
