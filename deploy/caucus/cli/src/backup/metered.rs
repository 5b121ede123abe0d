//! The rate limit and the progress reports of a restore.

use std::num::NonZeroU64;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::backup::Lease;
use caucus_backup::RestoreTarget;
use futures::future::BoxFuture;
use indicatif::ProgressBar;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::terminal::progress;

/// The time between two progress lines. A shorter restore prints none.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A [`RestoreTarget`] that counts and throttles the bytes written to another target.
pub(super) struct Metered<'a> {
    target: &'a dyn RestoreTarget,
    /// The bytes that the dry run has counted; `None` during the dry run.
    total: Option<u64>,
    bytes_per_second: Option<NonZeroU64>,
    state: Mutex<State>,
    /// The last error of a write, which also fails the requests that are waiting for their turn.
    failure: watch::Sender<String>,
    /// Replaces the progress lines on a terminal.
    bar: ProgressBar,
}

struct State {
    bytes: u64,
    /// The earliest start of the next request.
    next_start: Instant,
    /// The time and the bytes of the last report.
    reported: (Instant, u64),
}

impl<'a> Metered<'a> {
    pub(super) fn new(
        target: &'a dyn RestoreTarget,
        total: Option<u64>,
        bytes_per_second: Option<NonZeroU64>,
    ) -> Metered<'a> {
        let now = Instant::now();
        let state = State {
            bytes: 0,
            next_start: now,
            reported: (now, 0),
        };
        Metered {
            target,
            total,
            bytes_per_second,
            state: Mutex::new(state),
            failure: watch::Sender::new(String::new()),
            bar: progress::transfer(total.map_or("checking", |_| "restoring"), total),
        }
    }

    /// Returns the number of bytes written so far.
    pub(super) fn bytes(&self) -> u64 {
        self.state().bytes
    }

    /// Returns the start time of a request if there is a rate limit. Unused capacity does not accumulate.
    fn reserve(&self, bytes: u64, now: Instant) -> Option<Instant> {
        let seconds = bytes as f64 / self.bytes_per_second?.get() as f64;
        let mut state = self.state();
        let start = state.next_start.max(now);
        state.next_start = start + Duration::from_secs_f64(seconds);
        Some(start)
    }

    /// Counts a finished request, and returns a progress line if one is due.
    fn count(&self, bytes: u64, now: Instant) -> Option<String> {
        let mut state = self.state();
        state.bytes += bytes;
        let (since, before) = state.reported;
        if now - since < REPORT_INTERVAL {
            return None;
        }
        state.reported = (now, state.bytes);
        let megabytes = |bytes: u64| bytes as f64 / 1e6;
        let done = megabytes(state.bytes);
        let rate = megabytes(state.bytes - before) / (now - since).as_secs_f64();
        Some(match self.total.map(megabytes) {
            Some(total) => format!("written {done:.1} of {total:.1} MB, {rate:.1} MB/s"),
            None => format!("checked {done:.1} MB, {rate:.1} MB/s"),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the mutex is not poisoned")
    }
}

impl RestoreTarget for Metered<'_> {
    fn write(&self, entries: Bytes) -> BoxFuture<'_, Result<(), String>> {
        let mut failure = self.failure.subscribe();
        Box::pin(async move {
            let bytes = entries.len() as u64;
            if let Some(start) = self.reserve(bytes, Instant::now()) {
                tokio::select! {
                    () = sleep_until(start) => {}
                    _ = failure.changed() => return Err(self.failure.borrow().clone()),
                }
            }
            if let Err(error) = self.target.write(entries).await {
                self.failure.send_replace(error.clone());
                return Err(error);
            }
            self.bar.inc(bytes);
            if let Some(line) = self.count(bytes, Instant::now())
                && self.bar.is_hidden()
            {
                crate::notice!("{line}");
            }
            Ok(())
        })
    }

    fn grant(&self, lease: Lease) -> BoxFuture<'_, Result<u64, String>> {
        self.target.grant(lease)
    }

    fn keep_alive(&self, leases: Vec<u64>) -> BoxFuture<'_, Result<Vec<u64>, String>> {
        self.target.keep_alive(leases)
    }
}

#[cfg(test)]
mod tests {
    use caucus_backup::DryRun;

    use super::*;

    #[test]
    fn requests_follow_the_rate_and_progress_follows_the_interval() {
        let target = DryRun::default();
        let metered = Metered::new(&target, Some(30_000_000), NonZeroU64::new(1000));
        let start = metered.state().next_start;
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(metered.reserve(2000, at(0)), Some(at(0)));
        assert_eq!(metered.reserve(1000, at(0)), Some(at(2)));
        assert_eq!(metered.reserve(1000, at(9)), Some(at(9)));
        assert_eq!(metered.reserve(1000, at(9)), Some(at(10)));
        assert_eq!(metered.count(4_000_000, at(4)), None);
        let line = metered.count(6_000_000, at(5));
        assert_eq!(line.as_deref(), Some("written 10.0 of 30.0 MB, 2.0 MB/s"));
        assert_eq!(metered.count(1, at(9)), None);
    }
}
