//! RocksDB's tables and their contents.

use caucus_engine::rocks::{Options, RocksEngine};
use caucus_engine::{Direction, Engine, Reader, Space, WriteBatch};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

fn key(number: u32) -> Vec<u8> {
    format!("key {number:06}").into_bytes()
}

/// Returns incompressible bytes that differ for each number.
fn value(number: u32, bytes: usize) -> Vec<u8> {
    let mut state = u64::from(number) + 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 32) as u8
    };
    (0..bytes).map(|_| next()).collect()
}

fn put(engine: &dyn Engine, space: Space, numbers: Range<u32>, bytes: usize) {
    for number in numbers {
        let mut batch = WriteBatch::new();
        batch.put(space, key(number), value(number, bytes));
        engine.write(batch).expect("write");
    }
}

fn tables(path: &Path) -> Vec<PathBuf> {
    files(path, "sst")
}

fn files(path: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(path.join("db")).expect("list");
    let paths = entries.map(|entry| entry.expect("entry").path());
    paths
        .filter(|path| path.extension().is_some_and(|ending| ending == extension))
        .collect()
}

fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    bytes.windows(wanted.len()).position(|part| part == wanted)
}

/// Simulates a misdirected read, in which the disk or file system returns the wrong block. The block is intact, so a
/// checksum of its contents alone would pass.
#[test]
fn misplaced_block_is_detected() {
    let directory = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(directory.path(), Options::default()).expect("open");
    // The values exceed the block size, so each block holds one value.
    put(&engine, Space::State, 0..100, 9000);
    engine.compact().expect("compact");
    drop(engine);
    let tables = tables(directory.path());
    let [table] = &tables[..] else {
        panic!("{tables:?}")
    };
    let mut bytes = fs::read(table).expect("read");
    let at = |number| find(&bytes, &value(number, 9000)).expect("the value is not compressed");
    let (first, second) = (at(10), at(20));
    let length = at(11) - first;
    assert_eq!(
        (second - first) % length,
        0,
        "all blocks have the same length"
    );
    // A value is preceded by four bytes of lengths, the key, and RocksDB's eight-byte key suffix.
    let begin = 4 + key(0).len() + 8;
    let block = |value: usize| value - begin..value - begin + length;
    let (left, right) = (bytes[block(first)].to_vec(), bytes[block(second)].to_vec());
    bytes[block(first)].copy_from_slice(&right);
    bytes[block(second)].copy_from_slice(&left);
    fs::write(table, &bytes).expect("write");

    let engine = RocksEngine::open(directory.path(), Options::default()).expect("open");
    for number in [10, 20] {
        let read = engine.get(Space::State, &key(number));
        assert!(
            read.as_ref().is_err_and(|error| error.is_corruption()),
            "{number}: {:?}",
            read.map(|value| value.map(|value| value.len()))
        );
    }
    let whole = engine.get(Space::State, &key(11)).expect("read");
    assert_eq!(whole.as_deref(), Some(&value(11, 9000)[..]));
}

#[test]
fn a_large_value_stays_in_the_cache() {
    let directory = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(directory.path(), Options::default()).expect("open");
    put(&engine, Space::State, 0..1, MIB);
    engine.compact().expect("compact");
    assert!(engine.stats().block_cache_bytes < MIB as u64);
    engine.get(Space::State, &key(0)).expect("read");
    assert!(engine.stats().block_cache_bytes >= MIB as u64);
}

#[test]
fn promptly_purged_entries_never_reach_a_table() {
    let directory = tempfile::tempdir().expect("directory");
    let options = Options {
        write_buffer_bytes: MIB,
        ..Options::default()
    };
    let engine = RocksEngine::open(directory.path(), options).expect("open");
    let mut written = 0;
    while engine.stats().disk_bytes == 0 {
        put(&engine, Space::Log, written..written + 8, 16 * KIB);
        written += 8;
        // Purge often, because the capacity of a memtable depends on the number of CPUs.
        if written.is_multiple_of(24) {
            let mut batch = WriteBatch::new();
            batch.delete_range(Space::Log, key(0)..key(written - 8));
            engine.write(batch).expect("write");
        }
        assert!(written < 10_000, "the memtable was never flushed");
    }
    let all = u64::from(written) * 16 * KIB as u64;
    let bytes = engine.stats().disk_bytes;
    assert!(bytes < all / 2, "{bytes} of {all} bytes are in tables");
}

/// Such a scan sends a snapshot to another node.
#[test]
fn full_state_scan_does_not_fill_the_cache() {
    let directory = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(directory.path(), Options::default()).expect("open");
    put(&engine, Space::State, 0..800, 10 * KIB);
    engine.compact().expect("compact");
    let snapshot = engine.snapshot();
    for direction in [Direction::Forward, Direction::Reverse] {
        let scan = snapshot.scan(Space::State, b"", b"", direction);
        let mut scan = scan.expect("scan");
        let mut found = Vec::new();
        while let Some((key, value)) = scan.next().expect("read") {
            assert_eq!(value.len(), 10 * KIB);
            found.push(key);
        }
        if direction == Direction::Reverse {
            found.reverse();
        }
        assert!(
            found
                .iter()
                .eq((0..800).map(key).collect::<Vec<_>>().iter())
        );
    }
    let cached = engine.stats().block_cache_bytes;
    assert!(cached < 2 * MIB as u64, "{cached} bytes of 8 MiB");
}

/// The housekeeping thread records the length periodically, without a sync request.
#[test]
fn manifest_length_is_recorded_without_a_sync() {
    let directory = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(directory.path(), Options::default()).expect("open");
    put(&engine, Space::State, 0..1, 100);
    engine.compact().expect("compact");
    let read = |name: &str| fs::read_to_string(directory.path().join(name)).unwrap_or_default();
    let manifest = read("db/CURRENT").trim_end().to_owned();
    let length =
        || fs::metadata(directory.path().join("db").join(&manifest)).map_or(0, |m| m.len());
    let is_noted = || read("MANIFEST-MARK").starts_with(&format!("{manifest} {} ", length()));
    // The timeout allows for a heavily loaded machine.
    let (_waits, ends) = std::sync::mpsc::channel::<()>();
    let looked =
        (0..3000).any(|_| is_noted() || ends.recv_timeout(Duration::from_millis(10)).is_ok());
    assert!(looked, "{:?}", read("MANIFEST-MARK"));
}

/// No client reads the corrupt block, so only the background verification can find it.
#[test]
fn a_corrupt_table_is_found_in_the_background_and_remembered() {
    for space in Space::ALL {
        let directory = tempfile::tempdir().expect("directory");
        let open = || RocksEngine::open(directory.path(), Options::default()).expect("open");
        let engine = open();
        put(&engine, space, 0..100, 9000);
        engine.compact().expect("compact");
        assert_eq!(engine.stats().corruption, None);
        drop(engine);
        let table = tables(directory.path()).pop().expect("a table");
        let mut bytes = fs::read(&table).expect("read");
        let at = find(&bytes, &value(50, 9000)).expect("the value is not compressed");
        bytes[at] ^= 1;
        fs::write(&table, &bytes).expect("write");

        let expected = format!("table {}: block checksum mismatch", table.display());
        let engine = open();
        let (_waits, ends) = std::sync::mpsc::channel::<()>();
        let found = (0..6000).find_map(|_| {
            let _ = ends.recv_timeout(Duration::from_millis(10));
            engine.stats().corruption
        });
        assert_eq!(found.as_ref(), Some(&expected));
        drop(engine);
        let engine = open();
        assert_eq!(engine.stats().corruption.as_ref(), Some(&expected));
        let error = engine
            .get(space, &key(50))
            .expect_err("the block is corrupt");
        assert_eq!(error.to_string(), format!("storage is corrupt: {expected}"));
    }
}

/// An engine with one blob file that holds 100 values.
fn with_blob_file(path: &Path) -> (RocksEngine, PathBuf) {
    let engine = RocksEngine::open(path, Options::default()).expect("open");
    engine.enable_blob_files();
    put(&engine, Space::State, 0..100, 9000);
    engine.flush().expect("flush");
    (engine, files(path, "blob").pop().expect("a blob file"))
}

#[test]
fn blob_files_hold_large_state_records_once_enabled() {
    let directory = tempfile::tempdir().expect("directory");
    let blob_files = || files(directory.path(), "blob");
    let engine = RocksEngine::open(directory.path(), Options::default()).expect("open");
    put(&engine, Space::State, 0..100, 3000);
    engine.compact().expect("compact");
    assert!(blob_files().is_empty());

    engine.enable_blob_files();
    put(&engine, Space::State, 100..200, 1100);
    put(&engine, Space::Log, 0..100, 3000);
    engine.compact().expect("compact");
    let (written, stats) = (blob_files(), engine.stats());
    assert!((300_000..320_000).contains(&stats.blob_bytes), "{stats:?}");
    assert!((700_000..780_000).contains(&stats.disk_bytes), "{stats:?}");
    engine.compact().expect("compact");
    assert_eq!(blob_files(), written, "files without garbage are kept");

    let mut batch = WriteBatch::new();
    batch.delete_range(Space::State, key(0)..key(10));
    engine.write(batch).expect("write");
    drop(engine);
    let engine = RocksEngine::open(directory.path(), Options::default()).expect("open");
    engine.compact().expect("compact");
    let live = engine.stats().blob_bytes;
    assert!((270_000..290_000).contains(&live), "{live}");
    let lengths = blob_files().into_iter();
    let lengths = lengths.map(|file| fs::metadata(file).expect("metadata").len());
    assert_eq!(lengths.sum::<u64>(), live, "no garbage is left");
    let read = engine.get(Space::State, &key(50)).expect("read");
    assert_eq!(read.as_deref(), Some(&value(50, 3000)[..]));
}

#[test]
fn blob_files_are_compressed_only_on_request() {
    let directory = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(directory.path(), Options::default()).expect("open");
    let added_bytes = |number| {
        let (before, mut batch) = (engine.stats().blob_bytes, WriteBatch::new());
        batch.put(Space::State, key(number), vec![7; MIB]);
        engine.write(batch).expect("write");
        engine.flush().expect("flush");
        engine.stats().blob_bytes - before
    };
    engine.enable_blob_files();
    assert!(added_bytes(0) > MIB as u64);
    engine.compress_blob_files();
    assert!((1..MIB as u64 / 10).contains(&added_bytes(1)));
    for number in 0..2 {
        let read = engine.get(Space::State, &key(number)).expect("read");
        assert_eq!(read.as_deref(), Some(&vec![7; MIB][..]));
    }
}

#[test]
fn a_corrupt_blob_file_is_found_in_the_background_and_named() {
    let directory = tempfile::tempdir().expect("directory");
    let open = || RocksEngine::open(directory.path(), Options::default()).expect("open");
    let (engine, intact) = with_blob_file(directory.path());
    put(&engine, Space::State, 100..200, 9000);
    engine.flush().expect("flush");
    drop(engine);
    let mut files = files(directory.path(), "blob").into_iter();
    let file = files.find(|file| *file != intact).expect("a second file");
    let mut bytes = fs::read(&file).expect("read");
    let at = find(&bytes, &value(150, 9000)[..100]).expect("the value is incompressible");
    bytes[at] ^= 1;
    fs::write(&file, &bytes).expect("write");

    let expected = format!("blob file {}: record checksum mismatch", file.display());
    let engine = open();
    let (_waits, ends) = std::sync::mpsc::channel::<()>();
    let is_named = (0..6000).any(|_| {
        let _ = ends.recv_timeout(Duration::from_millis(10));
        engine.stats().corruption.as_ref() == Some(&expected)
    });
    assert!(is_named, "{:?}", engine.stats().corruption);
    drop(engine);
    let engine = open();
    assert_eq!(engine.stats().corruption, Some(expected));
    let read = engine.get(Space::State, &key(150));
    assert!(read.is_err_and(|error| error.is_corruption()));
}

#[test]
fn a_missing_blob_file_is_reported_and_prevents_a_start() {
    let directory = tempfile::tempdir().expect("directory");
    let open = || RocksEngine::open(directory.path(), Options::default());
    let (engine, file) = with_blob_file(directory.path());
    drop(engine);
    let engine = open().expect("open");
    let aside = directory.path().join("aside");
    fs::rename(&file, &aside).expect("rename");
    let expected = format!("blob file {}: the file is missing", file.display());
    // The background verification may have opened the file already, and then the read succeeds.
    if let Err(error) = engine.get(Space::State, &key(1)) {
        assert!(error.is_corruption(), "{error}");
        assert_eq!(engine.stats().corruption.as_ref(), Some(&expected));
    }
    drop(engine);
    let error = open().map(drop).expect_err("a file is missing");
    assert_eq!(error.to_string(), format!("storage is corrupt: {expected}"));
    fs::rename(&aside, &file).expect("rename");
    assert_eq!(open().expect("open").stats().corruption, None);
}
