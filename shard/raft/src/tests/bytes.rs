//! Fuzz tests: invalid bytes are rejected and never cause a panic.

use caucus_engine::memory::MemoryEngine;
use caucus_engine::record::{CHAIN_START, encode_record};
use caucus_engine::{Space, WriteBatch, keys};
use proptest::prelude::*;
use prost::Message;

use super::support::{LogFixture, entry};
use crate::types;
use crate::wire::{self, Applied, LogId, Membership, Voters};

/// Generates mutations: bit flips, truncation, insertion, duplication and extreme numbers.
fn damage() -> impl Strategy<Value = Vec<(u8, prop::sample::Index, u8)>> {
    prop::collection::vec((0..6_u8, any::<prop::sample::Index>(), any::<u8>()), 0..5)
}

fn corrupted(mut bytes: Vec<u8>, damage: &[(u8, prop::sample::Index, u8)]) -> Vec<u8> {
    for (kind, at, value) in damage {
        let at = at.index(bytes.len().max(1)).min(bytes.len());
        match kind {
            0 if !bytes.is_empty() => bytes[at] ^= value,
            1 => bytes.truncate(at),
            2 => bytes.insert(at, *value),
            3 => {
                let tail = bytes[at..].to_vec();
                bytes.extend(tail);
            }
            4 => _ = bytes.drain(..at),
            // Replace the rest with the largest varint.
            _ => bytes
                .splice(at.., [[0xff; 9].as_slice(), &[1]].concat())
                .for_each(drop),
        }
    }
    bytes
}

fn entries() -> Vec<Vec<u8>> {
    let membership = Membership {
        configs: vec![Voters {
            replicas: vec![1, 2, 3],
        }],
        nodes: [(1, 10), (2, 20), (3, 30)].into(),
        log_id: Some(LogId { term: 1, index: 1 }),
    };
    let member = wire::WireEntry {
        log_id: LogId { term: 1, index: 0 },
        command: None,
        membership: Some(membership.clone()),
    };
    let applied = Applied {
        last: Some(LogId { term: 1, index: 0 }),
        membership,
    };
    vec![
        member.encode_to_vec(),
        applied.encode_to_vec(),
        wire::WireEntry::from(&entry(1, 0, b"a command")).encode_to_vec(),
        Vec::new(),
    ]
}

#[test]
fn fuzz_raft_messages() {
    caucus_fuzz::Fuzzer::new(entries()).run(|bytes| {
        let entry = wire::WireEntry::decode(bytes).map(types::Entry::from);
        if let Ok(entry) = &entry {
            // The entry must round-trip, because it is forwarded to other replicas.
            assert_eq!(&types::Entry::from(wire::WireEntry::from(entry)), entry);
        }
        let applied = Applied::decode(bytes).map(|applied| applied.meta());
        let _ = wire::AppendRequest::decode(bytes).map(|request| {
            request
                .entries
                .into_iter()
                .map(types::Entry::from)
                .collect::<Vec<_>>()
        });
        let _ = wire::VoteRequest::decode(bytes).map(|request| types::Vote::from(request.vote));
        let _ = wire::ReadIndexRequest::decode(bytes);
        let _ = (wire::To::decode(bytes), wire::BlankResponse::decode(bytes));
        let _ = wire::TransferRequest::decode(bytes);
        let _ = wire::SnapshotChunk::decode(bytes);
        entry.is_ok() || applied.is_ok()
    });
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(200)
    })]

    /// Opens a log whose record has a valid checksum but arbitrary content, and whose metadata is corrupt.
    #[test]
    fn opening_a_log_with_arbitrary_content_does_not_panic(
        which in 0..4_usize,
        payload in damage(),
        beside in damage(),
        index in prop_oneof![Just(0_u64), Just(1), Just(u64::MAX - 1), Just(u64::MAX)],
    ) {
        // The writer's task needs a runtime, although it does no work here.
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let _inside = runtime.enter();
        let rig = LogFixture::memory(&MemoryEngine::new());
        let storage = rig.storage(1);
        let payload = corrupted(entries()[which].clone(), &payload);
        let (record, _) = encode_record(CHAIN_START, &[&payload]);
        let purged = corrupted(vec![10, 2, 8, 1, 17, 0, 0, 0, 0, 0, 0, 0, 0], &beside);
        let at_the_end = corrupted([[10, 11, 16].as_slice(), &[0xff; 9], &[1]].concat(), &beside);
        for (record_of, position) in [(1_u8, &purged), (2, &purged), (2, &at_the_end)] {
            let mut batch = WriteBatch::new();
            batch.put(Space::Log, keys::entry(storage, index), record.clone());
            if !beside.is_empty() {
                batch.put(Space::Log, keys::log_meta(storage, record_of), position.clone());
            }
            rig.engine.write(batch).unwrap();
            let _ = rig.try_log(1);
        }
    }
}

/// A log that is purged up to the maximum index but still has an entry is quarantined.
#[tokio::test]
async fn entry_after_the_maximum_index_is_rejected() {
    let rig = LogFixture::memory(&MemoryEngine::new());
    let storage = rig.storage(1);
    let (record, _) = encode_record(CHAIN_START, &[&entries()[2]]);
    let mut batch = WriteBatch::new();
    batch.put(Space::Log, keys::entry(storage, 0), record);
    let last = [[10, 11, 16].as_slice(), &[0xff; 9], &[1]].concat();
    batch.put(Space::Log, keys::log_meta(storage, 2), last);
    rig.engine.write(batch).unwrap();
    assert!(rig.quarantine_reason(1).contains("does not follow"));
}
