//! Blob files: large records of the state, stored outside its tables.
//!
//! A flush writes each large record once to a blob file and puts a reference into the table, so compactions move only
//! references. A compaction that drops a reference counts the record as garbage, and RocksDB deletes a file that holds
//! nothing else. RocksDB's own garbage collection relocates records by age, even if nothing was deleted. It is therefore
//! off, except during a step that `reclaim` has planned.

use super::failure;
use super::store::RocksStore;
use crate::Space;
use crate::error::{AtPath, Error, Result};
use caucus_metrics::BackgroundTask;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, Ordering::SeqCst};
use rocksdb::properties;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::{MutexGuard, PoisonError};

/// The file name suffix of blob files.
pub(super) const SUFFIX: &str = ".blob";
/// The cause in the report of a blob file that does not exist.
pub(super) const MISSING: &str = "the file is missing";

/// The sizes of the parts of a file, from RocksDB's `blob_log_format.h`.
const HEADER_BYTES: usize = 30;
const RECORD_HEADER_BYTES: usize = 32;
const FOOTER_BYTES: usize = 32;
/// The header of a file without expiry in the third column family: magic number, version, family and flags.
const HEADER_START: [u8; 13] = [0x37, 0x8f, 0x24, 0, 1, 0, 0, 0, 2, 0, 0, 0, 0];

/// The dynamic blob settings of a store.
#[derive(Default)]
pub(super) struct BlobSettings {
    pub(super) files: OptionRequest,
    pub(super) compression: OptionRequest,
    /// Held while garbage collection is on.
    collection: Mutex<()>,
}

/// An option that stays on from its first request until the engine closes.
#[derive(Default)]
pub(super) struct OptionRequest {
    is_requested: AtomicBool,
    is_applied: AtomicBool,
}

impl OptionRequest {
    /// Requests the option. Returns whether this is the first request.
    pub(super) fn request(&self) -> bool {
        !self.is_requested.load(SeqCst) && !self.is_requested.swap(true, SeqCst)
    }
}

/// A blob file that the manifest lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BlobFile {
    pub(super) number: u64,
    /// The bytes of all records, garbage included.
    pub(super) bytes: u64,
    pub(super) garbage_bytes: u64,
}

/// Garbage collection is on until this guard is dropped.
pub(super) struct Collection<'a> {
    store: &'a RocksStore,
    _exclusive: MutexGuard<'a, ()>,
}

impl RocksStore {
    /// Applies the pending requests. Blocks while RocksDB writes its options file; the next call retries a failure.
    pub(super) fn apply_blob_request(&self) {
        for (request, option) in [
            (
                &self.blobs.compression,
                ("blob_compression_type", "kLZ4Compression"),
            ),
            (&self.blobs.files, ("enable_blob_files", "true")),
        ] {
            if !request.is_requested.load(SeqCst) || request.is_applied.load(SeqCst) {
                continue;
            }
            match self.set_options(Space::State, &[option]) {
                Ok(()) => request.is_applied.store(true, SeqCst),
                Err(error) => BackgroundTask::Storage
                    .failed(format_args!("cannot configure blob files: {error}")),
            }
        }
    }

    /// Makes compactions relocate the records in the oldest `share` of the files. RocksDB also starts compactions for that
    /// purpose while garbage is at least `garbage_ratio` of those files; a ratio of 1 starts none.
    pub(super) fn collect_blobs(&self, share: f64, garbage_ratio: f64) -> Result<Collection<'_>> {
        let exclusive = self.blobs.collection.lock();
        let collection = Collection {
            store: self,
            _exclusive: exclusive.unwrap_or_else(PoisonError::into_inner),
        };
        let (share, garbage_ratio) = (share.to_string(), garbage_ratio.to_string());
        self.set_options(
            Space::State,
            &[
                ("enable_blob_garbage_collection", "true"),
                ("blob_garbage_collection_age_cutoff", &share),
                ("blob_garbage_collection_force_threshold", &garbage_ratio),
            ],
        )?;
        Ok(collection)
    }

    /// The bytes of all blob files on disk, including replaced files that scans still read.
    pub(super) fn blob_disk_bytes(&self) -> u64 {
        self.number(Space::State, c"rocksdb.total-blob-file-size")
    }

    /// The bytes of the current blob files, garbage included.
    pub(super) fn blob_file_bytes(&self) -> u64 {
        self.number(Space::State, c"rocksdb.live-blob-file-size")
    }

    pub(super) fn blob_garbage_bytes(&self) -> u64 {
        self.number(Space::State, c"rocksdb.live-blob-file-garbage-size")
    }

    /// The current blob files, oldest first.
    pub(super) fn blob_files(&self) -> Result<Vec<BlobFile>> {
        let text = self.state_files()?;
        Ok(text.lines().filter_map(BlobFile::parse).collect())
    }

    /// The names of the tables that refer to a blob file with a number up to `last`.
    pub(super) fn tables_with_blobs_up_to(&self, last: u64) -> Result<BTreeSet<String>> {
        let name = |line: &str| {
            let table: u64 = line.split_once(':')?.0.trim().parse().ok()?;
            let oldest = line.split_once(" blob_file:")?.1.split('(').next()?;
            (oldest.parse::<u64>().ok()? <= last).then(|| format!("/{table:06}.sst"))
        };
        Ok(self.state_files()?.lines().filter_map(name).collect())
    }

    /// The files of the state, one on each line. The binding exposes blob files only in this text.
    fn state_files(&self) -> Result<String> {
        let family = self.family(Space::State)?;
        let text = self.db().property_value_cf(family, properties::SSTABLES);
        Ok(text.map_err(failure)?.unwrap_or_default())
    }

    /// Fails if a blob file is missing or truncated. RocksDB makes this check at open only for tables.
    pub(super) fn check_blob_files(&self) -> Result<()> {
        let files = self.blob_files()?;
        for file in &files {
            let path = file.path(self.db().path());
            let expected = file.bytes + (HEADER_BYTES + FOOTER_BYTES) as u64;
            let cause = match fs::metadata(&path).at(&path).map(|found| found.len()) {
                Ok(bytes) if bytes == expected => continue,
                Ok(bytes) => format!("the file has {bytes} bytes instead of {expected}"),
                Err(error) if error.kind() == io::ErrorKind::NotFound => MISSING.to_owned(),
                Err(error) => return Err(error.into()),
            };
            // A compaction may have replaced the file since it was listed.
            if self.blob_files()?.iter().any(|f| f.number == file.number) {
                let context = describe(&path, &cause);
                return Err(Error::Corruption { context });
            }
        }
        // Garbage collection would otherwise move the records back into tables.
        if !files.is_empty() {
            self.blobs.files.request();
            self.apply_blob_request();
        }
        Ok(())
    }
}

impl Drop for Collection<'_> {
    fn drop(&mut self) {
        // RocksDB applies an option even if it cannot write its options file.
        let off = [("enable_blob_garbage_collection", "false")];
        if let Err(error) = self.store.set_options(Space::State, &off) {
            tracing::debug!(%error, "cannot save the options after blob garbage collection");
        }
    }
}

impl BlobFile {
    fn parse(line: &str) -> Option<BlobFile> {
        let field = |name: &str| line.split_once(name)?.1.split(' ').next()?.parse().ok();
        Some(BlobFile {
            number: field("blob_file_number: ")?,
            bytes: field("total_blob_bytes: ")?,
            garbage_bytes: field("garbage_blob_bytes: ")?,
        })
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.garbage_bytes)
    }

    pub(super) fn path(&self, database: &Path) -> PathBuf {
        database.join(format!("{:06}{SUFFIX}", self.number))
    }

    /// Verifies all checksums of the file, and returns the first defect. RocksDB's errors do not name a corrupt blob file.
    pub(super) fn defect(&self, database: &Path) -> io::Result<Option<&'static str>> {
        let file = BufReader::new(File::open(self.path(database))?);
        match find_defect(file, self.bytes) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Ok(Some("the file is truncated"))
            }
            checked => checked,
        }
    }
}

/// Formats a corruption finding for a blob file.
pub(super) fn describe(path: &Path, cause: &str) -> String {
    format!("blob file {}: {cause}", path.display())
}

fn find_defect(mut file: impl Read, mut records_bytes: u64) -> io::Result<Option<&'static str>> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact(&mut header)?;
    if !header.starts_with(&HEADER_START) {
        return Ok(Some("invalid header"));
    }
    let mut record = Vec::new();
    while records_bytes > 0 {
        // Key length, value length and expiry; their checksum; the checksum of key and value.
        let mut head = [0; RECORD_HEADER_BYTES];
        file.read_exact(&mut head)?;
        if head[24..28] != checksum(&head[..24]) {
            return Ok(Some("record header checksum mismatch"));
        }
        let lengths = head.as_chunks::<8>().0[..2].iter();
        let length = lengths.fold(0_u64, |sum, n| sum.saturating_add(u64::from_le_bytes(*n)));
        record.clear();
        file.by_ref().take(length).read_to_end(&mut record)?;
        if head[28..] != checksum(&record) {
            return Ok(Some("record checksum mismatch"));
        }
        records_bytes = records_bytes.saturating_sub((RECORD_HEADER_BYTES + record.len()) as u64);
    }
    let mut footer = [0; FOOTER_BYTES];
    file.read_exact(&mut footer)?;
    Ok((footer[28..] != checksum(&footer[..28])).then_some("footer checksum mismatch"))
}

/// RocksDB's masked CRC-32C.
fn checksum(bytes: &[u8]) -> [u8; 4] {
    let masked = crc32c::crc32c(bytes).rotate_right(15);
    masked.wrapping_add(0xa282_ead8).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The input is the head and the content of a record, and receives valid checksums.
    #[test]
    fn fuzz_blob_files() {
        let valid = [
            &1_u64.to_le_bytes()[..],
            &2_u64.to_le_bytes(),
            &[0; 8],
            b"kvv",
        ]
        .concat();
        caucus_fuzz::Fuzzer::new([valid]).run(|bytes| {
            _ = BlobFile::parse(&String::from_utf8_lossy(bytes));
            let (head, content) = bytes.split_at(bytes.len().min(24));
            let mut file = HEADER_START.to_vec();
            file.resize(HEADER_BYTES, 0);
            let footer = [0; 28];
            for part in [
                head,
                &checksum(head),
                &checksum(content),
                content,
                &footer,
                &checksum(&footer),
            ] {
                file.extend_from_slice(part);
            }
            matches!(find_defect(&file[..], 1), Ok(None))
        });
    }
}
