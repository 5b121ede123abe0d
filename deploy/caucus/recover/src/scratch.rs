//! The temporary directory of a recovery. It holds copies of the WALs and the replayed changes.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const PREFIX: &str = "caucus-recover-";
/// The file that a running recovery keeps locked.
const LOCK: &str = "RECOVERY-LOCK";

/// A private directory that is deleted on drop, or by the next recovery after a crash.
pub(crate) struct ScratchDir {
    pub(crate) path: PathBuf,
    _lock: File,
}

impl ScratchDir {
    pub(crate) fn create(parent: &Path, unique: u64) -> io::Result<ScratchDir> {
        for entry in fs::read_dir(parent)?.flatten() {
            let is_scratch = entry.file_name().to_string_lossy().starts_with(PREFIX);
            let lock = || File::open(entry.path().join(LOCK));
            if is_scratch && lock().is_ok_and(|file| file.try_lock().is_ok()) {
                // A leftover that cannot be deleted only wastes space.
                _ = fs::remove_dir_all(entry.path());
            }
        }
        let path = parent.join(format!("{PREFIX}{}-{unique}", std::process::id()));
        DirBuilder::new().mode(0o700).create(&path)?;
        // The file gets its name only once it is locked, so that no other recovery deletes this directory.
        let unnamed = path.join("new");
        let lock = File::create(&unnamed)?;
        lock.lock()?;
        fs::rename(unnamed, path.join(LOCK))?;
        Ok(ScratchDir { path, _lock: lock })
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // The next recovery deletes anything that remains.
        _ = fs::remove_dir_all(&self.path);
    }
}
