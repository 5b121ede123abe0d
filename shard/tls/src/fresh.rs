//! Something made of files, made anew when they change.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::Error;

/// Between two looks at the files.
const LOOK_EVERY: Duration = Duration::from_secs(1);

type Make<T> = Box<dyn Fn() -> Result<T, Error> + Send + Sync>;
/// Tells one state of a file from another; `None`: it can't be looked at.
type Stamp = Option<(u64, i64, i64, u64)>;

pub(crate) struct Fresh<T> {
    files: Vec<PathBuf>,
    make: Make<T>,
    state: Mutex<State<T>>,
}

struct State<T> {
    made: Arc<T>,
    of: Vec<Stamp>,
    looked: Instant,
}

impl<T> Fresh<T> {
    pub(crate) fn new(files: Vec<PathBuf>, make: Make<T>) -> Result<Fresh<T>, Error> {
        // Before they are read: what changes meanwhile is read again.
        let of = stamps(&files);
        let state = State {
            made: Arc::new(make()?),
            of,
            looked: Instant::now(),
        };
        Ok(Fresh {
            files,
            make,
            state: Mutex::new(state),
        })
    }

    /// What the files say, or said a moment ago.
    pub(crate) fn get(&self) -> Arc<T> {
        let mut state = self.state.lock().expect("no panic under this lock");
        if state.looked.elapsed() >= LOOK_EVERY {
            state.looked = Instant::now();
            let now = stamps(&self.files);
            if now != state.of {
                state.of = now;
                match (self.make)() {
                    Ok(made) => {
                        tracing::info!(files = ?self.files, "certificates were read again");
                        state.made = Arc::new(made);
                    }
                    // Perhaps only one of them is there yet: the next change is looked at.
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
