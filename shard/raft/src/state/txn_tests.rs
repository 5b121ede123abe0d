//! Tests of reads through buffered changes, against an engine that has the changes applied.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use caucus_engine::Engine;
use caucus_engine::memory::MemoryEngine;
use caucus_planted::NameProfile;
use proptest::prelude::*;

use super::*;

/// Returns a key. The keys sort like their numbers.
fn key(number: u8) -> Bytes {
    static NAMES: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
        let mut names = NameProfile::KEY.names(1, 26);
        names.sort();
        names
    });
    Bytes::copy_from_slice(&NAMES[usize::from(number)])
}

/// Collects the pairs of a scan, with a seek after the first two.
fn pairs(
    reader: &dyn Reader,
    range: (u8, u8),
    direction: Direction,
    seek: u8,
) -> Vec<(Bytes, Bytes)> {
    let (start, end) = (key(range.0), key(range.1));
    let mut scan = reader.scan(Space::State, &start, &end, direction).unwrap();
    let mut pairs = Vec::new();
    for _ in 0..2 {
        pairs.extend(scan.next().unwrap());
    }
    scan.seek(&key(seek));
    while let Some(pair) = scan.next().unwrap() {
        pairs.push(pair);
    }
    assert_eq!(
        scan.next().unwrap(),
        None,
        "an exhausted scan stays exhausted"
    );
    pairs
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]
    #[test]
    fn scan_matches_an_engine_with_the_changes_applied(
        stored in prop::collection::btree_map(0u8..24, 0u8..9, 0..16),
        changes in prop::collection::btree_map(0u8..24, prop::option::of(0u8..9), 0..16),
        range in (0u8..24, 0u8..26),
        seek in 0u8..26,
    ) {
        let value = |value: u8| Bytes::from(vec![value]);
        let engine = Arc::new(MemoryEngine::new());
        let mut batch = WriteBatch::new();
        for (k, v) in &stored {
            batch.put(Space::State, key(*k), value(*v));
        }
        engine.write(batch).unwrap();
        let mut txn = Txn::new(StateView::new(engine, 1));
        let mut both: BTreeMap<u8, u8> = stored;
        for (k, v) in changes {
            match v {
                Some(v) => {
                    txn.put(key(k), value(v));
                    both.insert(k, v);
                }
                None => {
                    txn.delete(key(k));
                    both.remove(&k);
                }
            }
        }
        let expected = MemoryEngine::new();
        let mut batch = WriteBatch::new();
        for (k, v) in &both {
            batch.put(Space::State, key(*k), value(*v));
        }
        expected.write(batch).unwrap();
        for direction in [Direction::Forward, Direction::Reverse] {
            prop_assert_eq!(
                pairs(&txn, range, direction, seek),
                pairs(&expected, range, direction, seek)
            );
        }
        for k in 0..24 {
            let found = Reader::get(&txn, Space::State, &key(k)).unwrap();
            prop_assert_eq!(found, both.get(&k).map(|v| value(*v)));
        }
    }
}

#[test]
fn only_keys_created_and_deleted_within_a_batch_are_omitted() {
    let mut txn = Txn::new(StateView::new(Arc::new(MemoryEngine::new()), 1));
    txn.create(key(1), "came");
    txn.put(key(1), "changed");
    txn.delete(key(1));
    // The engine may have this key.
    txn.delete(key(2));
    txn.create(key(2), "again");
    txn.delete(key(2));
    txn.create(key(3), "stays");
    assert_eq!(txn.get(&key(1)).unwrap(), None);
    let mut expected = WriteBatch::new();
    expected.delete(Space::State, key(2));
    expected.put(Space::State, key(3), "stays");
    assert_eq!(txn.into_batch(), expected);
}

#[test]
fn keys_are_ordered_bytewise() {
    let keys = [
        "",
        "\0",
        "a",
        "a\0",
        "a\0b",
        "abcdefghijklmnop",
        "abcdefghijklmnop\0",
        "abcdefghijklmnopq",
        "b",
    ];
    let keys = keys.map(|key| Key::from(Bytes::from(key)));
    assert!(keys.is_sorted_by(|one, next| one < next));
}
