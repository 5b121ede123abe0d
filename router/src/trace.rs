//! Request tracing: the attempts of a request, and the timings that group leaders report for them.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use caucus_api::shard::{Reply, Timing};
use caucus_ring::{GroupId, NodeId};
use tokio::time::Instant;

use crate::retry::AttemptError;

/// The maximum number of attempts recorded per request. Later attempts are dropped.
const ATTEMPTS_MAX: usize = 64;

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

    /// Returns the attempts recorded so far.
    pub fn attempts(&self) -> Vec<Attempt> {
        self.lock().attempts.clone()
    }

    /// Returns the summed time of all attempts, sequential or concurrent, including backoff. Time spent waiting for a
    /// lock or a watch event is not counted.
    pub fn in_groups(&self) -> Duration {
        self.lock().took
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
        _ = TRACE.try_with(|trace| trace.lock().took += self.0.elapsed());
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
        seen.took += took;
        if took < trace.least && came.is_ok() || seen.attempts.len() >= ATTEMPTS_MAX {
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

/// Formats attempts as the breakdown of a slow request.
pub struct AttemptsDisplay<'a>(pub &'a [Attempt]);

impl fmt::Display for AttemptsDisplay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, attempt) in self.0.iter().enumerate() {
            if number > 0 {
                f.write_str("; ")?;
            }
            let (group, node) = (attempt.group, attempt.node);
            let took = attempt.took.as_millis();
            write!(f, "group {group} at node {node} {took} ms")?;
            if let Some(failure) = attempt.failure {
                write!(f, " {failure}")?;
            }
            let steps = steps_of(attempt).into_iter();
            let steps = Vec::from_iter(steps.map(|(name, us)| format!("{name} {} ms", us / 1000)));
            if !steps.is_empty() {
                write!(f, " ({})", steps.join(", "))?;
            }
        }
        Ok(())
    }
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
