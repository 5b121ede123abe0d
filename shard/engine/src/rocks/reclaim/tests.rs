//! Reclamation on RocksDB, judged by the entries and bytes that remain.

use super::defragment::rewrite;
use super::deletions::KeySpan;
use crate::rocks::{Options, RocksEngine};
use crate::{Engine, Reader, Space, WriteBatch, keys};
use bytes::Bytes;
use rocksdb::properties;
use std::ops::Range;
use std::time::Duration;
use tempfile::TempDir;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// Small tables scale all thresholds down, so that a few megabytes need several steps.
fn open_small() -> (TempDir, RocksEngine) {
    let options = Options {
        write_buffer_bytes: MIB as usize,
        table_bytes: 256 * KIB,
        level_bytes: MIB,
        ..Options::default()
    };
    let directory = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(directory.path(), options).expect("open");
    (directory, engine)
}

fn until(engine: &RocksEngine, what: &str, condition: impl Fn() -> bool) {
    let (_sender, never) = std::sync::mpsc::channel::<()>();
    let holds =
        (0..3000).any(|_| condition() || never.recv_timeout(Duration::from_millis(20)).is_ok());
    assert!(holds, "{what}: {:?}", engine.stats());
}

/// An incompressible value.
fn value(number: u32, bytes: u64) -> Vec<u8> {
    let word = |at: u64| xxhash_rust::xxh3::xxh3_64_with_seed(&at.to_be_bytes(), number.into());
    (0..bytes / 8)
        .flat_map(|at| word(at).to_be_bytes())
        .collect()
}

fn current(number: u32) -> Bytes {
    keys::current(2, 7, &number.to_be_bytes())
}

fn fill(
    engine: &RocksEngine,
    space: Space,
    key: fn(u32) -> Bytes,
    numbers: Range<u32>,
    bytes: u64,
) {
    for number in numbers {
        let mut batch = WriteBatch::new();
        batch.put(space, key(number), value(number, bytes));
        engine.write(batch.unlogged()).expect("write");
    }
}

fn delete(engine: &RocksEngine, keys: impl Iterator<Item = Bytes>, freed_bytes: u64) {
    let mut batch = WriteBatch::new();
    keys.for_each(|key| batch.delete(Space::State, key));
    batch.frees(freed_bytes);
    engine.write(batch.unlogged()).expect("write");
}

/// The entries of the state in memtables and tables, tombstones included.
fn entries(engine: &RocksEngine) -> u64 {
    let store = &engine.store;
    let in_memory = [
        properties::NUM_ENTRIES_ACTIVE_MEM_TABLE,
        properties::NUM_ENTRIES_IMM_MEM_TABLES,
    ];
    let in_memory = in_memory.map(|name| store.number(Space::State, name.as_c_str()));
    let family = store.family(Space::State).expect("family");
    let text = store
        .db()
        .property_value_cf(family, properties::AGGREGATED_TABLE_PROPERTIES);
    let text = text.expect("properties").expect("properties");
    let (_, rest) = text.split_once("# entries=").expect("entries");
    let in_tables = rest.split(';').next().and_then(|n| n.parse::<u64>().ok());
    in_memory.iter().sum::<u64>() + in_tables.expect("a number")
}

#[test]
fn tombstones_are_removed_from_the_memtable_without_further_writes() {
    let directory = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(directory.path(), Options::default()).expect("open");
    fill(&engine, Space::State, current, 0..25_001, 8);
    delete(&engine, (0..25_000).map(current), 0);
    until(&engine, "one entry is left", || entries(&engine) == 1);
}

#[test]
fn tombstones_are_removed_after_a_snapshot_without_rewriting_other_tables() {
    let (_directory, engine) = open_small();
    fill(
        &engine,
        Space::State,
        |n| keys::current(2, 9, &n.to_be_bytes()),
        0..8000,
        KIB,
    );
    fill(&engine, Space::State, current, 0..25_000, 8);
    engine.compact().expect("compact");
    let tables = || engine.store.db().live_files().expect("tables");
    let (before, snapshot) = (tables(), engine.snapshot());
    delete(&engine, (0..25_000).map(current), 0);
    let is_at_bottom = |table: &rocksdb::LiveFile| table.level == 6 && table.num_deletions > 0;
    until(&engine, "the span is compacted", || {
        tables().iter().any(is_at_bottom)
    });
    assert!(
        snapshot
            .get(Space::State, &current(5))
            .expect("read")
            .is_some()
    );
    drop(snapshot);
    until(&engine, "only live keys are left", || {
        entries(&engine) == 8000
    });
    let after = tables();
    let kept = before
        .iter()
        .filter(|old| after.iter().any(|new| new.name == old.name));
    assert!(kept.count() > before.len() / 2);
}

#[test]
fn tombstones_in_tables_are_found_after_a_restart() {
    let directory = tempfile::tempdir().expect("directory");
    let open = || RocksEngine::open(directory.path(), Options::default()).expect("open");
    let engine = open();
    fill(&engine, Space::State, |_| keys::meta(2, 1), 0..1, 8);
    fill(&engine, Space::State, current, 0..10_001, 8);
    engine.compact().expect("compact");
    // The store itself does not count deletes.
    let mut batch = WriteBatch::new();
    (0..10_001)
        .filter(|n| *n != 5000)
        .for_each(|n| batch.delete(Space::State, current(n)));
    engine.store.write(&batch).expect("write");
    engine.flush().expect("flush");
    drop(engine);
    let engine = open();
    until(&engine, "two entries are left", || entries(&engine) == 2);
}

#[test]
fn freed_records_are_removed_from_tables_and_blob_files() {
    let (_directory, engine) = open_small();
    engine.enable_blob_files();
    engine.flush().expect("flush");
    let large = |number: u32| keys::value(2, 7, &(number % 97).to_be_bytes(), number.into());
    let small = |number: u32| keys::dedup(2, number.into());
    fill(&engine, Space::State, large, 0..2000, 4 * KIB);
    fill(&engine, Space::State, small, 0..6000, KIB);
    engine.flush().expect("flush");
    // Every blob file keeps some live records.
    delete(
        &engine,
        (0..2000).filter(|n| n % 4 != 0).map(large),
        6 * MIB,
    );
    delete(&engine, (0..6000).map(small), 6 * MIB);
    until(&engine, "the disk space is reclaimed", || {
        engine.stats().disk_bytes < 3 * MIB
    });
    for number in (0..2000).step_by(4) {
        let read = engine.get(Space::State, &large(number)).expect("read");
        assert_eq!(read.as_deref(), Some(&value(number, 4 * KIB)[..]));
    }

    let mut batch = WriteBatch::new();
    batch.delete_range(Space::State, keys::prefix_range(2));
    engine.write(batch).expect("write");
    until(&engine, "a removed replica takes no space", || {
        engine.stats().disk_bytes < 16 * KIB
    });
}

#[test]
fn failed_compaction_is_reported_and_fails_later_steps() {
    let (_directory, engine) = open_small();
    let store = &engine.store;
    for _ in 0..2 {
        fill(&engine, Space::State, current, 0..10, 8);
        engine.flush().expect("flush");
    }
    let tables = (1..100).map(|number| store.db().path().join(format!("{number:06}.sst")));
    for table in tables.filter(|table| !table.exists()) {
        std::fs::create_dir(table).expect("a directory in place of the table");
    }
    let compacted = store.compact(Space::State, (&[], None), None);
    let errors = engine.stats().background_errors;
    let next_step = rewrite(store, Space::State, &KeySpan::all(), &|_| false);
    assert_eq!(
        (compacted.is_err(), errors, next_step.is_err()),
        (true, 1, true)
    );
}

#[test]
fn purged_log_is_removed_from_tables_and_the_wal() {
    let (_directory, engine) = open_small();
    fill(
        &engine,
        Space::Log,
        |n| keys::entry(1, n.into()),
        0..700,
        10 * KIB,
    );
    let mut batch = WriteBatch::new();
    batch.delete_range(Space::Log, keys::entry_range(1, 0..690));
    engine.write(batch).expect("write");
    until(&engine, "the disk space is reclaimed", || {
        let stats = engine.stats();
        stats.disk_bytes + stats.wal_bytes < 200 * KIB
    });
    assert!(
        engine
            .get(Space::Log, &keys::entry(1, 690))
            .expect("read")
            .is_some()
    );
}

#[test]
fn closing_during_forced_work_keeps_unlogged_writes() {
    let (directory, engine) = open_small();
    fill(&engine, Space::State, current, 0..8000, KIB);
    delete(&engine, (0..8000).step_by(2).map(current), 4 * MIB);
    // A step may be too short to observe; the engine then closes between two steps or after the last.
    until(&engine, "the compaction starts", || {
        let is_working = engine.reclaim.worker.mailbox.lock().is_working;
        let entries = entries(&engine);
        (is_working && entries < 12_000) || entries == 4000
    });
    fill(&engine, Space::State, current, 8000..8001, KIB);
    drop(engine);
    let engine = RocksEngine::open(directory.path(), Options::default()).expect("open");
    assert!(
        engine
            .get(Space::State, &current(8000))
            .expect("read")
            .is_some()
    );
}
