//! Tells a lasting I/O error in a replica's reads from a transient one.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_engine::Error;
use caucus_sync::Mutex;
use tokio::time::Instant;

/// A series of errors is lasting once it spans this time.
const LASTING_AFTER: Duration = Duration::from_secs(60);
/// A lasting series has at least this many errors, because successful reads do not end a series.
const LASTING_ERRORS_MIN: u32 = 10;
/// A series ends after this time without an error. A stopped replica restarts several times within it.
const GAP_MAX: Duration = Duration::from_secs(20);
/// The messages of `EMFILE`, `ENFILE` and `ENOMEM` in glibc and musl. A new replica would meet the same shortage.
const SHORTAGES: [&str; 4] = [
    "Too many open files",
    "No file descriptors available",
    "Cannot allocate memory",
    "Out of memory",
];

/// The latest series of one replica's read errors. It outlives the restarts of the replica, but not of the process.
#[derive(Clone, Default)]
pub(crate) struct ReadErrors(Arc<Mutex<Option<Series>>>);

struct Series {
    first_at: Instant,
    last_at: Instant,
    count: u32,
    last: Error,
}

impl ReadErrors {
    fn current(&self) -> MutexGuard<'_, Option<Series>> {
        let mut series = self.0.lock().expect("the mutex is not poisoned");
        series.take_if(|it| it.last_at.elapsed() > GAP_MAX);
        series
    }

    /// Records the error of a read, if it is an I/O error other than a shortage of the process's resources.
    pub(crate) fn record(&self, error: &Error) {
        let Error::Io { context } = error else { return };
        if !SHORTAGES.iter().any(|it| context.contains(*it)) {
            let (mut series, now) = (self.current(), Instant::now());
            *series = Some(Series {
                first_at: series.as_ref().map_or(now, |it| it.first_at),
                last_at: now,
                count: series.as_ref().map_or(1, |it| it.count.saturating_add(1)),
                last: error.clone(),
            });
        }
    }

    /// Whether a read has failed recently.
    pub(crate) fn are_recent(&self) -> bool {
        self.current().is_some()
    }

    /// Returns the reason for operators, if the errors are lasting.
    pub(crate) fn lasting(&self) -> Option<String> {
        let (series, seconds) = (self.current(), LASTING_AFTER.as_secs());
        let lasting = series.as_ref().filter(|it| it.count >= LASTING_ERRORS_MIN);
        let lasting = lasting.filter(|it| it.last_at - it.first_at >= LASTING_AFTER);
        lasting.map(|it| format!("reads have been failing for over {seconds} s: {}", it.last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_unbroken_series_of_io_errors_is_lasting() {
        let context = String::new;
        let io = |text: &str| Error::Io {
            context: format!("While open a file: {text}"),
        };
        for (error, gap_s, count, is_lasting) in [
            (Error::Io { context: context() }, 4, 16, true),
            (Error::Io { context: context() }, 4, 15, false),
            (Error::Io { context: context() }, 0, 1000, false),
            (Error::Io { context: context() }, 21, 100, false),
            (Error::NoSpace { context: context() }, 4, 100, false),
            (io("Input/output error"), 19, 9, false),
            (io("Input/output error"), 19, 10, true),
            (io("Too many open files in system"), 4, 100, false),
            (io("Cannot allocate memory"), 4, 100, false),
            (Error::Closed, 4, 100, false),
        ] {
            let errors = ReadErrors::default();
            for _ in 0..count {
                tokio::time::advance(Duration::from_secs(gap_s)).await;
                errors.record(&error);
            }
            assert_eq!(errors.lasting().is_some(), is_lasting, "{error} {gap_s}");
            tokio::time::advance(GAP_MAX + Duration::from_secs(1)).await;
            assert!(errors.lasting().is_none() && !errors.are_recent());
        }
    }
}
