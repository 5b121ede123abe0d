//! The stored forms of keys, records and Raft logs.

use bytes::Bytes;
use caucus_api::shard::Record;
use caucus_engine::memory::MemoryEngine;
use caucus_engine::record::{CHAIN_START, decode_record, encode_record};
use caucus_engine::{Engine, Space, WriteBatch, keys};
use caucus_fuzz::Fuzzer;
use caucus_raft::StoredReplica;
use caucus_ring::Vnode;
use caucus_state::values::{self, StoredRecord};
use prost::Message;

const STORAGE: keys::StorageId = 1;

#[test]
fn fuzz_engine_keys() {
    let corpus = [
        keys::pointer(1, 2),
        keys::entry(STORAGE, 3),
        keys::current(STORAGE, 4, b"a\0b"),
        keys::history(STORAGE, 4, b"a\0b", 5),
        keys::lease(STORAGE, 4, 6),
        keys::attached(STORAGE, 6, b"a"),
        keys::open_lease(STORAGE, 6),
    ];
    Fuzzer::new(corpus).run(|key| {
        let parsed = [
            keys::parse_pointer(key).is_some(),
            keys::parse_entry(STORAGE, key).is_some(),
            keys::parse_current(STORAGE, key).is_some(),
            keys::parse_history(STORAGE, key).is_some(),
            keys::parse_lease(STORAGE, key).is_some(),
            keys::parse_attached(STORAGE, key).is_some(),
            keys::parse_open_lease(STORAGE, key).is_some(),
            keys::parse_changes(STORAGE, key).is_some(),
            keys::parse_idempotent(STORAGE, key).is_some(),
        ];
        parsed.contains(&true)
    });
}

#[test]
fn fuzz_stored_records() {
    let record = Record {
        mod_revision: 5,
        version: 2,
        value: "value".into(),
        ..Record::default()
    };
    let corpus = [record.encode_to_vec(), values::head(&record, 9, 7).to_vec()];
    Fuzzer::new(corpus).run(|bytes| {
        let stored = StoredRecord::decode(Vnode(1), Bytes::copy_from_slice(bytes));
        stored
            .map(|stored| (stored.value_bytes(), stored.hash(b"key")))
            .is_ok()
    });
}

#[test]
fn fuzz_raft_record_frames() {
    Fuzzer::new([encode_record(CHAIN_START, &[b"payload"]).0]).run(|bytes| {
        let record = decode_record(&Bytes::copy_from_slice(bytes));
        record.is_ok_and(|record| record.follows(CHAIN_START))
    });
}

/// The input consists of the records of a stopped replica, which are separated by `|` and receive valid checksums.
#[test]
fn fuzz_stored_raft_logs() {
    // The applied position, the vote, the synced mark, a membership entry, a command, and an optional purged position.
    let replica = b"\x0a\x02\x08\x01\x12\x00|\x08\x01\x10\x02|\x0a\x0c\x08\x01\x10\x02\x22\x04\x08\x01\x10\x01\x30\x01|\
        \x0a\x02\x08\x01\x1a\x05\x0a\x03\x0a\x01\x02|\x0a\x04\x08\x01\x10\x01\x12\x02ab";
    let purged = [&replica[..], b"|\x0a\x04\x08\x01\x10\x00"].concat();
    let mark = tempfile::NamedTempFile::new().unwrap();
    Fuzzer::new([&replica[..], &purged]).run(|bytes| {
        let (engine, mut batch, mut chain) = (MemoryEngine::new(), WriteBatch::new(), CHAIN_START);
        batch.put(Space::State, keys::pointer(1, 2), &b"\x08\x01\x10\x01"[..]);
        for (number, part) in (0..6).zip(bytes.split(|byte| *byte == b'|')) {
            let part = Bytes::copy_from_slice(part);
            match number {
                0 => batch.put(Space::State, keys::meta(STORAGE, 1), part),
                1 => batch.put(Space::Log, keys::log_meta(STORAGE, 1), part),
                2 => {
                    let checksum = crc32c::crc32c(&part).to_le_bytes();
                    std::fs::write(mark.path(), [&checksum[..], &part].concat()).unwrap();
                }
                3 | 4 => {
                    let record;
                    (record, chain) = encode_record(chain, &[&part]);
                    batch.put(Space::Log, keys::entry(STORAGE, number - 3), record);
                }
                _ => batch.put(Space::Log, keys::log_meta(STORAGE, 2), part),
            }
        }
        engine.write(batch).unwrap();
        let replica = StoredReplica::list(&engine).unwrap()[0];
        let mut commands = replica.commands(&engine, 0..9).unwrap();
        while let Ok(Some(_)) = commands.next_command() {}
        let has_mark = bytes.iter().filter(|byte| **byte == b'|').count() >= 2;
        let extent = replica.extent(&engine, has_mark.then(|| mark.path()));
        extent.is_ok_and(|extent| extent.applied == 1)
    });
}
