//! Tests that the vnode journal is truncated periodically without losing state.

use caucus_api::shard::Batch;
use caucus_engine::keys::state_kind;

use super::harness::{StateDump, StateHarness, TestLogEntry};
use super::history::{GeneratedHistory, KEYS};

/// More than twice the number of rounds that the journal holds.
const ROUNDS: u64 = 1_100;

fn entries() -> Vec<TestLogEntry> {
    let mut history = GeneratedHistory::new(100);
    for round in 0..ROUNDS {
        let key = KEYS[round as usize % KEYS.len()];
        let first_revision = history.model.highest + 1;
        history.batch(Batch {
            first_revision,
            writes: vec![super::cases::put(1, round, first_revision - 1, key, b"v")],
            progress: Vec::new(),
            ..Batch::default()
        });
    }
    history.entries
}

fn count(pairs: &StateDump, kind: u8) -> usize {
    pairs.keys().filter(|key| key[0] == kind).count()
}

#[test]
fn journal_is_truncated_when_vnode_records_are_written() {
    let mut rig = StateHarness::memory(100);
    let mut lengths = Vec::new();
    for entry in entries() {
        rig.round(&[entry]);
        lengths.push(count(&rig.dump(), state_kind::JOURNAL));
    }
    let longest = lengths.iter().max().copied().unwrap_or(0);
    assert!((100..600).contains(&longest), "{longest}");
    let ends = lengths.windows(2).filter(|pair| pair[1] < pair[0]).count();
    assert!(ends >= 1, "the journal was never truncated");
    assert!(count(&rig.dump(), state_kind::VNODE) > 0);
}

#[test]
fn restarts_and_snapshots_around_a_truncation_preserve_the_state() {
    let entries = entries();
    let mut straight = StateHarness::memory(100);
    straight.one_by_one(&entries);
    let wanted = straight.dump();
    for at in [1, 500, 512, 513, 514, 600, 1_050] {
        let mut restarted = StateHarness::memory(100);
        restarted.one_by_one(&entries[..at]);
        let mut restored = restarted.restore();
        let mut restarted = restarted.restart();
        for other in [&mut restarted, &mut restored] {
            other.one_by_one(&entries[at..]);
            assert!(other.dump() == wanted, "from {at}");
            assert_eq!(
                other.published.view().applied,
                straight.published.view().applied
            );
        }
    }
}

#[test]
fn logical_state_does_not_depend_on_journal_length() {
    let entries = entries();
    let (mut singly, mut gathered) = (StateHarness::memory(100), StateHarness::memory(100));
    singly.one_by_one(&entries);
    for round in entries.chunks(100) {
        gathered.round(round);
    }
    assert_ne!(singly.dump(), gathered.dump(), "the journals differ");
    assert_eq!(singly.logical_state(), gathered.logical_state());
}
