//! How `caucus dev --add-node` reaches the running `caucus dev` of a data directory.
//!
//! The command writes its request to a file in that directory, and the supervisor replaces the request with its response. A
//! socket would limit the length of the path, and would make copies of the directory fail. The supervisor holds a lock on
//! the directory, and the command holds one on the file, so each can tell whether the other is running.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use caucus_process::fatal::Fatal;
use caucus_process::log_queue::STDERR;
use tokio::time::{Instant, sleep};

const FILE: &str = "add-node";
const REQUEST: &str = "requested";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a supervisor waits for its directory, which `is_locked` locks briefly.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a new node has to become ready.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The supervisor's side of the exchange.
pub(super) struct AddNodeRequests {
    file: PathBuf,
    _lock: Option<File>,
}

impl AddNodeRequests {
    /// Creates and locks the data directory. Without directory locks, the cluster runs but receives no requests.
    pub(super) async fn open(dir: &Path) -> Result<AddNodeRequests, Fatal> {
        fs::create_dir_all(dir)
            .map_err(|error| Fatal::failed(format!("{}: {error}", dir.display())))?;
        let lock = File::open(dir).ok();
        let deadline = Instant::now() + LOCK_TIMEOUT;
        while let Some(Err(TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock) {
            if Instant::now() >= deadline {
                return Err(Fatal::setup(format!(
                    "data directory {} is in use by another process; choose another --data-dir",
                    dir.display()
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        let file = dir.join(FILE);
        Ok(AddNodeRequests { file, _lock: lock })
    }

    /// Waits for a request, and consumes it.
    pub(super) async fn receive(&self) {
        while !self.take() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Consumes the pending request, unless its command has exited.
    fn take(&self) -> bool {
        fs::read_to_string(&self.file).is_ok_and(|text| text == REQUEST)
            && is_locked(&self.file)
            && fs::write(&self.file, "").is_ok()
    }

    /// Sends the text that the command prints, or its error.
    pub(super) fn respond(&self, result: Result<String, Fatal>) {
        let response = serde_json::json!(result.map_err(|error| error.message));
        if let Err(error) = fs::write(&self.file, response.to_string()) {
            STDERR.line(&format!("{}: {error}", self.file.display()));
        }
    }
}

/// Whether a supervisor is running in the data directory.
pub(super) fn is_running(dir: &Path) -> bool {
    is_locked(dir)
}

/// Whether a path has an exclusive lock. The probe is shared, so that concurrent probes do not detect each other.
fn is_locked(path: &Path) -> bool {
    File::open(path)
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Asks the supervisor for another node, and returns its response.
pub(super) async fn request(dir: &Path) -> Result<String, Fatal> {
    if !is_running(dir) {
        return Err(Fatal::setup(format!(
            "no `caucus dev` is running in {}; start it, or name its directory with --data-dir",
            dir.display()
        )));
    }
    let path = dir.join(FILE);
    let failed = |error: std::io::Error| Fatal::failed(format!("{}: {error}", path.display()));
    // The lock serializes concurrent commands.
    let file = File::options().create(true).append(true).open(&path);
    let file = file.map_err(failed)?;
    file.lock().map_err(failed)?;
    fs::write(&path, REQUEST).map_err(failed)?;
    let deadline = Instant::now() + 2 * READY_TIMEOUT;
    while is_running(dir) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let text = fs::read(&path).map_err(failed)?;
        if let Ok(response) = serde_json::from_slice::<Result<String, String>>(&text) {
            return response.map_err(Fatal::failed);
        }
    }
    Err(Fatal::failed(
        "`caucus dev` did not respond; check its output",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn directory_has_one_supervisor() {
        let dir = tempfile::tempdir().unwrap();
        let _first = AddNodeRequests::open(dir.path()).await.unwrap();
        assert!(is_running(dir.path()));
        let second = AddNodeRequests::open(dir.path()).await;
        assert!(second.is_err_and(|error| error.code == 2));
    }

    #[tokio::test]
    async fn request_of_an_exited_command_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let requests = AddNodeRequests::open(dir.path()).await.unwrap();
        fs::write(&requests.file, REQUEST).unwrap();
        assert!(!requests.take());
        let command = File::open(&requests.file).unwrap();
        command.lock().unwrap();
        assert!(requests.take());
        assert!(!requests.take());
    }
}
