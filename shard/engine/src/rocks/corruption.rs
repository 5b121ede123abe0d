//! The record of a corrupt table.
//!
//! RocksDB reports a bad block only to the operation that reads it, and forgets it at once. The first finding is therefore
//! kept in a file beside the database, so that a restart does not hide it. The record ends when its table is no longer
//! part of the store.

use crate::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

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
        let finding = match fs::read(path.join(RECORD)) {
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

    /// The file and the cause.
    pub(super) fn known(&self) -> Option<String> {
        self.lock().as_ref().map(|finding| finding.text.clone())
    }

    /// Records `error` if it is the first corruption, and returns it with the table named first.
    pub(super) fn observe(&self, error: Error) -> Error {
        let Error::Corruption { context } = error else {
            return error;
        };
        let context = describe(&context, &self.database);
        let mut finding = self.lock();
        if finding.is_none() {
            log(&context);
            let saved = self.save(&context);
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

    /// Retries a failed save, and removes the record of a table that no longer exists.
    pub(super) fn maintain(&self) {
        let mut known = self.lock();
        let Some(finding) = known.as_mut() else {
            return;
        };
        let table = table_name(&finding.text).map(|name| self.database.join(name));
        if let Some(table) = table.filter(|table| matches!(table.try_exists(), Ok(false))) {
            tracing::info!(table = %table.display(), "the corrupt table is no longer part of the store");
            // A record that stays behind is removed at the next start.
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
        "the store is corrupt; replace this node, because a restart does not repair it"
    );
}

/// The name of the first table that `text` mentions.
fn table_name(text: &str) -> Option<&str> {
    text.match_indices(TABLE_SUFFIX).find_map(|(end, _)| {
        let start = text[..end]
            .trim_end_matches(|c: char| c.is_ascii_digit())
            .len();
        (start < end).then(|| &text[start..end + TABLE_SUFFIX.len()])
    })
}

/// Reduces RocksDB's message to the table and the cause. A message without a table stays whole.
fn describe(message: &str, database: &Path) -> String {
    let message = message.trim_start_matches("Corruption: ");
    let Some(table) = table_name(message) else {
        return message.to_owned();
    };
    let cause = message.split_once(':').map_or(message, |(cause, _)| cause);
    format!("table {}: {cause}", database.join(table).display())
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
    fn the_first_finding_lasts_as_long_as_its_table() {
        let directory = tempfile::tempdir().expect("directory");
        let open = || CorruptionRecord::open(directory.path(), directory.path()).expect("open");
        let table = directory.path().join("000012.sst");
        fs::write(&table, "").expect("write");
        let record = open();
        assert_eq!(record.observe(Error::Closed), Error::Closed);
        assert_eq!(record.known(), None);
        record.observe(corruption(MESSAGE));
        record.observe(corruption("a later finding"));
        let known = record.known().expect("it is recorded");
        assert!(known.contains("000012.sst"), "{known}");
        assert_eq!(open().known(), Some(known));
        fs::remove_file(table).expect("remove");
        record.maintain();
        assert_eq!(record.known(), None);
        assert!(!directory.path().join(RECORD).exists());
    }
}
