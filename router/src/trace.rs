//! Request tracing: the attempts of a request, and the timings that group leaders report for them.

use std::cmp::Reverse;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_api::shard::{Reply, Timing};
use caucus_ring::{ClusterMap, GroupId, NodeId, VnodeRanges};
use caucus_sync::Mutex;
use tokio::time::Instant;

use crate::retry::AttemptError;

/// The maximum number of attempts recorded per request. Later attempts are dropped.
const ATTEMPTS_MAX: usize = 64;
/// The maximum number of lines about attempts in a breakdown.
const LINES_MAX: usize = 8;

tokio::task_local! {
    static TRACE: Arc<Trace>;
}

/// The trace of one request.
#[derive(Debug)]
pub struct Trace {
    begun: Instant,
    /// The minimum duration of a successful attempt that is recorded.
    least: Duration,
    seen: Mutex<TraceLog>,
}

#[derive(Debug, Default)]
struct TraceLog {
    attempts: Vec<Attempt>,
    /// The total time of all attempts, including unrecorded ones, and of the backoff between them.
    took: Duration,
    /// The part of `took` that is backoff.
    backoff: Duration,
    /// The number and the total time of the attempts that are not in `attempts`.
    unrecorded: (u32, Duration),
    /// The start of the first attempt or backoff, and the end of the last.
    span: Option<(Instant, Instant)>,
    call: Option<&'static str>,
    /// The number of groups of the request's widest key range, or 0 if no range spans groups.
    range_groups: usize,
}

impl TraceLog {
    fn add(&mut self, begun: Instant, took: Duration) {
        self.took += took;
        let first = self.span.map_or(begun, |(first, _)| first.min(begun));
        self.span = Some((first, begun + took));
    }

    fn breakdown(&self, took: Option<Duration>) -> String {
        let mut parts = summarize(&self.attempts);
        let (count, unrecorded) = self.unrecorded;
        // Attempts can overlap, so their sum can exceed the time from the first to the last.
        let span = self.span.map(|(first, last)| last - first);
        let inside = self.took.min(span.unwrap_or_default());
        let outside = took.unwrap_or_default().saturating_sub(inside);
        for (name, time) in [
            (&*format!("other attempts ({count})"), unrecorded),
            ("backoff", self.backoff),
            ("outside the groups", outside),
        ] {
            if time.as_millis() > 0 {
                parts.push(format!("{name} {} ms", time.as_millis()));
            }
        }
        if self.range_groups > 0 {
            parts.push(format!("key range spans {} groups", self.range_groups));
        }
        parts.join("; ")
    }
}

/// One attempt of a request to a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// The target group.
    pub group: GroupId,
    /// The target node.
    pub node: NodeId,
    /// The start of the attempt, relative to the start of the request.
    pub begun: Duration,
    /// The time until the router received the response.
    pub took: Duration,
    /// The error label, or `None` if the attempt succeeded.
    pub failure: Option<&'static str>,
    /// The timings measured by the group's leader from receipt of the request, or zeros if it reported none.
    pub timing: Timing,
}

impl Trace {
    /// Starts the trace of a request. Successful attempts shorter than `least` are not recorded.
    pub fn begin(begun: Instant, least: Duration) -> Arc<Trace> {
        Arc::new(Trace {
            begun,
            least,
            seen: Mutex::default(),
        })
    }

    /// Runs `work` and records the attempts that it makes in the current task.
    pub async fn watch<W: Future>(self: &Arc<Trace>, mut work: Pin<&mut W>) -> W::Output {
        // The future is polled in place, because moving it would cost more than the tracing.
        poll_fn(|cx| TRACE.sync_scope(self.clone(), || work.as_mut().poll(cx))).await
    }

    /// Returns the trace of the request that the current task is serving.
    pub fn current() -> Option<Arc<Trace>> {
        TRACE.try_with(Arc::clone).ok()
    }

    /// Names the call of a slow request whose route serves several calls.
    pub fn set_call(&self, call: &'static str) {
        self.lock().call = Some(call);
    }

    /// Returns the name from [`Trace::set_call`].
    pub fn call(&self) -> Option<&'static str> {
        self.lock().call
    }

    /// Returns the attempts recorded so far.
    pub fn attempts(&self) -> Vec<Attempt> {
        self.lock().attempts.clone()
    }

    /// Returns the summed time of all attempts, sequential or concurrent, including backoff. Time spent waiting for a
    /// lock or a watch event is not counted.
    pub fn in_groups(&self) -> Duration {
        self.lock().took
    }

    /// Describes where the request has spent its time. `took` is its latency, or `None` if the time outside the groups is
    /// unknown or intentional.
    pub fn breakdown(&self, took: Option<Duration>) -> String {
        self.lock().breakdown(took)
    }

    fn lock(&self) -> MutexGuard<'_, TraceLog> {
        self.seen.lock().expect("the mutex is not poisoned")
    }
}

/// Returns the duration in microseconds from which a leader should report timings for this task's request, or 0 if the
/// request is not traced.
pub(crate) fn timed_from_us() -> u32 {
    let least = TRACE.try_with(|trace| trace.least.as_micros());
    least.map_or(0, |least| u32::try_from(least).unwrap_or(u32::MAX).max(1))
}

/// Measures the backoff between two attempts until it is dropped.
pub(crate) struct Pause(Instant);

impl Pause {
    pub(crate) fn begin() -> Pause {
        Pause(Instant::now())
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        // Most of the router's background work is not traced.
        _ = TRACE.try_with(|trace| {
            let (took, mut seen) = (self.0.elapsed(), trace.lock());
            seen.add(self.0, took);
            seen.backoff += took;
        });
    }
}

/// Records the number of groups that one key range of the request involves.
pub(crate) fn record_range_groups(groups: usize) {
    if groups > 1 {
        _ = TRACE.try_with(|trace| {
            let mut seen = trace.lock();
            seen.range_groups = seen.range_groups.max(groups);
        });
    }
}

/// Like [`record_range_groups`], for a range that is not yet partitioned by group.
pub(crate) fn record_range(map: &ClusterMap, range: &VnodeRanges) {
    let only = range.vnodes().only();
    if only.is_none_or(|vnode| map.splits().is_split(vnode)) {
        record_range_groups(map.split_by_group(range).len());
    }
}

/// Records an attempt that was sent at `sent_at`.
pub(crate) fn record(
    (group, node): (GroupId, NodeId),
    sent_at: Instant,
    came: Result<&Reply, &AttemptError>,
) {
    _ = TRACE.try_with(|trace| {
        let took = sent_at.elapsed();
        let mut seen = trace.lock();
        seen.add(sent_at, took);
        if took < trace.least && came.is_ok() || seen.attempts.len() >= ATTEMPTS_MAX {
            seen.unrecorded = (
                seen.unrecorded.0.saturating_add(1),
                seen.unrecorded.1 + took,
            );
            return;
        }
        let timing = came.ok().and_then(|reply| reply.timing);
        seen.attempts.push(Attempt {
            group,
            node,
            begun: sent_at.saturating_duration_since(trace.begun),
            took,
            failure: came.err().map(AttemptError::label),
            timing: timing.unwrap_or_default(),
        });
    });
}

/// Returns a line for each kind of attempt, slowest first. Attempts with the same target, error and phases share a line.
fn summarize(attempts: &[Attempt]) -> Vec<String> {
    let kind = |it: &Attempt| (it.group, it.node, it.failure, steps_of(it).len());
    let mut sorted = Vec::from_iter(attempts);
    sorted.sort_by_key(|attempt| (kind(attempt), Reverse(attempt.took)));
    let mut kinds = Vec::from_iter(sorted.chunk_by(|one, other| kind(one) == kind(other)));
    kinds.sort_by_key(|alike| Reverse(alike[0].took));
    let (shown, omitted) = kinds.split_at(kinds.len().min(LINES_MAX));
    let mut lines = Vec::from_iter(shown.iter().map(|alike| describe(alike[0], alike.len())));
    if !omitted.is_empty() {
        lines.push(format!("{} more", omitted.concat().len()));
    }
    lines
}

fn describe(slowest: &Attempt, count: usize) -> String {
    let (group, node, took) = (slowest.group, slowest.node, slowest.took.as_millis());
    let mut line = format!("group {group} at node {node} {took} ms");
    if let Some(failure) = slowest.failure {
        line += &format!(" {failure}");
    }
    let steps = steps_of(slowest).into_iter();
    let steps = Vec::from_iter(steps.map(|(name, us)| format!("{name} {} ms", us / 1000)));
    if !steps.is_empty() {
        line += &format!(" ({})", steps.join(", "));
    }
    if count > 1 {
        line += &format!(", slowest of {count}");
    }
    line
}

/// Returns the phases of an attempt that the leader measured, with their durations in microseconds. The remaining time
/// was spent between nodes.
pub fn steps_of(attempt: &Attempt) -> Vec<(&'static str, u64)> {
    let timing = attempt.timing;
    let [taken, ordered, answered] =
        [timing.taken_us, timing.ordered_us, timing.answered_us].map(u64::from);
    match (taken, ordered) {
        (_, _) if answered == 0 => Vec::new(),
        (0, _) => vec![("answer", answered)],
        (taken, 0) => vec![("confirm", taken), ("read", answered.saturating_sub(taken))],
        (taken, ordered) => vec![
            ("queue", taken),
            ("revision", ordered.saturating_sub(taken)),
            ("log", answered.saturating_sub(ordered)),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn attempt(took_ms: u32, failure: Option<&'static str>, phases_ms: [u32; 3]) -> Attempt {
        let [taken_us, ordered_us, answered_us] = phases_ms.map(|ms| ms * 1000);
        Attempt {
            group: GroupId(3),
            node: NodeId(2),
            begun: Duration::ZERO,
            took: took_ms * MS,
            failure,
            timing: Timing {
                taken_us,
                ordered_us,
                answered_us,
            },
        }
    }

    #[test]
    fn a_batch_has_one_line_and_reports_the_time_outside_the_groups() {
        let (mut log, sent_at) = (TraceLog::default(), Instant::now());
        for took_ms in 64..=71 {
            log.add(sent_at, took_ms * MS);
            log.attempts.push(attempt(took_ms, None, [2, 12, 60]));
        }
        let line = "group 3 at node 2 71 ms (queue 2 ms, revision 10 ms, log 48 ms), slowest of 8";
        assert_eq!(log.breakdown(None), line);
        let breakdown = log.breakdown(Some(1889 * MS));
        assert_eq!(breakdown, format!("{line}; outside the groups 1818 ms"));
    }

    #[test]
    fn the_breakdown_names_the_groups_of_the_widest_range() {
        let trace = Trace::begin(Instant::now(), MS);
        TRACE.sync_scope(trace.clone(), || record_range_groups(1));
        assert_eq!(trace.breakdown(None), "");
        for groups in [3, 60, 2] {
            TRACE.sync_scope(trace.clone(), || record_range_groups(groups));
        }
        assert_eq!(trace.breakdown(None), "key range spans 60 groups");
    }

    #[test]
    fn sequential_attempts_and_backoff_add_up_to_the_latency() {
        let mut log = TraceLog {
            attempts: vec![
                attempt(5, Some("not_leader"), [0; 3]),
                attempt(100, None, [5, 0, 6]),
            ],
            backoff: 800 * MS,
            unrecorded: (3, 45 * MS),
            ..TraceLog::default()
        };
        let start = Instant::now();
        log.add(start, 850 * MS);
        log.add(start + 900 * MS, 100 * MS);
        assert_eq!(
            log.breakdown(Some(1000 * MS)),
            "group 3 at node 2 100 ms (confirm 5 ms, read 1 ms); group 3 at node 2 5 ms not_leader; \
             other attempts (3) 45 ms; backoff 800 ms; outside the groups 50 ms"
        );
    }
}
