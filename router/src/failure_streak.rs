//! The time for which the requests to one group have been failing.

use std::sync::Arc;

use caucus_api::RequestBody;
use caucus_sync::ArcSwapOption;

/// Requests count as failing after this many ms of failures without a success. An election or a relay takes less.
const FAILING_AFTER_MS: u64 = 3500;
/// Failures are forgotten after this many ms without another one. An attempt may last almost as long.
const FORGOTTEN_AFTER_MS: u64 = 5000;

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

/// The times of the first and the last failure since the last success, in ms since the router started.
#[derive(Debug, Default)]
pub(crate) struct FailureStreak(ArcSwapOption<(u64, u64)>);

impl FailureStreak {
    /// Loads before storing, because all cores share this cache line.
    pub(crate) fn end(&self) {
        if self.0.load().is_some() {
            self.0.store(None);
        }
    }

    pub(crate) fn extend(&self, now_ms: u64) {
        self.0.rcu(|streak| {
            let streak = streak.as_deref().copied();
            let recent = streak.filter(|(_, last_ms)| now_ms <= last_ms + FORGOTTEN_AFTER_MS);
            let (first_ms, last_ms) = recent.unwrap_or((now_ms, now_ms));
            Some(Arc::new((first_ms, last_ms.max(now_ms))))
        });
    }

    pub(crate) fn is_long(&self, now_ms: u64) -> bool {
        let streak = self.0.load().as_deref().copied();
        streak.is_some_and(|(first_ms, last_ms)| {
            last_ms >= first_ms + FAILING_AFTER_MS && now_ms <= last_ms + FORGOTTEN_AFTER_MS
        })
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
}
