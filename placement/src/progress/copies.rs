//! The copied and the remaining bytes of rebalancing, and their rate. They live in the placement leader's memory.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use caucus_api::placement::{CopyProgress, CopyReport, RebalanceProgress, Report};

use super::backlog::{CopyBacklog, CopyGoal};
use crate::catalog::Catalog;
use crate::planner::CopyCosts;

/// A new leader has received the sizes of all groups after this time.
pub(crate) const SIZES_KNOWN_AFTER: Duration = Duration::from_secs(11);
/// The rate covers at most this time, so it follows a change of the load and falls to zero during a stall.
const RATE_WINDOW: Duration = Duration::from_secs(30);
/// The rate covers at least this time, because the nodes report once per second.
const RATE_WINDOW_MIN: Duration = Duration::from_secs(2);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct TrackedCopy {
    goal: CopyGoal,
    estimate: u64,
    /// The start of the copy, unless the copy was already running in the tracker's first round.
    since: Option<Duration>,
    /// The last report of the latest sender.
    report: CopyReport,
    /// The bytes of the earlier senders whose copy the latest one continues.
    resumed_bytes: u64,
}

impl TrackedCopy {
    fn take(&mut self, report: CopyReport) {
        if report.sender > self.report.sender {
            self.resumed_bytes = if report.is_resumed { self.copied() } else { 0 };
        }
        if report.sender >= self.report.sender {
            self.report = report;
        }
    }

    fn copied(&self) -> u64 {
        self.resumed_bytes.saturating_add(self.report.bytes)
    }
}

#[derive(Debug, Default)]
pub(crate) struct CopyTracker {
    pub(crate) costs: CopyCosts,
    /// By change number.
    running: BTreeMap<u64, TrackedCopy>,
    /// The size of the copies that have completed since rebalancing was last idle.
    completed_bytes: u64,
    /// The recent totals of copied bytes, each with its time.
    samples: VecDeque<(Duration, u64)>,
    progress: Option<RebalanceProgress>,
    has_earlier_round: bool,
}

impl CopyTracker {
    /// Records a node's report.
    pub(crate) fn take(&mut self, catalog: &Catalog, report: &Report) {
        if let Some(load) = &report.load {
            self.costs.record_ratios(catalog, &load.copy_ratios);
        }
        for reported in &report.copies {
            if let Some(copy) = self.running.get_mut(&reported.change) {
                copy.take(*reported);
            }
        }
    }

    /// Records a round of the controller.
    pub(crate) fn record(&mut self, backlog: &CopyBacklog<'_>) {
        let now = backlog.health.led_for;
        self.follow(backlog, now);
        if backlog.is_idle() {
            (self.completed_bytes, self.progress) = (0, None);
            self.samples.clear();
        } else if now >= SIZES_KNOWN_AFTER {
            self.progress = Some(self.summarize(backlog.queued_bytes, now));
        }
    }

    /// Returns the progress as of the last round, unless rebalancing is idle or its size is unknown.
    pub(crate) fn progress(&self) -> Option<RebalanceProgress> {
        self.progress.clone()
    }

    /// Adds the copies that have started, and removes those that have ended.
    fn follow(&mut self, backlog: &CopyBacklog<'_>, now: Duration) {
        let mut ended = std::mem::take(&mut self.running);
        let since = std::mem::replace(&mut self.has_earlier_round, true).then_some(now);
        for &(change, goal, estimate) in &backlog.running {
            let mut copy = ended.remove(&change).unwrap_or(TrackedCopy {
                goal,
                estimate,
                since,
                report: CopyReport::default(),
                resumed_bytes: 0,
            });
            copy.estimate = estimate;
            self.running.insert(change, copy);
        }
        for (change, copy) in ended {
            if backlog.is_complete(change, copy.goal) {
                // No report covers the last second of a copy, or a replica that catches up from the Raft log.
                let bytes = copy.copied().max(copy.estimate);
                self.completed_bytes += bytes;
                if let Some(took) = copy.since.map(|it| now.saturating_sub(it)) {
                    self.costs.record_copy(copy.goal.kind(), bytes, took);
                }
            }
        }
    }

    fn summarize(&mut self, queued_bytes: u64, now: Duration) -> RebalanceProgress {
        let copies = Vec::from_iter(self.running.iter().map(|(change, copy)| CopyProgress {
            change: *change,
            copied_bytes: copy.copied(),
            remaining_bytes: copy.estimate.saturating_sub(copy.copied()),
        }));
        let (mut copied_bytes, mut remaining_bytes) = (self.completed_bytes, queued_bytes);
        for copy in &copies {
            copied_bytes += copy.copied_bytes;
            remaining_bytes += copy.remaining_bytes;
        }
        let bytes_per_second = self.rate(copied_bytes, now);
        // A copy that has outgrown its estimate has no known end.
        let is_known = bytes_per_second > 0 && remaining_bytes > 0;
        RebalanceProgress {
            copied_bytes,
            remaining_bytes,
            bytes_per_second,
            remaining_seconds: is_known.then(|| remaining_bytes.div_ceil(bytes_per_second)),
            copies,
        }
    }

    /// Records the total of copied bytes, and returns its recent growth per second.
    fn rate(&mut self, copied_bytes: u64, now: Duration) -> u64 {
        let age = |sample: &(Duration, u64)| now.saturating_sub(sample.0);
        // After a rollback, the higher totals would hide the growth.
        self.samples
            .retain(|it| age(it) <= RATE_WINDOW && it.1 <= copied_bytes);
        let last = self.samples.back();
        if last.is_none_or(|it| age(it) >= SAMPLE_INTERVAL) {
            self.samples.push_back((now, copied_bytes));
        }
        let first = self.samples.front().filter(|it| age(it) >= RATE_WINDOW_MIN);
        first.map_or(0, |it| {
            ((copied_bytes - it.1) as f64 / age(it).as_secs_f64()) as u64
        })
    }
}
