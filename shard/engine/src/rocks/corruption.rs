//! The persistent record of a corrupt table or blob file.
//!
//! RocksDB reports a bad block only to the operation that reads it, and keeps no record. The first finding is therefore
//! stored in a file next to the database, so that a restart does not hide it. The record is removed when the corrupt
//! file is no longer part of the store.

use caucus_sync::Mutex;

use super::blobs;
use crate::error::{AtPath, Error};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{MutexGuard, PoisonError};

const RECORD: &str = "CORRUPTION";
const RECORD_PART: &str = "CORRUPTION.part";
const TABLE_SUFFIX: &str = ".sst";

/// The known corruption of one store.
pub(super) struct CorruptionRecord {
    path: PathBuf,
    database: PathBuf,
    finding: Mutex<Option<Finding>>,
}

struct Finding {
    text: String,
    is_saved: bool,
}

impl CorruptionRecord {
    /// Reads the record of an earlier run, if there is one.
    pub(super) fn open(path: &Path, database: &Path) -> io::Result<Self> {
        let file = path.join(RECORD);
        let finding = match fs::read(&file).at(&file) {
            Ok(bytes) => Some(Finding {
                text: String::from_utf8_lossy(&bytes).trim().to_owned(),
                is_saved: true,
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let record = Self {
            path: path.to_owned(),
            database: database.to_owned(),
            finding: Mutex::new(finding),
        };
        record.maintain();
        if let Some(corruption) = record.known() {
            log(&corruption);
        }
        Ok(record)
    }

    /// Returns the corrupt file and the cause, if any.
    pub(super) fn known(&self) -> Option<String> {
        self.lock().as_ref().map(|finding| finding.text.clone())
    }

    /// Records `error` if it is the first corruption, and returns it with the file named first.
    pub(super) fn observe(&self, error: Error) -> Error {
        let Error::Corruption { context } = error else {
            return error;
        };
        let context = describe(&context, &self.database);
        let mut finding = self.lock();
        if finding.is_none() {
            log(&context);
            let saved = self.save(&context).at(&self.path.join(RECORD));
            if let Err(error) = &saved {
                tracing::warn!(%error, "cannot save the corruption record; retrying every second");
            }
            *finding = Some(Finding {
                text: context.clone(),
                is_saved: saved.is_ok(),
            });
        }
        Error::Corruption { context }
    }

    /// Whether there is a finding that names no file.
    pub(super) fn lacks_file(&self) -> bool {
        self.known().is_some_and(|text| file_name(&text).is_none())
    }

    /// Replaces the finding with one that names the file.
    pub(super) fn attribute(&self, text: String) {
        log(&text);
        let mut finding = self.lock();
        let is_saved = self.save(&text).is_ok();
        *finding = Some(Finding { text, is_saved });
    }

    /// Removes the record of a missing blob file. The caller has verified that all blob files exist.
    pub(super) fn forget_missing_file(&self) {
        let is_missing = |finding: &mut Finding| finding.text.ends_with(blobs::MISSING);
        if self.lock().take_if(is_missing).is_some() {
            // If the removal fails, the next start removes the record.
            let _ = fs::remove_file(self.path.join(RECORD));
        }
    }

    /// Retries a failed save, and removes the record of a file that RocksDB has deleted.
    pub(super) fn maintain(&self) {
        let mut known = self.lock();
        let Some(finding) = known.as_mut() else {
            return;
        };
        let name = file_name(&finding.text).filter(|_| !finding.text.ends_with(blobs::MISSING));
        let file = name.map(|name| self.database.join(name));
        if let Some(file) = file.filter(|file| matches!(file.try_exists(), Ok(false))) {
            tracing::info!(file = %file.display(), "the corrupt file is no longer part of the store");
            // If the removal fails, the next start removes the record.
            let _ = fs::remove_file(self.path.join(RECORD));
            *known = None;
        } else if !finding.is_saved {
            finding.is_saved = self.save(&finding.text).is_ok();
        }
    }

    fn save(&self, text: &str) -> io::Result<()> {
        let part = self.path.join(RECORD_PART);
        let mut file = File::create(&part)?;
        writeln!(file, "{text}")?;
        file.sync_data()?;
        fs::rename(&part, self.path.join(RECORD))?;
        File::open(&self.path)?.sync_all()
    }

    fn lock(&self) -> MutexGuard<'_, Option<Finding>> {
        // No code that can panic runs under this lock.
        self.finding.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn log(corruption: &str) {
    tracing::error!(
        corruption,
        "the store is corrupt and must be rebuilt from other nodes; a restart does not repair it"
    );
}

/// The name of the first table that `text` mentions, or else of the first blob file.
fn file_name(text: &str) -> Option<&str> {
    numbered_name(text, TABLE_SUFFIX).or_else(|| numbered_name(text, blobs::SUFFIX))
}

fn numbered_name<'a>(text: &'a str, suffix: &str) -> Option<&'a str> {
    text.match_indices(suffix).find_map(|(end, _)| {
        let start = text[..end]
            .trim_end_matches(|c: char| c.is_ascii_digit())
            .len();
        (start < end).then(|| &text[start..end + suffix.len()])
    })
}

/// Reduces RocksDB's message to the file and the cause. A message that names no file is kept in full.
fn describe(message: &str, database: &Path) -> String {
    let message = message.trim_start_matches("Corruption: ");
    let Some(name) = file_name(message) else {
        return message.to_owned();
    };
    let cause = message.split_once(':').map_or(message, |(cause, _)| cause);
    let path = database.join(name);
    match name.ends_with(TABLE_SUFFIX) {
        true => format!("table {}: {cause}", path.display()),
        false => blobs::describe(&path, cause),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: &str = "Corruption: block checksum mismatch: stored = 1, computed = 2, type = 4  \
        in /a.sst b/db/000012.sst offset 0 size 9";

    fn corruption(context: &str) -> Error {
        let context = context.to_owned();
        Error::Corruption { context }
    }

    #[test]
    fn the_description_names_the_table_and_the_cause() {
        let database = Path::new("/data/db");
        assert_eq!(
            describe(MESSAGE, database),
            "table /data/db/000012.sst: block checksum mismatch"
        );
        assert_eq!(describe("Corruption: bad key: 7", database), "bad key: 7");
    }

    #[test]
    fn first_finding_persists_until_its_table_is_deleted() {
        let directory = tempfile::tempdir().expect("directory");
        let open = || CorruptionRecord::open(directory.path(), directory.path()).expect("open");
        let table = directory.path().join("000012.sst");
        fs::write(&table, "").expect("write");
        let record = open();
        assert_eq!(record.observe(Error::Closed), Error::Closed);
        assert_eq!(record.known(), None);
        record.observe(corruption(MESSAGE));
        record.observe(corruption("a later finding"));
        let known = record.known().expect("the corruption is recorded");
        assert!(known.contains("000012.sst"), "{known}");
        assert_eq!(open().known(), Some(known));
        fs::remove_file(table).expect("remove");
        record.maintain();
        assert_eq!(record.known(), None);
        assert!(!directory.path().join(RECORD).exists());
    }
}
