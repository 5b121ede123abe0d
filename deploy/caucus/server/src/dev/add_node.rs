//! How `caucus dev --add-node` reaches the running `caucus dev` of a data directory.
//!
//! The command writes its request to a file in that directory, and the supervisor replaces the request with its response. A
//! socket would limit the length of the path, and would make copies of the directory fail. The supervisor holds a lock on
//! the directory, which shows that it is running.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use caucus_process::fatal::Fatal;
use tokio::time::{Instant, sleep};

const FILE: &str = "add-node";
const REQUEST: &str = "requested";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time that a new node has to become ready.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The supervisor's side of the exchange.
pub(super) struct AddNodeRequests {
    file: PathBuf,
    _lock: Option<File>,
}

impl AddNodeRequests {
    /// Discards any request to an earlier supervisor. Without directory locks, the cluster runs but receives no requests.
    pub(super) fn open(dir: &Path) -> AddNodeRequests {
        let file = dir.join(FILE);
        let _ = fs::remove_file(&file);
        let _lock = File::open(dir).ok().filter(|dir| dir.lock_shared().is_ok());
        AddNodeRequests { file, _lock }
    }

    /// Waits for a request, and consumes it.
    pub(super) async fn receive(&self) {
        loop {
            let is_requested = fs::read_to_string(&self.file).is_ok_and(|text| text == REQUEST);
            if is_requested && fs::write(&self.file, "").is_ok() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends the text that the command prints, or its error.
    pub(super) fn respond(&self, result: Result<String, Fatal>) {
        let response = serde_json::json!(result.map_err(|error| error.message));
        if let Err(error) = fs::write(&self.file, response.to_string()) {
            eprintln!("{}: {error}", self.file.display());
        }
    }
}

/// Whether a supervisor is running in the data directory.
pub(super) fn is_running(dir: &Path) -> bool {
    File::open(dir).is_ok_and(|dir| matches!(dir.try_lock(), Err(TryLockError::WouldBlock)))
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
