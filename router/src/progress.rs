//! The progress of requests in each group, from which the health model learns of failures that it cannot explain.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use caucus_api::{Failure, RequestBody};
use caucus_client::CallError;
use tokio::time::Instant;

use crate::Router;
use crate::attempt::Sent;
use crate::retry::AttemptError;

/// Requests count as failing after this many ms of failures without a success. An election or a relay takes less.
const FAILING_AFTER_MS: u64 = 3500;
/// Failures are forgotten after this many ms without another one. An attempt may last almost as long.
const FORGOTTEN_AFTER_MS: u64 = 5000;
/// A shorter timeout is the client's choice, and says nothing about the group.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The requests whose progress is tracked separately. Scans are not tracked, because they may be slow for good reasons.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TrackedKind {
    Read,
    Write,
}

impl TrackedKind {
    pub(crate) fn of(body: &RequestBody) -> Option<TrackedKind> {
        match body {
            RequestBody::Get(_) | RequestBody::Lease(_) => Some(TrackedKind::Read),
            RequestBody::Write(_) => Some(TrackedKind::Write),
            _ => None,
        }
    }
}

/// The failures since the last success, in ms since the router started.
#[derive(Debug, Default)]
pub(crate) struct FailureStreak {
    /// 0 after a success.
    first_ms: AtomicU64,
    last_ms: AtomicU64,
}

impl FailureStreak {
    /// Loads before storing, because all cores share this cache line.
    fn end(&self) {
        if self.first_ms.load(Relaxed) != 0 {
            self.first_ms.store(0, Relaxed);
        }
    }

    fn extend(&self, now_ms: u64) {
        let previous_ms = self.last_ms.swap(now_ms, Relaxed);
        if self.first_ms.load(Relaxed) == 0 || now_ms > previous_ms + FORGOTTEN_AFTER_MS {
            self.first_ms.store(now_ms, Relaxed);
        }
    }

    fn is_long(&self, now_ms: u64) -> bool {
        let (first_ms, last_ms) = (self.first_ms.load(Relaxed), self.last_ms.load(Relaxed));
        first_ms != 0
            && last_ms >= first_ms + FAILING_AFTER_MS
            && now_ms <= last_ms + FORGOTTEN_AFTER_MS
    }
}

/// The IDs of the groups in which the requests of this router make no progress.
#[derive(Debug, Default)]
pub struct FailingGroups {
    /// Gets and lease calls fail.
    pub reads: Vec<u32>,
    /// Writes fail.
    pub writes: Vec<u32>,
    /// Watches stall.
    pub watches: Vec<u32>,
}

impl Router {
    /// Returns the groups in which requests make no progress.
    pub fn failing_groups(&self) -> FailingGroups {
        let (table, now_ms) = (self.table(), self.age_ms(Instant::now()));
        let failing = |kind| {
            let groups = table.iter().flat_map(|table| table.groups());
            let groups = groups.filter(|group| group.streak(kind).is_long(now_ms));
            groups.map(|group| group.id().0).collect()
        };
        let stalled = self.shared.followers.stalled.borrow();
        FailingGroups {
            reads: failing(TrackedKind::Read),
            writes: failing(TrackedKind::Write),
            watches: stalled.iter().map(|group| group.0).collect(),
        }
    }

    /// Records the result of an attempt that was sent at `sent_at`.
    pub(crate) fn note_progress(
        &self,
        sent: &Sent,
        error: Option<&AttemptError>,
        sent_at: Instant,
    ) {
        let Some((kind, group)) = sent.kind.zip(sent.table.group(sent.group)) else {
            return;
        };
        match error {
            None => group.streak(kind).end(),
            Some(error) if is_outage(error, sent_at.elapsed()) => {
                group.streak(kind).extend(self.age_ms(Instant::now()));
            }
            Some(_) => {}
        }
    }
}

/// Whether an error shows that the group does not serve. A rejection or an overload does not.
fn is_outage(error: &AttemptError, took: Duration) -> bool {
    match error {
        AttemptError::NoAnswer | AttemptError::Failure(Failure::Deadline { .. }) => {
            took >= TIMEOUT_MIN
        }
        AttemptError::Call(error) => !matches!(error, CallError::Busy { .. }),
        AttemptError::Failure(failure) => matches!(
            failure,
            Failure::NotLeader { .. }
                | Failure::Unavailable { .. }
                | Failure::NoReplica
                | Failure::Internal(_)
        ),
        AttemptError::NoGroup => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_and_uninterrupted_failures_count() {
        let streak = FailureStreak::default();
        let fail_at = |now_ms| {
            streak.extend(now_ms);
            streak.is_long(now_ms)
        };
        assert_eq!([1000, 3000, 5000].map(fail_at), [false, false, true]);
        assert!(streak.is_long(10_000) && !streak.is_long(10_001));
        assert_eq!([60_000, 64_000].map(fail_at), [false, true]);
        streak.end();
        assert!(!streak.is_long(64_000) && !fail_at(65_000));
    }

    #[test]
    fn a_short_timeout_of_a_client_is_no_outage() {
        assert!(!is_outage(&AttemptError::NoAnswer, TIMEOUT_MIN / 2));
        assert!(is_outage(&AttemptError::NoAnswer, TIMEOUT_MIN));
    }
}
