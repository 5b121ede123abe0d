//! Tests of the fault injection that only the memory engine has.

use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Direction, Engine, Error, Reader, Space, SpaceState, WriteBatch};
use std::sync::mpsc;

fn put(engine: &MemoryEngine, key: &'static str) -> Result<(), Error> {
    let mut batch = WriteBatch::new();
    batch.put(Space::State, key, "value");
    engine.write(batch)
}

fn has(engine: &MemoryEngine, key: &str) -> bool {
    let value = engine.get(Space::State, key.as_bytes()).expect("get");
    value.is_some()
}

fn request(engine: &MemoryEngine) -> mpsc::Receiver<Result<(), Error>> {
    let (sender, receiver) = mpsc::channel();
    engine.sync(Box::new(move |outcome| {
        let _ = sender.send(outcome);
    }));
    receiver
}

fn no_space() -> Error {
    Error::NoSpace {
        context: "planned".to_owned(),
    }
}

#[test]
fn held_sync_covers_only_earlier_writes() {
    let engine = MemoryEngine::new();
    engine.hold_syncs();
    put(&engine, "before").expect("write");
    let first = request(&engine);
    put(&engine, "between").expect("write");
    let second = request(&engine);
    put(&engine, "after").expect("write");
    assert_eq!(engine.held_syncs(), 2);
    assert!(first.try_recv().is_err(), "held");
    engine.complete_syncs();
    assert_eq!(first.recv(), Ok(Ok(())));
    assert_eq!(second.recv(), Ok(Ok(())));
    assert_eq!(engine.stats().syncs, 1, "both requests share one sync");
    assert_eq!(engine.unsynced_batches(), 1);
    let third = request(&engine);
    assert!(third.try_recv().is_err(), "still held");
    let recovered = engine.crash();
    assert!(third.recv().is_err(), "a crash drops pending callbacks");
    assert!(has(&recovered, "before") && has(&recovered, "between"));
    assert!(!has(&recovered, "after"));
}

#[test]
fn released_syncs_complete_immediately() {
    let engine = MemoryEngine::new();
    engine.hold_syncs();
    let waiting = request(&engine);
    engine.release_syncs();
    assert_eq!(waiting.try_recv(), Ok(Ok(())));
    assert_eq!(request(&engine).try_recv(), Ok(Ok(())));
}

#[test]
fn crashed_engine_is_closed_but_its_snapshots_stay_readable() {
    let engine = MemoryEngine::new();
    put(&engine, "key").expect("write");
    let snapshot = engine.snapshot();
    let recovered = engine.crash_with(1);
    assert!(has(&recovered, "key"));
    assert_eq!(put(&engine, "other"), Err(Error::Closed));
    assert_eq!(engine.get(Space::State, b"key"), Err(Error::Closed));
    assert_eq!(request(&engine).recv(), Ok(Err(Error::Closed)));
    assert!(snapshot.get(Space::State, b"key").expect("get").is_some());
}

#[test]
fn a_failed_write_changes_nothing_and_the_next_succeeds() {
    let engine = MemoryEngine::new();
    engine.fail_next_write(no_space());
    let error = put(&engine, "a").expect_err("planned");
    assert!(error.is_no_space() && !error.needs_reopen());
    assert!(!has(&engine, "a"));
    put(&engine, "a").expect("write");
}

#[test]
fn a_failed_sync_is_final() {
    let engine = MemoryEngine::new();
    put(&engine, "synced").expect("write");
    assert_eq!(request(&engine).recv(), Ok(Ok(())));
    put(&engine, "lost").expect("write");
    engine.fail_next_sync(no_space());
    let error = request(&engine)
        .recv()
        .expect("called")
        .expect_err("planned");
    assert!(error.is_no_space() && error.needs_reopen());
    assert_eq!(put(&engine, "refused"), Err(error.clone()));
    assert_eq!(request(&engine).recv(), Ok(Err(error)));
    assert!(has(&engine, "lost"), "reads still succeed");
    let recovered = engine.crash();
    assert!(has(&recovered, "synced") && !has(&recovered, "lost"));
    put(&recovered, "again").expect("write");
}

#[test]
fn low_space_accepts_only_essential_batches() {
    let engine = MemoryEngine::new();
    put(&engine, "key").expect("write");
    engine.set_space(SpaceState::Low);
    assert_eq!(engine.space(), SpaceState::Low);
    assert!(put(&engine, "more").expect_err("low").is_no_space());
    let mut vote = WriteBatch::new();
    vote.put(Space::Log, "vote", "1");
    engine.write(vote.essential()).expect("essential");
    let mut delete = WriteBatch::new();
    delete.delete(Space::State, "key");
    engine.write(delete).expect("deletes are accepted");
    engine.set_space(SpaceState::Ok);
    put(&engine, "more").expect("write");
}

#[test]
fn old_versions_are_freed_when_no_reader_needs_them() {
    let engine = MemoryEngine::new();
    put(&engine, "key").expect("write");
    request(&engine).recv().expect("called").expect("sync");
    let size = engine.stats().memtable_bytes;
    let scan = engine.scan(Space::State, b"", b"", Direction::Forward);
    for _ in 0..100 {
        put(&engine, "key").expect("write");
    }
    request(&engine).recv().expect("called").expect("sync");
    assert!(
        engine.stats().memtable_bytes > size,
        "the scan pins old versions"
    );
    drop(scan);
    assert_eq!(engine.stats().memtable_bytes, size);
    let mut batch = WriteBatch::new();
    batch.delete(Space::State, "key");
    engine.write(batch).expect("write");
    request(&engine).recv().expect("called").expect("sync");
    assert_eq!(engine.stats().memtable_bytes, 0);
}

#[test]
fn flipped_bit_is_visible_to_all_readers() {
    let engine = MemoryEngine::new();
    put(&engine, "key").expect("write");
    put(&engine, "other").expect("write");
    request(&engine).recv().expect("called").expect("sync");
    let snapshot = engine.snapshot();
    assert!(engine.rot(Space::State, b"key", 9));
    assert!(!engine.rot(Space::Log, b"key", 9));
    let rotten = Some(&b"vclue"[..]);
    let value = |reader: &dyn Reader| reader.get(Space::State, b"key").expect("get");
    assert_eq!(value(&engine).as_deref(), rotten);
    assert_eq!(value(&*snapshot).as_deref(), rotten);
    let recovered = engine.crash();
    assert_eq!(value(&recovered).as_deref(), rotten);
    put(&recovered, "key").expect("write");
    assert_eq!(
        value(&recovered).as_deref(),
        Some(&b"value"[..]),
        "an overwrite clears the corruption"
    );
    let other = recovered.get(Space::State, b"other").expect("get");
    assert_eq!(other.as_deref(), Some(&b"value"[..]));
}

#[test]
fn pick_selects_an_existing_key_by_index() {
    let engine = MemoryEngine::new();
    assert_eq!(engine.pick(Space::State, 7), None, "the engine is empty");
    for key in ["a", "b", "c"] {
        put(&engine, key).expect("write");
    }
    let mut delete = WriteBatch::new();
    delete.delete(Space::State, "a");
    engine.write(delete).expect("write");
    let picked: Vec<_> = (0..4)
        .map(|n| engine.pick(Space::State, n).expect("two keys exist"))
        .collect();
    assert_eq!(picked, ["b", "c", "b", "c"]);
}

#[test]
fn corrupt_value_is_detected_on_read() {
    let engine = MemoryEngine::new();
    for key in ["a", "key", "z"] {
        put(&engine, key).expect("write");
    }
    request(&engine).recv().expect("called").expect("sync");
    assert!(!engine.corrupt_detectably(Space::State, b"none"));
    assert!(engine.corrupt_detectably(Space::State, b"key"));
    let spoilt = |reader: &dyn Reader| {
        let read = reader.get(Space::State, b"key");
        let mut scan = reader
            .scan(Space::State, b"", b"", Direction::Forward)
            .expect("scan");
        let first = scan
            .next()
            .expect("the first key is intact")
            .expect("three");
        let found = (read, scan.next().map(|_| ()));
        (first.0, found)
    };
    let corrupt = |reader: &dyn Reader| {
        let (first, (read, scanned)) = spoilt(reader);
        assert_eq!(first, "a");
        assert!(matches!(read, Err(Error::Corruption { .. })), "{read:?}");
        assert!(
            matches!(scanned, Err(Error::Corruption { .. })),
            "{scanned:?}"
        );
    };
    corrupt(&engine);
    corrupt(&*engine.snapshot());
    let recovered = engine.crash();
    corrupt(&recovered);
    put(&recovered, "key").expect("write");
    assert!(has(&recovered, "key"), "an overwrite clears the corruption");
}

#[test]
fn wiped_engine_is_empty_and_writable() {
    let engine = MemoryEngine::new();
    put(&engine, "key").expect("write");
    request(&engine).recv().expect("called").expect("sync");
    let fresh = engine.wipe();
    assert_eq!(put(&engine, "other"), Err(Error::Closed));
    assert!(!has(&fresh, "key"));
    put(&fresh, "key").expect("write");
    assert!(has(&fresh, "key"));
}
