//! Polling helpers. Tests wait for conditions, never for a fixed time.

use std::time::{Duration, Instant};

/// The default timeout for a condition. It allows for a busy machine.
pub const LIMIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// Backs off briefly, so that a retry loop does not spin. Do not use it to wait for a condition.
pub fn pause() {
    std::thread::sleep(POLL_INTERVAL);
}

/// Measures elapsed time. Use it to check how long something lasts, never to assert performance.
#[derive(Debug, Clone, Copy)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts a stopwatch.
    pub fn start() -> Stopwatch {
        Stopwatch(Instant::now())
    }

    /// Returns the time since the start.
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

/// Polls `poll` until it returns a value. Panics with `what` after `limit`.
pub fn wait_for<T>(what: &str, limit: Duration, mut poll: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        let polled = Instant::now();
        if let Some(response) = poll() {
            return response;
        }
        assert!(
            begun.elapsed() < limit,
            "timed out after {limit:?} waiting for: {what}"
        );
        // Frequent polls that start a command or scrape metrics would take the CPU from the nodes.
        let interval = (3 * polled.elapsed()).max(begun.elapsed() / 20);
        std::thread::sleep(interval.clamp(POLL_INTERVAL, POLL_INTERVAL_MAX));
    }
}

/// Polls `poll` until it returns true. Panics with `what` after `limit`.
pub fn wait_until(what: &str, limit: Duration, mut poll: impl FnMut() -> bool) {
    wait_for(what, limit, || poll().then_some(()));
}
