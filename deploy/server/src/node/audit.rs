//! The file that says who did what.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use caucus_frontend::access::Audit;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

/// Lines that are written together.
const TOGETHER_MAX: usize = 1000;
/// After a disk has refused them.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// For what is left when the node stops.
const REST_MAX: Duration = Duration::from_secs(2);

/// Writes what the node's clients do.
pub(super) struct Log(JoinHandle<()>);

impl Log {
    /// Where the lines are to go; nothing, if no file is configured.
    ///
    /// # Errors
    ///
    /// The file can't be written.
    pub(super) fn open(path: &Path) -> io::Result<Option<(Audit, Log)>> {
        if path.as_os_str().is_empty() {
            return Ok(None);
        }
        let file = append_to(path)?;
        let (audit, lines) = Audit::new();
        let writing = tokio::spawn(write(path.to_owned(), file, lines));
        Ok(Some((audit, Log(writing))))
    }

    /// Waits for the last lines.
    pub(super) async fn end(self) {
        if timeout(REST_MAX, self.0).await.is_err() {
            tracing::warn!("the last lines of the audit file may be missing");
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
                // Nothing is left out: when too many wait, clients wait too.
                Err(error) => {
                    tracing::error!(%error, "the audit file cannot be written");
                    sleep(AGAIN_AFTER).await;
                }
            }
        }
    }
}

/// Appends, to a new file if somebody has moved the old one away.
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
    fn a_file_that_was_moved_is_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, old) = (dir.path().join("audit"), dir.path().join("audit.1"));
        let mut file = append_to(&path).expect("it can be written");
        let mut write =
            |text: &str| write_all(&path, &mut file, text.as_bytes()).expect("the same");
        write("a\n");
        std::fs::rename(&path, &old).expect("it is there");
        write("b\n");
        write("c\n");
        let read = |path: &Path| std::fs::read_to_string(path).expect("it is there");
        assert_eq!(
            (read(&old), read(&path)),
            ("a\n".to_owned(), "b\nc\n".to_owned())
        );
    }
}
