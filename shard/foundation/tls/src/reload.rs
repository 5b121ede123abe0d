//! A value built from files, and rebuilt when they change.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::Error;

/// The minimum interval between checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Make<T> = Box<dyn Fn() -> Result<T, Error> + Send + Sync>;
/// The inode, modification time and size of a file, or `None` if its metadata cannot be read.
type Stamp = Option<(u64, i64, i64, u64)>;

pub(crate) struct Reloading<T> {
    files: Vec<PathBuf>,
    make: Make<T>,
    state: Mutex<State<T>>,
}

struct State<T> {
    made: Arc<T>,
    of: Vec<Stamp>,
    checked_at: Instant,
}

impl<T> Reloading<T> {
    pub(crate) fn new(files: Vec<PathBuf>, make: Make<T>) -> Result<Reloading<T>, Error> {
        // Take the stamps before reading, so that a concurrent change triggers a reload.
        let of = stamps(&files);
        let state = State {
            made: Arc::new(make()?),
            of,
            checked_at: Instant::now(),
        };
        Ok(Reloading {
            files,
            make,
            state: Mutex::new(state),
        })
    }

    /// Returns the current value, which may lag the files by one check interval.
    pub(crate) fn get(&self) -> Arc<T> {
        let mut state = self.state.lock().expect("the mutex is not poisoned");
        if state.checked_at.elapsed() >= CHECK_INTERVAL {
            state.checked_at = Instant::now();
            let now = stamps(&self.files);
            if now != state.of {
                state.of = now;
                match (self.make)() {
                    Ok(made) => {
                        tracing::info!(files = ?self.files, "certificates reloaded");
                        state.made = Arc::new(made);
                    }
                    // Only one of the files may have been replaced so far. The next change triggers another reload.
                    Err(error) => {
                        tracing::warn!(%error, "certificate reload failed; keeping the current certificates")
                    }
                }
            }
        }
        state.made.clone()
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |file: &PathBuf| {
        let found = std::fs::metadata(file).ok()?;
        Some((found.ino(), found.mtime(), found.mtime_nsec(), found.size()))
    };
    files.iter().map(stamp).collect()
}
