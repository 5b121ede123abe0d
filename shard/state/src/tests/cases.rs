//! Tests of individual rules, each with a minimal history.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::WriteAction;
use caucus_api::shard::{Batch, Put, RequestId, SessionProgress, Write};
use caucus_engine::rocks::{Options, RocksEngine};
use prost::Message;

use super::super::{WriteRejection, WriteVerdict};
use super::harness::{StateHarness, TestLogEntry, hash};
use super::history::{GeneratedHistory, KEYS, bootstrap, rules};

/// Returns an encoded put.
pub(super) fn put(session: u64, sequence: u64, stamp: u64, key: &[u8], value: &[u8]) -> Bytes {
    let write = Write {
        id: Some(RequestId {
            session,
            sequence,
            stamp,
        }),
        key: Bytes::copy_from_slice(key),
        rules_version: rules().version(),
        action: Some(WriteAction::Put(Put {
            value: Bytes::copy_from_slice(value),
            ..Put::default()
        })),
        ..Write::default()
    };
    write.encode_to_vec().into()
}

fn batch(first_revision: u64, writes: Vec<Bytes>) -> Batch {
    Batch {
        first_revision,
        writes,
        progress: Vec::new(),
        ..Batch::default()
    }
}

fn finished(session: u64, below: u64, stamp: u64) -> SessionProgress {
    SessionProgress {
        session,
        finished_below: below,
        stamp,
    }
}

/// Returns a key in a vnode that the group owns, and a key in one that it does not.
fn mine_and_theirs() -> (&'static [u8], &'static [u8]) {
    let model = GeneratedHistory::new(10).model;
    let mine = |key: &&&[u8]| model.owned.contains(model.vnode(key));
    let theirs = KEYS.iter().find(|key| !mine(key)).unwrap();
    (KEYS.iter().find(mine).unwrap(), theirs)
}

/// Applies a history entry by entry and checks each result.
fn follow(history: &GeneratedHistory, rig: &mut StateHarness) {
    let responses = rig.one_by_one(&history.entries);
    let verdicts = responses.into_iter().map(|a| a.map(|a| a.verdicts));
    assert_eq!(verdicts.collect::<Vec<_>>(), history.verdicts);
}

#[test]
fn nothing_is_owned_before_the_first_command() {
    let (mine, _) = mine_and_theirs();
    let command = super::history::command(caucus_api::shard::command::Command::Batch(batch(
        1,
        vec![put(1, 1, 0, mine, b"x")],
    )));
    let mut rig = StateHarness::memory(10);
    rig.round(&[]);
    let before = rig.dump();
    let responses = rig.round(&[TestLogEntry { index: 1, command }]);
    let verdicts = responses[0].clone().unwrap().verdicts;
    assert_eq!(verdicts, [WriteVerdict::Refused(WriteRejection::Moved)]);
    assert_eq!(rig.dump(), before);
}

#[test]
fn rejected_writes_change_nothing() {
    let (mine, theirs) = mine_and_theirs();
    let mut history = GeneratedHistory::new(10);
    history.batch(batch(5, vec![put(1, 1, 0, mine, b"x")]));
    let mut rig = StateHarness::memory(10);
    follow(&history, &mut rig);
    let before = rig.dump();

    let mut other_rules = Write::decode(put(1, 4, 0, mine, b"y")).unwrap();
    other_rules.rules_version += 1;
    // An overtaken revision, a foreign vnode, different rules, and a malformed write.
    let mut refused = batch(
        4,
        vec![put(1, 2, 0, mine, b"y"), put(1, 3, 0, theirs, b"y")],
    );
    refused.writes.push(other_rules.encode_to_vec().into());
    refused.writes.push(Bytes::from_static(b"\xff"));
    history.batch(refused);
    let responses = rig.round(&history.entries[2..]);
    let verdicts = responses[0].clone().unwrap().verdicts;
    let reasons = [
        WriteRejection::Overtaken,
        WriteRejection::Moved,
        WriteRejection::Rules,
        WriteRejection::Malformed,
    ];
    assert_eq!(verdicts, reasons.map(WriteVerdict::Refused));
    assert_eq!(rig.dump(), before);
    assert_eq!(rig.published.view().highest, 5);

    // The same request ids are therefore still fresh.
    let again = vec![put(1, 2, 0, mine, b"y"), put(1, 4, 0, mine, b"z")];
    history.batch(batch(6, again));
    let responses = rig.round(&history.entries[3..]);
    assert_eq!(
        Some(responses[0].clone().unwrap().verdicts),
        history.verdicts[3]
    );
    assert_eq!(rig.published.view().highest, 7);
}

#[test]
fn request_id_executes_once_within_and_across_entries() {
    let (mine, _) = mine_and_theirs();
    let mut history = GeneratedHistory::new(10);
    let write = put(1, 1, 0, mine, b"x");
    history.batch(batch(5, vec![write.clone(), write.clone()]));
    history.batch(batch(9, vec![write.clone()]));
    let mut rig = StateHarness::memory(10);
    follow(&history, &mut rig);
    let mut rig = rig.restart();
    assert_eq!(rig.published.view().highest, 5);
    history.batch(batch(12, vec![write]));
    let responses = rig.round(&history.entries[3..]);
    let WriteVerdict::Done(outcome) = responses[0].clone().unwrap().verdicts[0] else {
        panic!("{responses:?}");
    };
    assert_eq!((outcome.revision, outcome.version), (5, 1));
}

/// A session is evicted while an entry, kept alive by another session, still refers to its requests. A restarted
/// replica loads that entry and must end up with the same table as a replica that kept running.
#[test]
fn evicted_session_does_not_reappear_after_a_restart() {
    let (mine, theirs) = mine_and_theirs();
    let mut history = GeneratedHistory::new(3);
    history.batch(batch(4, vec![put(3, 1, 0, mine, b"a")]));
    let two = vec![put(1, 1, 0, mine, b"b"), put(2, 1, 0, mine, b"c")];
    history.batch(batch(5, two));
    // Session 1 abandoned its request and knows no revision. Its next request belongs to another group.
    history.batch(Batch {
        progress: vec![finished(1, 2, 0)],
        ..batch(7, vec![put(1, 2, 0, theirs, b"d")])
    });
    // The table overflows: session 3's outcome is evicted, and the floor rises above session 1's stamps.
    let two = vec![put(2, 2, 4, mine, b"e"), put(2, 3, 4, mine, b"f")];
    history.batch(batch(8, two));
    assert_eq!(history.model.ids.floor, 4);
    let cut = history.entries.len();
    for sequence in 4..9 {
        let write = put(2, sequence, 9, mine, b"g");
        history.batch(batch(10 + sequence, vec![write, put(1, 1, 0, mine, b"b")]));
    }
    let mut straight = StateHarness::memory(3);
    follow(&history, &mut straight);
    let mut restarted = StateHarness::memory(3);
    restarted.one_by_one(&history.entries[..cut]);
    let mut restarted = restarted.restart();
    let responses = restarted.one_by_one(&history.entries[cut..]);
    let verdicts = responses.into_iter().map(|a| a.map(|a| a.verdicts));
    assert_eq!(verdicts.collect::<Vec<_>>(), history.verdicts[cut..]);
    assert_eq!(restarted.dump(), straight.dump());
}

#[test]
fn rocksdb_holds_the_same_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let mut history = GeneratedHistory::new(5);
    for turn in 0..40_u64 {
        let first_revision = 1 + turn * 3;
        let write = |n: u64| {
            let key = KEYS[(turn * 3 + n) as usize % KEYS.len()];
            put(turn % 3, turn * 3 + n, first_revision - 1, key, b"value")
        };
        history.batch(Batch {
            progress: vec![finished(turn % 3, turn * 2, first_revision - 1)],
            ..batch(first_revision, (0..3).map(write).collect())
        });
    }
    let mut memory = StateHarness::memory(5);
    follow(&history, &mut memory);
    let options = || Options {
        reserve_bytes: 0,
        ..Options::default()
    };
    let half = history.entries.len() / 2;
    let engine = RocksEngine::open(directory.path(), options()).unwrap();
    let mut rocks = StateHarness::open(Arc::new(engine), 1, 5, 0);
    rocks.one_by_one(&history.entries[..half]);
    drop(rocks);
    let engine = RocksEngine::open(directory.path(), options()).unwrap();
    let applied = history.entries[half - 1].index;
    let mut rocks = StateHarness::open(Arc::new(engine), 1, 5, applied);
    rocks.one_by_one(&history.entries[half..]);
    assert_eq!(rocks.dump(), memory.dump());
    assert_eq!(hash(&rocks.dump()), hash(&memory.dump()));
    assert_eq!(
        rocks.published.view().applied,
        memory.published.view().applied
    );
    // The history starts with the group's bootstrap command.
    assert_eq!(history.entries[0].command, bootstrap());
}
