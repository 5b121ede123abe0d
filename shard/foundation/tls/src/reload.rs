//! A value built from files, and rebuilt when they change.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use crate::files::{FileLoader, from_disk};
use crate::secret::RENEWAL_INTERVAL;
use crate::{Error, Issued};

/// The minimum interval between checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

static FAILURE_HOOK: OnceLock<fn()> = OnceLock::new();
static RELOAD_REQUESTS: AtomicU64 = AtomicU64::new(0);

/// Makes the process read all certificate files again at their next use, even if they appear unchanged.
pub fn request_reload() {
    RELOAD_REQUESTS.fetch_add(1, Ordering::Relaxed);
}

/// Sets the function that the process calls after each failed reload of certificates. Only the first call has an effect.
pub fn on_reload_failure(hook: fn()) {
    FAILURE_HOOK.get_or_init(|| hook);
}

type Make<T> = Box<dyn Fn(FileLoader<'_>) -> Result<T, Error> + Send + Sync>;
/// The inode, modification time and size of a file, or `None` if its metadata cannot be read.
type Stamp = Option<(u64, i64, i64, u64)>;

pub(crate) struct Reloading<T> {
    /// The files that can change, which excludes pipes.
    files: Vec<PathBuf>,
    pipes: Pipes,
    make: Make<T>,
    /// The age at which the value is rebuilt even from unchanged files.
    renewal_interval: Duration,
    state: Mutex<State<T>>,
}

/// The contents of each pipe that has been read. A second read of a pipe would be empty, or wait for another writer.
#[derive(Default)]
struct Pipes(Mutex<BTreeMap<PathBuf, Vec<u8>>>);

impl Pipes {
    /// The [`FileLoader`] that reads a pipe only once.
    fn load(&self, file: &Path) -> io::Result<Vec<u8>> {
        let mut pipes = self.0.lock().expect("the mutex is not poisoned");
        if is_pipe(file) && !pipes.contains_key(file) {
            pipes.insert(file.to_owned(), from_disk(file)?);
        }
        pipes.get(file).cloned().map_or_else(|| from_disk(file), Ok)
    }
}

fn is_pipe(file: &Path) -> bool {
    file.metadata().is_ok_and(|it| it.file_type().is_fifo())
}

struct State<T> {
    made: Arc<T>,
    made_at: Instant,
    /// The number of successful reloads, without renewals.
    version: u64,
    of: Vec<Stamp>,
    /// Whether the last reload failed. A repair, such as a change of permissions, need not change the stamps.
    has_failed: bool,
    checked_at: Instant,
    /// The value of `RELOAD_REQUESTS` at the last check.
    requests: u64,
}

impl<T> Reloading<T> {
    pub(crate) fn new(mut files: Vec<PathBuf>, make: Make<T>) -> Result<Reloading<T>, Error> {
        files.retain(|file| !is_pipe(file));
        let pipes = Pipes::default();
        // Take the stamps before reading, so that a concurrent change triggers a reload.
        let of = stamps(&files);
        let state = State {
            requests: RELOAD_REQUESTS.load(Ordering::Relaxed),
            made: Arc::new(make(&|file| pipes.load(file))?),
            made_at: Instant::now(),
            version: 0,
            of,
            has_failed: false,
            checked_at: Instant::now(),
        };
        Ok(Reloading {
            files,
            pipes,
            make,
            renewal_interval: Duration::MAX,
            state: Mutex::new(state),
        })
    }

    /// Rebuilds the value regularly if it contains an issued certificate.
    pub(crate) fn renewing(mut self, issued: Option<&Issued>) -> Reloading<T> {
        self.renewal_interval = issued.map_or(Duration::MAX, |_| RENEWAL_INTERVAL);
        self
    }

    /// Returns the current value, which may lag the files by one check interval.
    pub(crate) fn get(&self) -> Arc<T> {
        self.versioned().0
    }

    /// Like [`get`](Self::get), with a number that rises at each reload.
    pub(crate) fn versioned(&self) -> (Arc<T>, u64) {
        let mut state = self.state.lock().expect("the mutex is not poisoned");
        let requests = RELOAD_REQUESTS.load(Ordering::Relaxed);
        let is_requested = std::mem::replace(&mut state.requests, requests) != requests;
        if is_requested || state.checked_at.elapsed() >= CHECK_INTERVAL {
            state.checked_at = Instant::now();
            let now = stamps(&self.files);
            let has_changed = (is_requested && !self.files.is_empty()) || now != state.of;
            let is_reload = has_changed || state.has_failed;
            if is_reload || state.made_at.elapsed() >= self.renewal_interval {
                state.of = now;
                let made = (self.make)(&|file| self.pipes.load(file));
                state.has_failed = made.is_err();
                match made {
                    Ok(made) => {
                        (state.made, state.made_at) = (Arc::new(made), Instant::now());
                        if is_reload {
                            tracing::info!(files = ?self.files, "certificates reloaded");
                            state.version += 1;
                        }
                    }
                    // Only one of the files may have been replaced so far.
                    Err(error) => {
                        if let Some(hook) = FAILURE_HOOK.get() {
                            hook();
                        }
                        if has_changed {
                            tracing::warn!(%error, "certificate reload failed; keeping the current certificates");
                        }
                    }
                }
            }
        }
        (state.made.clone(), state.version)
    }
}

impl<T> std::fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reloading").finish_non_exhaustive()
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |file: &PathBuf| {
        let found = std::fs::metadata(file).ok()?;
        Some((found.ino(), found.mtime(), found.mtime_nsec(), found.size()))
    };
    files.iter().map(stamp).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failed_reload_is_reported_and_repeated_without_another_change() {
        static IS_REPORTED: AtomicBool = AtomicBool::new(false);
        on_reload_failure(|| IS_REPORTED.store(true, Ordering::Relaxed));
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("cert");
        let failure = Err(Error::of(&file, "permission denied"));
        let results = Mutex::new(vec![Ok(2), failure, Ok(1)]);
        let make: Make<u8> = Box::new(move |_| results.lock().unwrap().pop().unwrap());
        let value = Reloading::<u8>::new(vec![file.clone()], make).unwrap();
        std::fs::write(&file, "changed").unwrap();
        for expected in [1, 2, 2] {
            tokio::time::advance(CHECK_INTERVAL).await;
            assert_eq!(*value.get(), expected);
        }
        assert!(IS_REPORTED.load(Ordering::Relaxed));
    }
}
