//! Measures the CPU time of cases, which does not depend on the load of the machine.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The time for which a reading of the clock is reused. Most cases take far less time than a reading.
const READING_AGE_MAX: Duration = Duration::from_millis(20);
/// A case that runs for this long beyond its limit ends the process, because it may never return.
const EXCESS_MAX: Duration = Duration::from_secs(20);
/// The unit of the times in Linux's `stat` files.
const TICK: Duration = Duration::from_millis(10);

/// The CPU clock of a thread. Without Linux's `/proc`, it is the wall clock.
#[derive(Clone)]
struct ThreadClock {
    stat: Option<PathBuf>,
    started: Instant,
}

impl ThreadClock {
    fn read(&self) -> Duration {
        let ticks = |stat: &PathBuf| {
            let stat = std::fs::read_to_string(stat).ok()?;
            // The user time and the system time are the 12th and 13th field after the thread's name.
            let fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
            fields
                .map(|field| field.parse::<u32>().ok())
                .sum::<Option<u32>>()
        };
        match &self.stat {
            // The file disappears when the thread ends.
            Some(stat) => TICK * ticks(stat).unwrap_or(0),
            None => self.started.elapsed(),
        }
    }
}

/// Measures the cases of the thread that starts it. A watchdog thread runs until the meter is dropped.
pub(crate) struct CpuMeter {
    clock: ThreadClock,
    read_at: Instant,
    reading: Duration,
    /// The seed of the current case, and the reading at its start.
    case: Arc<Mutex<(Option<u64>, Duration)>>,
    _watchdog: mpsc::Sender<()>,
}

impl CpuMeter {
    pub(crate) fn start(cpu_max: Duration) -> CpuMeter {
        let thread = Path::new("/proc/thread-self").canonicalize().ok();
        let clock = ThreadClock {
            stat: thread.map(|thread| thread.join("stat")),
            started: Instant::now(),
        };
        let reading = clock.read();
        let case = Arc::new(Mutex::new((None, reading)));
        let (_watchdog, dropped) = mpsc::channel();
        let (watched, watched_case) = (clock.clone(), case.clone());
        std::thread::spawn(move || {
            while dropped.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
                let now = watched.read();
                let (seed, start) = *watched_case.lock().expect("the mutex is not poisoned");
                if now.saturating_sub(start) > cpu_max + EXCESS_MAX {
                    crate::abort(seed, "does not terminate");
                }
            }
        });
        CpuMeter {
            clock,
            read_at: Instant::now(),
            reading,
            case,
            _watchdog,
        }
    }

    pub(crate) fn begin(&mut self, seed: Option<u64>) {
        self.refresh();
        *self.case.lock().expect("the mutex is not poisoned") = (seed, self.reading);
    }

    /// Returns the CPU time since [`begin`](Self::begin), to within [`READING_AGE_MAX`].
    pub(crate) fn end(&mut self) -> Duration {
        let start = self.reading;
        self.refresh();
        self.reading.saturating_sub(start)
    }

    fn refresh(&mut self) {
        if self.read_at.elapsed() >= READING_AGE_MAX {
            (self.read_at, self.reading) = (Instant::now(), self.clock.read());
        }
    }
}
