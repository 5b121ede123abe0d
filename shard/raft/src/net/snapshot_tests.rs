//! Snapshot chunking tests: a snapshot either arrives intact, or is rejected and leaves no data.

use std::collections::BTreeMap;
use std::sync::Arc;

use caucus_engine::memory::MemoryEngine;
use caucus_engine::rocks::{self, RocksEngine};
use caucus_engine::{Direction, Engine, Reader, Space, WriteBatch, keys};
use proptest::prelude::*;
use prost::Message;

use super::snapshot_in::Staging;
use super::snapshot_out::{ChunkReader, NO_ROOM};
use crate::state::{Places, SnapshotSource, Staged};
use crate::wire;

type StatePairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// The sender's storage id.
const STORAGE: keys::StorageId = 3;

fn pairs() -> impl Strategy<Value = StatePairs> {
    let bytes = |most| prop::collection::vec(any::<u8>(), 0..most);
    prop::collection::btree_map(bytes(6), bytes(40), 0..40)
}

fn chunks(pairs: &StatePairs, chunk_bytes: usize) -> Vec<wire::SnapshotChunk> {
    let engine = MemoryEngine::new();
    let mut batch = WriteBatch::new();
    for (key, value) in pairs {
        let key = [&STORAGE.to_be_bytes()[..], key].concat();
        batch.put(Space::State, key, value.clone());
    }
    // The states of other replicas lie on both sides.
    for storage in [STORAGE - 1, STORAGE + 1] {
        batch.put(Space::State, keys::meta(storage, 9), vec![1]);
    }
    engine.write(batch).unwrap();
    let source = SnapshotSource {
        engine: engine.snapshot(),
        storage: STORAGE,
        is_disputed: false,
        applied: wire::Applied {
            last: Some(wire::LogId { term: 2, index: 7 }),
            ..wire::Applied::default()
        },
    };
    let to = wire::To {
        group: 1,
        replica: 2,
    };
    let mut reader = ChunkReader::new(to, wire::Vote::default(), source, chunk_bytes);
    let mut chunks = Vec::new();
    while let Some(chunk) = reader.next().unwrap() {
        chunks.push(chunk);
    }
    chunks
}

/// All pairs under all storage ids.
fn stored(engine: &MemoryEngine) -> StatePairs {
    let start = keys::prefix_range(1).start;
    let end = keys::prefix_range(keys::STORAGE_ID_MAX).start;
    let scan = engine.scan(Space::State, &start, &end, Direction::Forward);
    let mut scan = scan.unwrap();
    let mut pairs = StatePairs::new();
    while let Some((key, value)) = scan.next().unwrap() {
        pairs.insert(key[4..].to_vec(), value.to_vec());
    }
    pairs
}

/// Receives the frames in order. Returns the completed snapshot, if any, and the data left afterwards.
fn receive(frames: &[Vec<u8>]) -> (Option<StatePairs>, StatePairs) {
    let engine = MemoryEngine::new();
    let shared: Arc<dyn Engine> = Arc::new(engine.clone());
    let places = Places::open(shared.clone()).unwrap();
    let mut staging = Staging::new(shared, &places).unwrap();
    let mut taken = None;
    for frame in frames {
        // A malformed chunk closes its link.
        let Ok(chunk) = wire::SnapshotChunk::decode(&frame[..]) else {
            break;
        };
        match staging.stage(chunk) {
            Ok(None) => {}
            Ok(Some((staged, applied))) => {
                // openraft calls this, so it must not panic.
                let _ = applied.meta();
                taken = Some(stored(&engine));
                drop(staged);
            }
            Err(_) => break,
        }
    }
    drop(staging);
    (taken, stored(&engine))
}

fn stage_all(
    staging: &mut Staging,
    chunks: Vec<wire::SnapshotChunk>,
) -> Result<Option<Staged>, String> {
    let mut complete = None;
    for chunk in chunks {
        complete = staging.stage(chunk)?.map(|(staged, _)| staged);
    }
    Ok(complete)
}

/// 100 records of kind VALUE, of 4 KiB each.
fn large_values() -> StatePairs {
    let pair = |number: u8| (vec![keys::state_kind::VALUE, number], vec![number; 4096]);
    (0..100).map(pair).collect()
}

#[test]
fn a_complete_snapshot_is_durable_and_a_failed_flush_refuses_it() {
    let engine = MemoryEngine::new();
    let shared: Arc<dyn Engine> = Arc::new(engine.clone());
    let places = Places::open(shared.clone()).unwrap();
    let receive = || {
        let mut staging = Staging::new(shared.clone(), &places).unwrap();
        stage_all(&mut staging, chunks(&large_values(), 10_000))
    };
    engine.fail_next_flush(caucus_engine::Error::Closed);
    assert!(receive().is_err());
    assert_eq!(stored(&engine), StatePairs::new());
    receive().unwrap().unwrap().keep();
    assert_eq!(stored(&engine.crash()), large_values());
}

#[test]
fn large_values_bypass_the_write_ahead_log_and_reach_blob_files() {
    let directory = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(directory.path(), rocks::Options::default()).unwrap();
    let engine: Arc<dyn Engine> = Arc::new(engine);
    let places = Places::open(engine.clone()).unwrap();
    let mut staging = Staging::new(engine.clone(), &places).unwrap();
    let mut chunks = chunks(&large_values(), 10_000);
    let last = chunks.split_off(chunks.len() - 1);
    stage_all(&mut staging, chunks).unwrap();
    let (sender, synced) = std::sync::mpsc::channel();
    engine.sync(Box::new(move |outcome| sender.send(outcome).unwrap()));
    synced.recv().unwrap().unwrap();
    assert!(engine.stats().wal_bytes < 4096);
    let _staged = stage_all(&mut staging, last).unwrap().unwrap();
    assert!(engine.stats().blob_bytes > 0);
}

#[tokio::test]
async fn a_transfer_starts_only_if_it_fits_beside_the_other_transfers() {
    let directory = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(directory.path(), rocks::Options::default()).unwrap();
    let engine: Arc<dyn Engine> = Arc::new(engine);
    let places = Places::open(engine.clone()).unwrap();
    let room = engine.stats().bulk_room_bytes.unwrap();
    let start = async |state_bytes| {
        let mut staging = Staging::new(engine.clone(), &places).unwrap();
        let chunk = wire::SnapshotChunk {
            state_bytes,
            ..wire::SnapshotChunk::default()
        };
        staging.admit(&chunk).await.map(|()| staging)
    };
    let is_refused =
        |started: Result<Staging, String>| started.is_err_and(|it| it.contains(NO_ROOM));
    assert!(is_refused(start(2 * room).await));
    let first = start(room / 4 * 3).await.unwrap();
    assert!(is_refused(start(room / 2).await));
    drop(first);
    assert!(start(room / 2).await.is_ok());
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(300)
    })]

    #[test]
    fn snapshot_round_trips_through_chunks(pairs in pairs(), chunk_bytes in 1..200_usize) {
        let frames: Vec<_> = chunks(&pairs, chunk_bytes).iter().map(Message::encode_to_vec).collect();
        let (taken, left) = receive(&frames);
        prop_assert_eq!(taken, Some(pairs));
        prop_assert_eq!(left, StatePairs::new(), "an uninstalled snapshot is removed");
    }

    /// Corrupt, lost, duplicated or reordered chunks never cause a panic or a different state.
    #[test]
    fn corrupt_snapshot_is_not_installed(
        pairs in pairs(),
        chunk_bytes in 1..100_usize,
        damage in prop::collection::vec((0..5_u8, any::<prop::sample::Index>(), any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let whole: Vec<_> = chunks(&pairs, chunk_bytes).iter().map(Message::encode_to_vec).collect();
        let mut frames = whole.clone();
        for (kind, frame, byte, value) in damage {
            let at = frame.index(frames.len());
            let length = frames[at].len();
            let inside = byte.index(length.max(1)).min(length);
            match kind {
                0 if !frames[at].is_empty() => frames[at][inside] ^= value,
                1 => frames[at].truncate(inside),
                2 => frames[at].insert(inside, value),
                3 => { let frame = frames[at].clone(); frames.insert(at, frame); }
                4 if frames.len() > 1 => _ = frames.remove(at),
                _ => {}
            }
        }
        let (taken, left) = receive(&frames);
        if let Some(taken) = taken {
            prop_assert_eq!(taken, pairs);
        }
        prop_assert_eq!(left, StatePairs::new(), "a rejected transfer leaves no data");
    }
}
