//! The thread that checks that the data directory is still in place, and that its disk responds.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use caucus_engine::{AtPath, rocks};
use caucus_metrics::BackgroundTask;
use caucus_process::fatal::Fatal;
use tokio_util::sync::CancellationToken;

use crate::config::{Engine, ValidatedConfig};
use crate::identity::{DataDir, set_aside};
use crate::logging;

const INTERVAL: Duration = Duration::from_secs(1);
/// One of this many rounds also writes and syncs a byte.
const SYNC_ROUNDS: u32 = 3;
/// The delay before the second check of a lost file.
const CONFIRM_AFTER: Duration = Duration::from_millis(500);

/// The lock files of the directory and of its store. Both stay open, so no other file can get their inode numbers.
pub(super) struct DataDirProbe {
    locks: [(PathBuf, (u64, u64)); 2],
    /// The first of the lock files.
    written: File,
}

impl DataDirProbe {
    /// Returns `None` for the memory engine. The engine must be open.
    pub(super) fn open(config: &ValidatedConfig, dir: &DataDir) -> io::Result<Option<Self>> {
        match config.storage.engine {
            Engine::Memory => Ok(None),
            Engine::RocksDb => Self::of(dir.lock_file(), rocks::lock_file(&dir.store())).map(Some),
        }
    }

    fn of(own: PathBuf, store: PathBuf) -> io::Result<Self> {
        let pin = |path: PathBuf| inode(&path).map(|found| (path, found));
        Ok(DataDirProbe {
            written: OpenOptions::new().write(true).open(&own).at(&own)?,
            locks: [pin(own)?, pin(store)?],
        })
    }

    /// Probes until `end` is cancelled. `set_waiting` brackets each access to the disk, and `set_kept` receives the size of
    /// the stores that are set aside.
    pub(super) fn run(
        &self,
        set_waiting: impl Fn(bool),
        set_kept: impl Fn(u64),
        end: &CancellationToken,
    ) {
        for round in (1..=SYNC_ROUNDS).cycle() {
            std::thread::sleep(INTERVAL);
            set_waiting(true);
            let lost = self.confirmed_loss(|| std::thread::sleep(CONFIRM_AFTER));
            if end.is_cancelled() {
                return set_waiting(false);
            }
            if let Some(file) = lost {
                // A shutdown would write into the replacement, and a restart could create an empty cluster.
                logging::exit_now(&Fatal::setup(format!(
                    "the data directory was deleted, moved or replaced while the node was running: {} is no longer \
                     the file that the node has locked; restore the directory, or run `caucus rejoin`",
                    file.display()
                )));
            }
            if round == SYNC_ROUNDS {
                self.sync();
                set_kept(self.locks[0].0.parent().map_or(0, set_aside::total_bytes));
            }
            set_waiting(false);
        }
    }

    /// No supervisor restarts the node after a loss, so a brief gap, as during the replacement of a link, must not count.
    fn confirmed_loss(&self, pause: impl FnOnce()) -> Option<&PathBuf> {
        self.lost_file()?;
        pause();
        self.lost_file()
    }

    fn lost_file(&self) -> Option<&PathBuf> {
        let gone = [ErrorKind::NotFound, ErrorKind::NotADirectory];
        let lost = self.locks.iter().find(|(path, known)| match inode(path) {
            Ok(found) => found != *known,
            Err(error) if gone.contains(&error.kind()) => true,
            Err(error) => {
                BackgroundTask::Storage.failed(error);
                false
            }
        });
        lost.map(|(path, _)| path)
    }

    fn sync(&self) {
        let (file, path) = (&self.written, &self.locks[0].0);
        let synced = file.write_all_at(b"\n", 0).and_then(|()| file.sync_data());
        // The engine reports a full disk.
        if let Err(error) = synced.at(path).map_err(caucus_engine::Error::from)
            && !error.is_no_space()
        {
            BackgroundTask::Storage.failed(error);
        }
    }
}

fn inode(path: &Path) -> io::Result<(u64, u64)> {
    let found = fs::metadata(path).at(path)?;
    Ok((found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_replaced_lock_file_is_lost() {
        let dir = tempfile::tempdir().unwrap();
        let [own, store, aside] = ["own", "store", "aside"].map(|name| dir.path().join(name));
        fs::write(&own, "").unwrap();
        fs::write(&store, "").unwrap();
        let probe = DataDirProbe::of(own.clone(), store.clone()).unwrap();
        for file in [&own, &store] {
            assert_eq!(probe.lost_file(), None);
            fs::rename(file, &aside).unwrap();
            assert_eq!(probe.lost_file(), Some(file));
            fs::copy(&aside, file).unwrap();
            assert_eq!(probe.lost_file(), Some(file));
            fs::rename(&aside, file).unwrap();
        }
    }

    #[test]
    fn a_briefly_missing_lock_file_is_not_lost() {
        let dir = tempfile::tempdir().unwrap();
        let [lock, aside] = ["lock", "aside"].map(|name| dir.path().join(name));
        fs::write(&lock, "").unwrap();
        let probe = DataDirProbe::of(lock.clone(), lock.clone()).unwrap();
        fs::rename(&lock, &aside).unwrap();
        assert_eq!(probe.confirmed_loss(|| {}), Some(&lock));
        let restore = || fs::rename(&aside, &lock).unwrap();
        assert_eq!(probe.confirmed_loss(restore), None);
    }
}
