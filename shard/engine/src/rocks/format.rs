//! The engine's directory: a `FORMAT` file and the database in `db/`.
//!
//! The format file is written and synced as the last step of the first open. Without it, no data was ever written. With
//! it, a missing database is data loss rather than a fresh start: an engine that silently started empty would make its
//! replicas forget their votes.

use crate::error::{AtPath, Error, Result};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

const FORMAT: &str = "FORMAT";
const FORMAT_PART: &str = "FORMAT.part";
const DATABASE: &str = "db";
/// The content of the format file. The number increases when older binaries cannot read the data.
const CONTENT: &str = "caucus-engine 1\n";

/// Returns the database directory.
pub(super) fn database(path: &Path) -> PathBuf {
    path.join(DATABASE)
}

/// Returns the file that the engine in `path` keeps open and locked. Closing another descriptor of it would release the lock.
pub fn lock_file(path: &Path) -> PathBuf {
    database(path).join("LOCK")
}

/// Returns whether the directory has a format file.
pub(super) fn is_sealed(path: &Path) -> bool {
    path.join(FORMAT).exists()
}

/// Checks the directory before RocksDB opens it, and creates it if it is missing. Returns whether it is new, in which
/// case the caller creates the database and then calls [`seal`].
pub(super) fn prepare(path: &Path) -> Result<bool> {
    fs::create_dir_all(path).at(path)?;
    let (format, current) = (path.join(FORMAT), database(path).join("CURRENT"));
    match fs::read(&format).at(&format) {
        Ok(content) if content == CONTENT.as_bytes() => {
            if current.try_exists().at(&current)? {
                Ok(false)
            } else {
                Err(Error::Corruption {
                    context: format!("{} has lost its database", path.display()),
                })
            }
        }
        Ok(content) => Err(Error::Format {
            context: format!(
                "{} contains {:?}, but this release requires {CONTENT:?}",
                format.display(),
                String::from_utf8_lossy(&content[..content.len().min(64)]),
            ),
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            check_no_foreign_files(path)?;
            Ok(true)
        }
        Err(error) => Err(error.into()),
    }
}

/// Fails if the directory contains unrelated files.
fn check_no_foreign_files(path: &Path) -> Result<()> {
    for entry in fs::read_dir(path).at(path)? {
        let name = entry.at(path)?.file_name();
        // These entries come from a new file system or from an interrupted first open.
        if name != DATABASE && name != FORMAT_PART && name != "lost+found" {
            return Err(Error::Format {
                context: format!("{} contains {name:?} but no {FORMAT} file", path.display(),),
            });
        }
    }
    Ok(())
}

/// Writes the format file durably, syncing the file, its directory and the parent directory.
pub(super) fn seal(path: &Path) -> Result<()> {
    let part = path.join(FORMAT_PART);
    let mut file = File::create(&part).at(&part)?;
    file.write_all(CONTENT.as_bytes()).at(&part)?;
    file.sync_all().at(&part)?;
    fs::rename(&part, path.join(FORMAT)).at(&part)?;
    File::open(path).at(path)?.sync_all().at(path)?;
    if let Some(parent) = path.canonicalize().at(path)?.parent() {
        File::open(parent).at(parent)?.sync_all().at(parent)?;
    }
    Ok(())
}
