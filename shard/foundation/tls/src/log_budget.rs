//! A rate limit for log lines that clients can cause.

use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(10);
const LINES_MAX: usize = 10;

/// Admits at most ten distinct log lines in ten seconds, and counts the others. Repetitions do not use the budget, so one client
/// that retries in a loop does not hide the others.
#[derive(Debug, Default)]
pub struct LogBudget(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    started: Option<Instant>,
    logged: Vec<(Option<IpAddr>, String)>,
    suppressed: u64,
}

impl LogBudget {
    /// Returns `Some` if the line for a remote host and a reason may be logged now, with the number of lines suppressed
    /// since the previous one.
    pub fn admit(&self, from: Option<SocketAddr>, reason: &str) -> Option<u64> {
        let host = from.map(|from| from.ip());
        let mut window = self.0.lock().expect("the mutex is not poisoned");
        if window
            .started
            .is_none_or(|started| started.elapsed() >= WINDOW)
        {
            window.started = Some(Instant::now());
            window.logged.clear();
        }
        let is_repeated = window
            .logged
            .iter()
            .any(|line| line.0 == host && line.1 == reason);
        if is_repeated || window.logged.len() >= LINES_MAX {
            window.suppressed += 1;
            return None;
        }
        window.logged.push((host, reason.to_owned()));
        Some(std::mem::take(&mut window.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeated_and_excess_lines_are_counted_and_reported_later() {
        let budget = LogBudget::default();
        let admit = |reason: u32| budget.admit(None, &reason.to_string());
        assert_eq!([0, 0, 0, 1].map(admit), [Some(0), None, None, Some(2)]);
        assert_eq!((2..25).filter_map(admit).count(), 8);
        tokio::time::advance(WINDOW).await;
        assert_eq!([0, 1].map(admit), [Some(15), Some(0)]);
    }
}
