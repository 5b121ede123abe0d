//! Storage ids are never reused, and unreferenced ones are removed.

use std::sync::Arc;

use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Direction, Engine, Reader, Space, WriteBatch, keys};
use futures::FutureExt;
use openraft::storage::RaftStateMachine;

use super::support::{LogFixture, Tape};
use crate::ProtectionCause::{Dispute, Recovery};
use crate::StoredReplica;
use crate::state::{Adapter, Places, Staged, StateSnapshot, StateView};

fn fill_state(engine: &MemoryEngine, storage: keys::StorageId) {
    let mut batch = WriteBatch::new();
    batch.put(Space::State, keys::meta(storage, 1), vec![1]);
    batch.put(Space::State, keys::current(storage, 9, b"key"), vec![1]);
    engine.write(batch).unwrap();
}

fn fill_log(engine: &MemoryEngine, storage: keys::StorageId) {
    let mut batch = WriteBatch::new();
    batch.put(Space::Log, keys::entry(storage, 1), vec![1]);
    engine.write(batch).unwrap();
}

fn fill(engine: &MemoryEngine, storage: keys::StorageId) {
    fill_state(engine, storage);
    fill_log(engine, storage);
}

fn keys_of(engine: &MemoryEngine, storage: keys::StorageId) -> usize {
    let range = keys::prefix_range(storage);
    let mut found = 0;
    for space in Space::ALL {
        let mut scan = engine
            .scan(space, &range.start, &range.end, Direction::Forward)
            .unwrap();
        while scan.next().unwrap().is_some() {
            found += 1;
        }
    }
    found
}

fn open(engine: &MemoryEngine) -> Places {
    Places::open(Arc::new(engine.clone())).unwrap()
}

#[test]
fn unreferenced_storage_is_removed_at_open() {
    let engine = MemoryEngine::new();
    let places = open(&engine);
    let one = places.of(1, 1).unwrap();
    let orphan = places.allocate().unwrap();
    let two = places.of(2, 7).unwrap();
    let last = places.allocate().unwrap();
    for storage in [one.log, one.state, orphan, two.log, two.state, last] {
        fill(&engine, storage);
    }
    let places = open(&engine);
    assert_eq!(places.of(1, 1).unwrap(), one);
    assert_eq!(places.of(2, 7).unwrap(), two);
    assert_eq!(places.replicas(), [(1, 1), (2, 7)]);
    for storage in [one.log, one.state, two.log, two.state] {
        assert_eq!(keys_of(&engine, storage), 3);
    }
    assert_eq!(keys_of(&engine, orphan), 0);
    assert_eq!(keys_of(&engine, last), 0);
    assert!(places.allocate().unwrap() > last, "no id is used twice");
}

#[test]
fn a_store_that_rejects_writes_as_corrupt_still_opens() {
    let engine = MemoryEngine::new();
    let places = open(&engine);
    let (replica, orphan) = (places.of(1, 1).unwrap(), places.allocate().unwrap());
    fill(&engine, orphan);
    let context = "block checksum mismatch".to_owned();
    engine.fail_next_write(caucus_engine::Error::Corruption { context });
    assert_eq!(open(&engine).of(1, 1).unwrap(), replica);
    assert_eq!(keys_of(&engine, orphan), 3);
}

#[test]
fn a_wiped_replica_leaves_nothing_and_gets_new_ids() {
    let engine = MemoryEngine::new();
    let places = open(&engine);
    let (old, other) = (places.of(1, 1).unwrap(), places.of(1, 2).unwrap());
    for place in [old, other] {
        fill_log(&engine, place.log);
        fill_state(&engine, place.state);
    }
    places.wipe(1, 1).unwrap();
    assert_eq!(keys_of(&engine, old.log) + keys_of(&engine, old.state), 0);
    assert_eq!(
        keys_of(&engine, other.log) + keys_of(&engine, other.state),
        3
    );
    let new = open(&engine).of(1, 1).unwrap();
    assert!(new.log > other.state && new.state > other.state);
}

#[test]
fn ids_reallocated_after_a_crash_hold_no_data() {
    let engine = MemoryEngine::new();
    let places = open(&engine);
    for keep in 0..6 {
        let engine = engine.crash_with(keep);
        let place = open(&engine).of(1, 1).unwrap();
        assert_eq!(
            keys_of(&engine, place.log) + keys_of(&engine, place.state),
            0
        );
    }
    drop(places);
}

#[test]
fn staged_state_is_removed_unless_kept() {
    let engine = MemoryEngine::new();
    let places = open(&engine);
    let staged = Staged::new(&places).unwrap();
    let storage = staged.storage();
    fill(&engine, storage);
    assert_eq!(staged.keep(), storage);
    assert_eq!(keys_of(&engine, storage), 3);
    let staged = Staged::new(&places).unwrap();
    let storage = staged.storage();
    let mut batch = WriteBatch::new();
    batch.put(Space::State, keys::meta(storage, 1), vec![1]);
    engine.write(batch).unwrap();
    drop(staged);
    assert_eq!(keys_of(&engine, storage), 0);
}

#[tokio::test]
async fn a_wipe_ends_a_pending_apply_and_removes_a_pending_snapshot() {
    let engine = MemoryEngine::new();
    let rig = LogFixture::memory(&engine);
    let log = rig.log(1).0;
    let view = StateView::new(rig.engine.clone(), rig.places.of(1, 1).unwrap().state);
    let tape = Box::new(Tape::new().0);
    let mut adapter = Adapter::open(tape, view, log.clone(), rig.places.clone()).unwrap();
    let staged = Staged::new(&rig.places).unwrap();
    let storage = staged.storage();
    fill_state(&engine, storage);

    log.give_up().await;
    assert!(log.wait_written(1).now_or_never().is_some());
    let meta = crate::wire::Applied::default().meta();
    let installed = adapter.install_snapshot(&meta, StateSnapshot::Staged(staged));
    assert!(installed.await.is_err());
    assert_eq!(keys_of(&engine, storage), 0);
}

#[test]
fn a_protected_replica_survives_every_crash_until_it_is_discarded() {
    for kept_writes in 0..=2 {
        let engine = MemoryEngine::new();
        let places = open(&engine);
        let place = places.of(1, 1).unwrap();
        fill_log(&engine, place.log);
        fill_state(&engine, place.state);
        places.protect((1, 1), Recovery, true).unwrap();
        places.protect((1, 1), Dispute, false).unwrap();
        engine.sync(Box::new(Result::unwrap));
        assert!(places.set_aside((1, 1), None).unwrap());
        assert_eq!(places.discard().unwrap().len(), 1);

        let engine = engine.crash_with(kept_writes);
        let places = open(&engine);
        let listed = StoredReplica::list(&engine).unwrap();
        let is_set_aside = listed.first().map(|it| it.is_set_aside);
        assert_eq!(
            is_set_aside,
            [Some(false), Some(true), None][kept_writes as usize]
        );
        assert_eq!(places.was_wiped(1, 1).unwrap(), kept_writes > 0);
        assert_eq!(places.retention().protects((1, 1)), kept_writes == 0);
        let records = keys_of(&engine, place.log) + keys_of(&engine, place.state);
        assert_eq!(records, 3 * listed.len());
    }
}

#[test]
fn a_protection_leaves_the_address_book_intact() {
    let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
    let book = bytes::Bytes::from_static(b"\x0a\x07\x08\x01\x12\x03a:1");
    batch.put(Space::State, keys::node(2), book.clone());
    engine.write(batch).unwrap();
    let places = open(&engine);
    places.of(1, 1).unwrap();
    places.protect((1, 1), Recovery, true).unwrap();
    let stored = engine.get(Space::State, &keys::node(2)).unwrap();
    assert_eq!(stored, Some(book));
}

#[test]
fn a_discarded_state_is_deleted_after_its_last_reader() {
    let engine = MemoryEngine::new();
    let places = open(&engine);
    let mut place = places.of(1, 1).unwrap();
    places.protect((1, 1), Dispute, true).unwrap();
    let old = std::mem::replace(&mut place.state, places.allocate().unwrap());
    fill_state(&engine, old);
    places.replace_state((1, 1), old, place).unwrap();
    assert_eq!(places.discard().unwrap().len(), 1);
    assert_eq!(keys_of(&engine, old), 2);
    places.release_state(old);
    assert_eq!(keys_of(&engine, old), 0);
}

#[test]
fn the_first_snapshot_sets_the_state_of_a_disputed_replica_aside() {
    let engine = MemoryEngine::new();
    let places = open(&engine);
    let mut place = places.of(1, 1).unwrap();
    let mut install = |is_disputed| {
        places.protect((1, 1), Dispute, is_disputed).unwrap();
        let old = std::mem::replace(&mut place.state, places.allocate().unwrap());
        fill_state(&engine, old);
        places.replace_state((1, 1), old, place).unwrap();
        places.release_state(old);
        drop(open(&engine));
        keys_of(&engine, old)
    };
    assert_eq!(install(false), 0);
    // Without a protection, the store keeps the format of earlier releases.
    assert_eq!(engine.get(Space::State, &keys::node(3)).unwrap(), None);
    assert_eq!([install(true), install(true)], [2, 0]);
    assert_eq!(places.discard().unwrap().len(), 1);
}
