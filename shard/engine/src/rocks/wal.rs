//! Detection of zero-filled gaps in the write-ahead log (WAL).
//!
//! RocksDB treats a record with zero length and type as unused preallocated space, and silently skips the rest of the
//! block. Zeroed sectors that begin at a record boundary therefore drop batches from the middle of the recovered data,
//! while later batches survive. This module finds such gaps before RocksDB opens.
//!
//! In the newest file, a gap can be a normal result of power loss: a sync was in progress, the file had its final
//! length, and its sectors reached the disk out of order (as on XFS). No write after the gap was then acknowledged. If
//! the gap is corruption, some were. The two cases cannot be distinguished here, and need not be: the file is truncated
//! at the gap, as RocksDB does at any other invalid record, and the replicas know how far their logs were synced (see
//! [`super`]). Older files are synced before a newer one is relied on, so a gap in them is corruption. The exception is
//! a power loss during the first sync of a new file, which is also rejected.
//!
//! **An older file truncated at a record boundary** has no zeros, and may still have the synced length recorded in the
//! manifest. RocksDB detects this itself (see `Options::database`): it replays the older file and discards the newer
//! ones.

use crate::error::{AtPath, Error, Result};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

/// The block size of a WAL file or a manifest. No record crosses a block boundary.
pub(super) const BLOCK_BYTES: usize = 32 << 10;
/// The size of a record header: a checksum, a two-byte length and a type.
pub(super) const HEADER_BYTES: usize = 7;

/// The type of the first record, which describes the previous WAL file and is not a batch.
const LINK: u8 = 130;

/// A zero-filled gap, at which the records of a WAL file end before the file does.
struct Hole<'a> {
    log: &'a Path,
    at: usize,
}

/// Repairs the WAL before RocksDB opens: truncates the newest file at its first gap, and fails on a gap in an older
/// file. A database without any WAL file gets an empty one.
pub(super) fn repair(database: &Path) -> Result<()> {
    let logs = match logs(database).at(database) {
        Ok(logs) => logs,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    if logs.is_empty() && database.join("CURRENT").exists() {
        // RocksDB would treat the complete loss of a never-synced file as corruption. It ignores a WAL file that is
        // older than its tables, and still detects missing files that were synced.
        let empty = database.join("000001.log");
        File::create(&empty).at(&empty)?;
        return Ok(());
    }
    let mut holes: Vec<Hole<'_>> = Vec::new();
    for (_, log) in &logs {
        let bytes = fs::read(log).at(log)?;
        let zeros = zeros(&bytes);
        // The last write may have ended within a header.
        let rest = zeros.map_or(link(&bytes), |at| at + HEADER_BYTES);
        let has_later_data = bytes[rest..].iter().any(|byte| *byte != 0);
        if let Some(hole) = holes.first().filter(|_| has_later_data) {
            return Err(Error::Corruption {
                context: format!("{}: zero-filled gap in the WAL", hole.log.display()),
            });
        }
        holes.extend(zeros.map(|at| Hole { log, at }));
    }
    // Trailing zeros are removed too. RocksDB writes to a new file before it deletes these, so a crash in between would
    // leave a gap in an older file.
    for hole in &holes {
        cut(hole).at(hole.log)?;
    }
    Ok(())
}

fn cut(hole: &Hole<'_>) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(hole.log)?;
    let log = hole.log.display();
    let bytes = file.metadata()?.len() - hole.at as u64;
    tracing::warn!(%log, at = hole.at, bytes, "zero-filled gap in the WAL; discarding all later records");
    file.set_len(hole.at as u64)?;
    file.sync_all()
}

/// Returns the total size of the WAL files, ignoring files that are deleted concurrently.
pub(super) fn size_bytes(database: &Path) -> u64 {
    let logs = logs(database).unwrap_or_default().into_iter();
    logs.flat_map(|(_, log)| log.metadata())
        .map(|it| it.len())
        .sum()
}

/// Returns the WAL files, oldest first.
fn logs(database: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(database)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        let number = name.and_then(|name| name.strip_suffix(".log")?.parse().ok());
        logs.extend(number.map(|number| (number, path)));
    }
    logs.sort_unstable();
    Ok(logs)
}

/// Returns the length of the record that describes the previous file, or 0 if there is none.
fn link(bytes: &[u8]) -> usize {
    match bytes.get(..HEADER_BYTES) {
        Some(header) if header[6] == LINK => record_bytes(header).min(bytes.len()),
        Some(_) | None => 0,
    }
}

/// Returns the size of a record, including its header.
pub(super) fn record_bytes(header: &[u8]) -> usize {
    HEADER_BYTES + usize::from(u16::from_le_bytes([header[4], header[5]]))
}

/// Returns the offset of the first header with zero length and type, or `None` if the record lengths cover the whole
/// file.
fn zeros(bytes: &[u8]) -> Option<usize> {
    let mut at = 0;
    while at + HEADER_BYTES <= bytes.len() {
        let left = BLOCK_BYTES - at % BLOCK_BYTES;
        if left < HEADER_BYTES {
            at += left;
            continue;
        }
        let header = &bytes[at..at + HEADER_BYTES];
        if header[4..].iter().all(|byte| *byte == 0) {
            return Some(at);
        }
        at += record_bytes(header);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(bytes: usize) -> Vec<u8> {
        let length = u16::try_from(bytes).unwrap().to_le_bytes();
        let header = [9, 9, 9, 9, length[0], length[1], 1];
        [&header[..], &vec![7; bytes]].concat()
    }

    /// Returns the contents of the files after repair, oldest first, or `None` if they are rejected and left unchanged.
    fn repaired(logs: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
        let directory = tempfile::tempdir().unwrap();
        // The numbers have different lengths, so the names do not sort in numeric order.
        let path = |at: usize| directory.path().join(format!("{}.log", at + 9));
        for (at, bytes) in logs.iter().enumerate() {
            fs::write(path(at), bytes).unwrap();
        }
        let outcome = repair(directory.path());
        let left: Vec<_> = (0..logs.len())
            .map(|at| fs::read(path(at)).unwrap())
            .collect();
        match outcome {
            Ok(()) => Some(left),
            Err(Error::Corruption { .. }) => {
                assert_eq!(left, logs);
                None
            }
            Err(error) => panic!("{error}"),
        }
    }

    fn stays(logs: &[&[u8]]) -> bool {
        repaired(logs).is_some_and(|left| left == logs)
    }

    #[test]
    fn trailing_zeros_do_not_become_a_gap_in_an_older_file() {
        let two = [record(100), record(200)].concat();
        let torn = [&two[..], &[0; 600]].concat();
        // The zeros begin in the middle of a header.
        let half = [&two[..], &[9, 9], &[0; 500]].concat();
        for log in [&two[..], &torn, &half] {
            assert_eq!(repaired(&[log]), Some(vec![two.clone()]));
        }
        assert!(stays(&[&[]]) && stays(&[&two, &two]));
        assert!(stays(&[&two[..250]]), "a torn record is left to RocksDB");
        assert_eq!(repaired(&[&two, &torn]), Some(vec![two.clone(); 2]));
        for newer in [&[][..], &[0; 100]] {
            assert_eq!(repaired(&[&torn, newer]), Some(vec![two.clone(), vec![]]));
        }
    }

    /// A power loss can leave a gap in the file being written. The node starts with the data before the gap.
    #[test]
    fn newest_wal_is_truncated_at_a_gap() {
        let two = [record(100), record(200)].concat();
        let hole = [&two[..], &[0; 600], &record(3)].concat();
        assert_eq!(repaired(&[&hole]), Some(vec![two.clone()]));
        assert_eq!(
            repaired(&[&two, &hole, &[]]),
            Some(vec![two.clone(), two.clone(), vec![]])
        );
        assert_eq!(
            repaired(&[&hole, &two]),
            None,
            "a newer file follows the gap"
        );
        assert_eq!(repaired(&[&[0; 600], &two]), None);
    }

    /// The first record of a new file is written before any batch.
    #[test]
    fn wal_with_only_a_link_record_is_not_data_after_a_gap() {
        let (mut link, batch) = (record(24), record(100));
        link[6] = LINK;
        let hole = [&batch[..], &[0; 600], &batch].concat();
        let cut = vec![batch.clone(), link.clone()];
        assert_eq!(repaired(&[&hole, &link]), Some(cut));
        assert_eq!(repaired(&[&hole, &[link, batch].concat()]), None);
    }

    #[test]
    fn database_without_a_wal_gets_an_empty_one() {
        let directory = tempfile::tempdir().unwrap();
        let logs = || logs(directory.path()).unwrap().len();
        repair(directory.path()).unwrap();
        assert_eq!(logs(), 0, "there is no database");
        fs::write(directory.path().join("CURRENT"), "MANIFEST-000004\n").unwrap();
        repair(directory.path()).unwrap();
        assert_eq!(logs(), 1);
    }

    #[test]
    fn only_wal_files_are_checked() {
        let directory = tempfile::tempdir().unwrap();
        let table = directory.path().join("000005.sst");
        let bytes = [&[0; 600][..], &record(3)].concat();
        fs::write(&table, &bytes).unwrap();
        repair(directory.path()).unwrap();
        assert_eq!(fs::read(&table).unwrap(), bytes);
    }

    /// The end of a block is padded with zeros if a header does not fit.
    #[test]
    fn block_padding_is_not_a_gap() {
        let full = record(BLOCK_BYTES - HEADER_BYTES - 5);
        assert!(stays(&[&[&full[..], &[0; 5], &record(10)].concat()]));
    }

    #[test]
    fn fuzz_wal_files() {
        caucus_fuzz::Fuzzer::new([[record(9), record(20), vec![0; 30]].concat()]).run(|bytes| {
            let gap = zeros(bytes);
            assert!(gap.map_or(link(bytes), |at| at + HEADER_BYTES) <= bytes.len());
            gap.is_some()
        });
    }
}
