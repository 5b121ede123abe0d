//! Simulates power loss: after a `kill -9`, files are truncated to their synced content.
//!
//! The page cache outlives a process, so `kill -9` alone cannot reveal a missing fsync. A process started with
//! [`Power::env`] preloads a library (`preload.c`) that logs each sync and each directory change. Once the processes
//! are dead, [`Power::cut`] reduces their files to what is guaranteed to survive a power loss, or to some state between
//! that and the full content:
//!
//! | unsynced data | possible loss |
//! |---|---|
//! | bytes at the end of a file | all or some are lost, or some read back as zeros |
//! | created, renamed and removed directory entries | any number of the most recent changes are undone |
//!
//! The state after a cut counts as durable, so power losses can be chained.
//!
//! The model omits in-place overwrites (which nothing here performs), removed directories that reappear, and hard links
//! created by the processes.

mod cut;
mod notes;
pub mod random;

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub use cut::{Loss, Lost};

/// The path of the preload library.
pub const PRELOAD: &str = env!("POWER_PRELOAD");

/// The environment variables of the preload library, for tests that need more than [`Power::env`].
pub mod variable {
    /// Kills the process at this point, counted in intercepted calls.
    pub const AT: &str = "POWER_LOSS_AT";
    /// Makes a cut ignore the syncs of files with these suffixes.
    pub const LIE: &str = "POWER_LOSS_LIE";
    pub(crate) const DIR: &str = "POWER_LOSS_DIR";
    pub(crate) const LOG: &str = "POWER_LOSS_LOG";
}

/// The file operation at which a process is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileCall {
    /// The creation of the file.
    Create,
    /// A sync of the file.
    Sync,
    /// The removal of the file.
    Remove,
}

/// A directory that is subject to simulated power loss.
#[derive(Debug)]
pub struct Power {
    dir: PathBuf,
    log: PathBuf,
}

impl Power {
    /// Starts tracking a directory, whose current content counts as durable. `log` must be an unused path outside the
    /// directory and on the same file system. Auxiliary files use it as a name prefix.
    pub fn watch(dir: &Path, log: &Path) -> io::Result<Power> {
        fs::create_dir_all(dir)?;
        let power = Power {
            dir: dir.canonicalize()?,
            log: log.to_owned(),
        };
        power.settle_all(&power.dir)?;
        Ok(power)
    }

    /// Returns the environment for a process that writes to the directory.
    pub fn env(&self) -> [(&'static str, OsString); 3] {
        [
            ("LD_PRELOAD", PRELOAD.into()),
            (variable::DIR, self.dir.clone().into()),
            (variable::LOG, self.log.clone().into()),
        ]
    }

    /// Kills each writing process at its `number`th kill point, counting the points before and after each such call on
    /// a file whose name contains `part`. The setting lasts until the next cut of the whole directory.
    pub fn die_at(&self, call: FileCall, part: &str, number: u64) -> io::Result<()> {
        let name = match call {
            FileCall::Create => "new",
            FileCall::Sync => "sync",
            FileCall::Remove => "gone",
        };
        let mut file = self.log.clone().into_os_string();
        file.push(".next");
        let new = self.log.with_extension("new");
        fs::write(&new, format!("{name} {part} {number}\n"))?;
        fs::rename(new, file)
    }

    /// Marks a file, or the entries of a directory, as durable. Tests use this for files that they write themselves.
    pub fn settle(&self, path: &Path) -> io::Result<()> {
        let mut log = OpenOptions::new()
            .append(true)
            .create(true)
            .open(&self.log)?;
        let found = fs::metadata(path)?;
        log.write_all(notes::synced(found.ino(), found.len()).as_bytes())
    }

    /// Marks a directory and everything below it as durable. Running processes may delete files meanwhile.
    pub fn settle_all(&self, dir: &Path) -> io::Result<()> {
        for path in cut::walk(dir)? {
            match self.settle(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
        self.settle(dir)
    }

    /// Applies a power loss to a directory. The processes that write to it must be dead.
    pub fn cut(&self, dir: &Path, loss: Loss, random: &mut random::Random) -> io::Result<Lost> {
        let dir = dir.canonicalize()?;
        let notes = notes::SyncLog::parse(&fs::read_to_string(&self.log)?);
        let lost = cut::cut(&notes, &dir, loss, random)?;
        if dir == self.dir {
            self.forget()?;
        }
        self.settle_all(&dir)?;
        Ok(lost)
    }

    /// Deletes the log and its auxiliary files.
    fn forget(&self) -> io::Result<()> {
        let beside = self.log.parent().expect("the log path has a parent");
        let name = self.log.file_name().expect("the log path has a file name");
        for entry in fs::read_dir(beside)? {
            let entry = entry?;
            let found = entry.file_name();
            if found
                .as_encoded_bytes()
                .starts_with(name.as_encoded_bytes())
            {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}
