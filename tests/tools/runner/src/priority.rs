//! The CPU priority of builds and tests.

use std::process::Command;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

const PROBE_DURATION: Duration = Duration::from_millis(300);

/// An increment of the nice value.
#[derive(Clone, Copy)]
pub(crate) struct Priority(i32);

impl Priority {
    pub(crate) const NORMAL: Priority = Priority(0);
    /// A job receives a quarter of a core that it shares with a busy process.
    const REDUCED: Priority = Priority(5);
    /// A job receives the idle time, but only 1.5 % of a core that it shares with a busy process.
    const LOWEST: Priority = Priority(19);

    /// Returns the priority of the jobs that yield to the other tests. Other programs must not starve those jobs, and an
    /// unprivileged process cannot raise a priority later, so the runner chooses before the first job starts.
    pub(crate) fn low() -> Priority {
        match std::thread::spawn(has_idle_time).join() {
            Ok(Some(true)) => Priority::LOWEST,
            _ => Priority::REDUCED,
        }
    }

    pub(crate) fn command(self, program: &str) -> Command {
        let mut command = Command::new("nice");
        command.args(["-n", &self.0.to_string(), program]);
        command
    }
}

/// Lowers the priority of the calling thread, and returns whether the thread still receives a quarter of a core. Unlike the
/// load average, the result reflects CPU affinity and scheduling groups.
fn has_idle_time() -> Option<bool> {
    rustix::process::nice(Priority::LOWEST.0).ok()?;
    let start = Instant::now();
    while start.elapsed() < PROBE_DURATION {
        std::hint::spin_loop();
    }
    let used = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).ok()?;
    Some(used > PROBE_DURATION / 4)
}
