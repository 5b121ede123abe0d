//! The file of the audit log.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use caucus_frontend::access::Audit;
use caucus_metrics::BackgroundTask;
use caucus_router::Router;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use tokio::time::Instant;

/// The disk space that is allocated beyond the end of the file, for the lines of the changes in flight.
const RESERVE_BYTES: u64 = 1 << 20;
/// The timeout for flushing the remaining lines at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The open file, with the lines that it could not write yet.
pub(super) struct AuditFile {
    path: PathBuf,
    file: File,
    /// Whole lines.
    pending: Vec<u8>,
    /// The length of the part of `pending` that the file already has.
    written: usize,
}

impl AuditFile {
    /// Opens the audit log. Returns `None` if no file is configured.
    ///
    /// # Errors
    ///
    /// The file cannot be opened for writing.
    pub(super) fn open(path: &Path) -> io::Result<Option<AuditFile>> {
        if path.as_os_str().is_empty() {
            return Ok(None);
        }
        Ok(Some(AuditFile {
            path: path.to_owned(),
            file: append_to(path)?,
            pending: Vec::new(),
            written: 0,
        }))
    }

    /// Starts the writer, which reports its failures to the router's readiness and to the cluster's health.
    pub(super) fn start(mut self, router: Router) -> Audit {
        let on_change = move |cause: Option<String>| {
            match &cause {
                Some(cause) => {
                    tracing::error!(cause, "failed to write the audit file; refusing changes")
                }
                None => tracing::info!("the audit file is writable again; accepting changes"),
            }
            router.set_audit_failure(cause);
        };
        let append = move |lines: &[u8]| {
            self.append(lines)
                .inspect_err(|_| BackgroundTask::Audit.count_failure())
        };
        let (audit, writing) = Audit::new(append, on_change);
        tokio::spawn(writing);
        audit
    }

    /// Writes the pending lines and these, and checks that more lines will fit.
    fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        self.pending.extend_from_slice(lines);
        self.follow_rotation()?;
        while self.written < self.pending.len() {
            match self.file.write(&self.pending[self.written..])? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                bytes => self.written += bytes,
            }
        }
        (self.pending, self.written) = (Vec::new(), 0);
        self.reserve()
    }

    /// Opens a new file if the old one has been rotated. The new file repeats a line that the old one has only in part.
    fn follow_rotation(&mut self) -> io::Result<()> {
        let identity = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
        let at_path = std::fs::metadata(&self.path).map(identity).ok();
        if at_path != Some(identity(self.file.metadata()?)) {
            self.file = append_to(&self.path)?;
            let last_end = self.pending[..self.written]
                .iter()
                .rposition(|byte| *byte == b'\n');
            self.written = last_end.map_or(0, |end| end + 1);
        }
        Ok(())
    }

    fn reserve(&mut self) -> io::Result<()> {
        let end = self.file.metadata()?.len();
        match fallocate(&self.file, FallocateFlags::KEEP_SIZE, end, RESERVE_BYTES) {
            // A pipe, a device or a file system without allocation allows only a weaker probe.
            Err(
                Errno::OPNOTSUPP
                | Errno::NOSYS
                | Errno::SPIPE
                | Errno::NODEV
                | Errno::INVAL
                | Errno::INTR,
            ) => self.file.write(&[]).map(drop),
            reserved => Ok(reserved?),
        }
    }
}

/// Waits until the remaining lines are written. Background tasks may still have senders.
pub(super) async fn flush(audit: &Audit) {
    if !audit.flush(Instant::now() + FLUSH_TIMEOUT).await {
        tracing::warn!("failed to flush the audit file; its last lines may be missing");
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn rotated_file_is_replaced_by_a_new_one() {
        let dir = tempfile::tempdir().unwrap();
        let (path, old) = (dir.path().join("audit"), dir.path().join("audit.1"));
        let mut file = AuditFile::open(&path).unwrap().unwrap();
        file.append(b"a\n").unwrap();
        fs::rename(&path, &old).unwrap();
        file.append(b"b\n").unwrap();
        file.append(b"c\n").unwrap();
        assert_eq!(fs::read_to_string(old).unwrap(), "a\n");
        assert_eq!(fs::read_to_string(path).unwrap(), "b\nc\n");
    }

    #[test]
    fn a_probe_fails_without_space_and_unwritten_lines_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit");
        std::os::unix::fs::symlink("/dev/full", &path).unwrap();
        let mut file = AuditFile::open(&path).unwrap().unwrap();
        for lines in ["", "one\ntwo\n"] {
            let error = file.append(lines.as_bytes()).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        }
        // The full file has taken the first line and a part of the second.
        file.written = "one\ntw".len();
        fs::remove_file(&path).unwrap();
        file.append(b"three\n").unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), "two\nthree\n");
    }
}
