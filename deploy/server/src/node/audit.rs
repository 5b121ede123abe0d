//! The writer of the audit log.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use caucus_frontend::access::Audit;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

/// The maximum number of lines in one write.
const TOGETHER_MAX: usize = 1000;
/// The retry delay after a failed write.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The timeout for flushing the remaining lines at shutdown.
const REST_MAX: Duration = Duration::from_secs(2);

/// The task that writes the audit log.
pub(super) struct AuditWriter(JoinHandle<()>);

impl AuditWriter {
    /// Opens the audit log and starts its writer. Returns `None` if no file is configured.
    ///
    /// # Errors
    ///
    /// The file cannot be opened for writing.
    pub(super) fn open(path: &Path) -> io::Result<Option<(Audit, AuditWriter)>> {
        if path.as_os_str().is_empty() {
            return Ok(None);
        }
        let file = append_to(path)?;
        let (audit, lines) = Audit::new();
        let writing = tokio::spawn(write(path.to_owned(), file, lines));
        Ok(Some((audit, AuditWriter(writing))))
    }

    /// Waits until the remaining lines are written.
    pub(super) async fn end(self) {
        if timeout(REST_MAX, self.0).await.is_err() {
            tracing::warn!("timed out flushing the audit file; its last lines may be missing");
        }
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(0o600).open(path)
}

async fn write(path: PathBuf, mut file: File, mut lines: mpsc::Receiver<String>) {
    let mut together = Vec::with_capacity(TOGETHER_MAX);
    while lines.recv_many(&mut together, TOGETHER_MAX).await > 0 {
        let text = together.join("\n") + "\n";
        together.clear();
        loop {
            let (path, text) = (path.clone(), text.clone());
            let written = spawn_blocking(move || {
                let done = write_all(&path, &mut file, text.as_bytes());
                (file, done)
            });
            let Ok((kept, done)) = written.await else {
                return;
            };
            file = kept;
            match done {
                Ok(()) => break,
                // No line is dropped: a full queue applies backpressure to clients.
                Err(error) => {
                    tracing::error!(%error, "failed to write the audit file; retrying");
                    sleep(AGAIN_AFTER).await;
                }
            }
        }
    }
}

/// Appends to the log, and opens a new file if the old one has been rotated.
fn write_all(path: &Path, file: &mut File, text: &[u8]) -> io::Result<()> {
    let place = |seen: std::fs::Metadata| (seen.dev(), seen.ino());
    let is_there = std::fs::metadata(path).map(place).ok();
    if is_there != Some(place(file.metadata()?)) {
        *file = append_to(path)?;
    }
    file.write_all(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotated_file_is_replaced_by_a_new_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, old) = (dir.path().join("audit"), dir.path().join("audit.1"));
        let mut file = append_to(&path).expect("failed to open the file");
        let mut write = |text: &str| {
            write_all(&path, &mut file, text.as_bytes()).expect("failed to write the file")
        };
        write("a\n");
        std::fs::rename(&path, &old).expect("failed to rename the file");
        write("b\n");
        write("c\n");
        let read = |path: &Path| std::fs::read_to_string(path).expect("failed to read the file");
        assert_eq!(
            (read(&old), read(&path)),
            ("a\n".to_owned(), "b\nc\n".to_owned())
        );
    }
}
