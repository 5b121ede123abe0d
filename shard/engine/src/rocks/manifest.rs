//! Detects truncation and corruption of RocksDB's manifest.
//!
//! The manifest lists the tables and WAL files. RocksDB cannot detect a manifest truncated at a record boundary: it
//! opens an old set of tables and replays the current WAL on top of the gap. A mark file next to the database therefore
//! records a length that the manifest durably had. The mark may lag, which only weakens the check, and a lost mark
//! disables the check. It must never overstate the length.

mod records;

use crate::error::{AtPath, Error, Result};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

const MARK: &str = "MANIFEST-MARK";
const MARK_PART: &str = "MANIFEST-MARK.part";

/// The name and length of a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Length {
    name: String,
    bytes: u64,
}

impl Length {
    /// Returns the length of the current manifest.
    fn now(database: &Path) -> io::Result<Length> {
        match Length::read(database) {
            // A rollover can delete the manifest after `CURRENT` was read.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Length::read(database),
            outcome => outcome,
        }
    }

    fn read(database: &Path) -> io::Result<Length> {
        let current = database.join("CURRENT");
        let name = fs::read_to_string(&current)
            .at(&current)?
            .trim_end()
            .to_owned();
        let manifest = database.join(&name);
        let bytes = fs::metadata(&manifest).at(&manifest)?.len();
        Ok(Length { name, bytes })
    }

    /// Returns the manifest's number. Later manifests have higher numbers, and each is fully written before use.
    fn number(&self) -> Option<u64> {
        self.name.strip_prefix("MANIFEST-")?.parse().ok()
    }

    fn to_text(&self) -> String {
        let text = format!("{} {}", self.name, self.bytes);
        format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes()))
    }

    fn parse(text: &str) -> Option<Length> {
        let (checked, crc) = text.strip_suffix('\n')?.rsplit_once(' ')?;
        let (name, bytes) = checked.split_once(' ')?;
        let length = Length {
            name: name.to_owned(),
            bytes: bytes.parse().ok()?,
        };
        (crc == format!("{:08x}", crc32c::crc32c(checked.as_bytes()))).then_some(length)
    }
}

/// Checks, before RocksDB opens, that the manifest is not shorter or older than the mark, and has no corrupt record.
pub(super) fn check(path: &Path, database: &Path) -> Result<()> {
    let file = path.join(MARK);
    let text = match fs::read(&file).at(&file) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    let corrupt = |context: String| Err(Error::Corruption { context });
    let Some(mark) = Length::parse(&text) else {
        return corrupt(format!("{} is corrupt", file.display()));
    };
    let now = match Length::now(database) {
        Ok(now) => now,
        // RocksDB reports this case with a better message.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    if now.number() < mark.number() || (now.name == mark.name && now.bytes < mark.bytes) {
        return corrupt(format!(
            "the manifest is truncated or outdated: {} has {} bytes, but {} had {}",
            now.name, now.bytes, mark.name, mark.bytes
        ));
    }
    // The mark says nothing about a newer manifest.
    let marked = if now.name == mark.name { mark.bytes } else { 0 };
    let manifest = database.join(&now.name);
    let found = File::open(&manifest).and_then(|file| records::first_corrupt(file, marked));
    match found.at(&manifest)? {
        Some(offset) => corrupt(format!(
            "the manifest is corrupt: {} has an invalid record at offset {offset}",
            manifest.display()
        )),
        None => Ok(()),
    }
}

/// Records the manifest's length if it differs from `known`. Blocks on disk I/O.
pub(super) fn note(path: &Path, database: &Path, known: &mut Option<Length>) -> io::Result<()> {
    let now = Length::now(database)?;
    if known.as_ref() == Some(&now) {
        return Ok(());
    }
    // RocksDB may have written the manifest but not yet synced it.
    let manifest = database.join(&now.name);
    let synced = File::open(&manifest).and_then(|file| file.sync_data());
    match synced.at(&manifest) {
        // A rollover has deleted the manifest. The next call records its successor.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        outcome => outcome?,
    }
    if known.as_ref().is_none_or(|known| known.name != now.name) {
        // RocksDB may have replaced `CURRENT` but not yet synced the directory. A power loss would then restore a
        // manifest that is older than the mark.
        let synced = File::open(database).and_then(|directory| directory.sync_all());
        synced.at(database)?;
    }
    let part = path.join(MARK_PART);
    let mut file = File::create(&part).at(&part)?;
    file.write_all(now.to_text().as_bytes()).at(&part)?;
    file.sync_data().at(&part)?;
    // A power loss leaves either the old or the new file, and both are valid.
    fs::rename(&part, path.join(MARK)).at(&part)?;
    *known = Some(now);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocks::Options;
    use rocksdb::DB;
    use std::collections::BTreeSet;

    fn length(name: &str, bytes: u64) -> Length {
        Length {
            name: name.to_owned(),
            bytes,
        }
    }

    #[test]
    fn mark_round_trips_and_rejects_corruption() {
        let mark = length("MANIFEST-000012", 3456);
        let text = mark.to_text();
        assert_eq!(Length::parse(&text), Some(mark));
        for at in 0..text.len() {
            let mut flipped = text.clone().into_bytes();
            flipped[at] ^= 1;
            assert_eq!(Length::parse(&String::from_utf8_lossy(&flipped)), None);
            assert_eq!(Length::parse(&text[..at]), None);
        }
    }

    #[test]
    fn manifest_may_be_longer_or_newer_than_the_mark_but_not_shorter() {
        let directory = tempfile::tempdir().expect("directory");
        let (path, database) = (directory.path(), directory.path().join("db"));
        fs::create_dir(&database).expect("create");
        let write = |name: &str, bytes: usize| {
            let mut manifest = records::tests::record(100);
            manifest.resize(bytes, 0);
            fs::write(database.join(name), manifest).expect("write");
            fs::write(database.join("CURRENT"), format!("{name}\n")).expect("write");
        };
        write("MANIFEST-000009", 100);
        check(path, &database).expect("the check passes without a mark");
        note(path, &database, &mut None).expect("note");
        let is_refused = || check(path, &database).is_err_and(|error| error.is_corruption());
        for (name, bytes, refused) in [
            ("MANIFEST-000009", 100, false),
            ("MANIFEST-000009", 99, true),
            ("MANIFEST-000009", 101, false),
            ("MANIFEST-000010", 1, false),
            ("MANIFEST-000008", 1000, true),
        ] {
            write(name, bytes);
            assert_eq!(is_refused(), refused, "{name} {bytes}");
        }
    }

    #[test]
    fn rollover_bounds_the_manifest_and_keeps_the_mark_and_the_wal_tracking() {
        let directory = tempfile::tempdir().expect("directory");
        let (path, database) = (directory.path(), directory.path().join("db"));
        let mut options = Options::default().database();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        let open = || DB::open_cf(&options, &database, ["unflushed"]);
        let db = open().expect("open");
        // This write keeps the first WAL file live.
        let family = db.cf_handle("unflushed").expect("family");
        db.put_cf(family, "key", "value").expect("put");
        let (mut known, mut names) = (None, BTreeSet::new());
        for _ in 0..32 {
            // The manifest lists the first and the last key of each new table.
            db.put(vec![7_u8; 24 << 10], "value").expect("put");
            db.compact_range(None::<&[u8]>, None::<&[u8]>);
            db.flush_wal(true).expect("sync");
            check(path, &database).expect("an outdated mark is valid");
            note(path, &database, &mut known).expect("note");
            check(path, &database).expect("a current mark is valid");
            let marked = known.clone().expect("the mark is written");
            assert!(marked.bytes < 1280 << 10, "{marked:?}");
            names.insert(marked.name);
        }
        assert!(names.len() > 1, "{names:?}");
        drop(db);
        let entries = fs::read_dir(&database).expect("list");
        let files = entries.map(|entry| entry.expect("entry").path());
        let logs = files.filter(|file| file.extension().is_some_and(|end| end == "log"));
        let (oldest, aside) = (logs.min().expect("a WAL file"), path.join("aside"));
        fs::rename(&oldest, &aside).expect("rename");
        let error = open().map(drop).expect_err("a WAL file is missing");
        assert!(error.to_string().contains("Missing WAL"), "{error}");
        fs::rename(&aside, &oldest).expect("rename");
        let db = open().expect("open");
        let family = db.cf_handle("unflushed").expect("family");
        assert!(db.get_cf(family, "key").expect("get").is_some());
    }

    /// The input receives a valid checksum.
    #[test]
    fn fuzz_manifest_marks() {
        caucus_fuzz::Fuzzer::new(["MANIFEST-000005 1234"]).run_text(|text| {
            _ = Length::parse(text);
            let mark = format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes()));
            Length::parse(&mark).is_some_and(|length| length.number().is_some())
        });
    }
}
