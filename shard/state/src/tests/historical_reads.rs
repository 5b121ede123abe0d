//! Tests historical reads against a model that keeps every state.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{
    Batch, Compact, Delete, KeyChange, Place, Put, Record, Remove, RequestId, Span, Txn, Write,
};
use caucus_api::{CommandBody, TxnOp, WriteAction};
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Direction, Space, WriteBatch, keys};
use caucus_planted::NameProfile;
use caucus_raft::{Position, StateMachine, StateView};
use caucus_ring::parse_lease_key;
use proptest::prelude::*;
use prost::Message;

use super::super::changes::{self, HistoryQuery};
use super::super::versions::{self, ReadAt};
use super::super::{GroupState, WriteVerdict};
use super::check::read_range;
use super::harness::{StateHarness, TestLogEntry};
use super::history::{GeneratedHistory, bootstrap, command, rules};
use crate::compaction;

const KEYS: usize = 14;

type State = BTreeMap<Bytes, Record>;

#[derive(Debug, Clone)]
enum HistoryAction {
    Put(usize, u8),
    Delete(usize),
    /// Deletes a range and then puts a key, at one revision.
    Replace(usize, usize, u8),
    Restart,
    /// Compacts up to one of the revisions so far.
    Compact(prop::sample::Index),
    /// Simulates an earlier release running on this state.
    Earlier,
}

fn steps() -> impl Strategy<Value = Vec<HistoryAction>> {
    let key = 0..KEYS;
    let step = prop_oneof![
        6 => (key.clone(), any::<u8>()).prop_map(|(key, value)| HistoryAction::Put(key, value)),
        3 => key.clone().prop_map(HistoryAction::Delete),
        3 => (key.clone(), key, any::<u8>()).prop_map(|(a, b, value)| HistoryAction::Replace(a, b, value)),
        1 => Just(HistoryAction::Restart),
        1 => any::<prop::sample::Index>().prop_map(HistoryAction::Compact),
        1 => Just(HistoryAction::Earlier),
    ];
    prop::collection::vec(step, 1..40)
}

struct HistoryFixture {
    rig: Option<StateHarness>,
    plain: GeneratedHistory,
    keys: Vec<Vec<u8>>,
    index: u64,
    revision: u64,
    compacted: u64,
    /// The revision up to which an earlier release compacted, including the changes of that revision itself.
    lost: u64,
    /// The state as of each revision that changed anything.
    states: BTreeMap<u64, State>,
}

impl HistoryFixture {
    fn new(seed: u64) -> HistoryFixture {
        let profile = NameProfile::KEY.without_reserved().bytes_max(300);
        let mut rig = StateHarness::memory(1000);
        rig.round(&[TestLogEntry {
            index: 1,
            command: bootstrap(),
        }]);
        note_removed(&rig);
        HistoryFixture {
            rig: Some(rig),
            plain: GeneratedHistory::new(1000),
            keys: profile.names(seed, KEYS),
            index: 1,
            revision: 1,
            compacted: 0,
            lost: 0,
            states: BTreeMap::from([(0, State::new())]),
        }
    }

    fn rig(&mut self) -> &mut StateHarness {
        self.rig.as_mut().unwrap()
    }

    fn latest(&self) -> State {
        self.states.values().next_back().unwrap().clone()
    }

    fn is_mine(&self, key: &[u8]) -> bool {
        let model = &self.plain.model;
        // A transaction on a key in the form of a lease key has its home in another vnode.
        model.owned.contains(model.vnode(key)) && parse_lease_key(key).is_none()
    }

    fn apply(&mut self, kind: CommandBody) -> Vec<WriteVerdict> {
        self.index += 1;
        let entry = TestLogEntry {
            index: self.index,
            command: command(kind),
        };
        let responses = self.rig().round(&[entry]);
        responses[0]
            .clone()
            .map_or_else(Vec::new, |applied| applied.verdicts)
    }

    /// Executes one write. `change` applies its expected effect to the model.
    fn write(&mut self, key: &[u8], action: WriteAction, change: impl FnOnce(&mut State, u64)) {
        // Leave gaps for the revisions of other groups.
        self.revision += 3;
        let write = Write {
            id: Some(RequestId {
                session: 1,
                sequence: self.revision,
                stamp: self.revision,
            }),
            key: Bytes::copy_from_slice(key),
            rules_version: rules().version(),
            action: Some(action),
            ..Write::default()
        };
        let batch = Batch {
            first_revision: self.revision,
            writes: vec![write.encode_to_vec().into()],
            progress: Vec::new(),
            ..Batch::default()
        };
        let verdicts = self.apply(CommandBody::Batch(batch));
        match &verdicts[0] {
            WriteVerdict::Done(_) | WriteVerdict::Txn(_) => {
                let mut state = self.latest();
                change(&mut state, self.revision);
                self.states.insert(self.revision, state);
            }
            verdict => panic!("{verdict:?}"),
        }
    }

    fn step(&mut self, step: HistoryAction) {
        let names = self.keys.clone();
        match step {
            HistoryAction::Put(key, value) if self.is_mine(&names[key]) => {
                let put = Put {
                    value: vec![value].into(),
                    ..Put::default()
                };
                self.write(&names[key], WriteAction::Put(put), |state, revision| {
                    place(state, &names[key], value, revision);
                });
            }
            HistoryAction::Delete(key) if self.is_mine(&names[key]) => {
                self.write(&names[key], WriteAction::Delete(Delete {}), |state, _| {
                    state.remove(names[key].as_slice());
                });
            }
            HistoryAction::Replace(from, key, value) if self.is_mine(&names[key]) => {
                let tree = replace(&names[from], &names[key], value, &self.plain);
                self.write(&names[key], WriteAction::Txn(tree), |state, revision| {
                    state.retain(|key, _| key[..] < names[from][..]);
                    place(state, &names[key], value, revision);
                });
            }
            HistoryAction::Put(..) | HistoryAction::Delete(_) | HistoryAction::Replace(..) => {}
            HistoryAction::Restart => {
                self.rig = self.rig.take().map(StateHarness::restart);
                note_removed(self.rig());
            }
            HistoryAction::Earlier => {
                self.collect_garbage_as_before();
                note_removed(self.rig());
            }
            HistoryAction::Compact(index) => {
                let revisions: Vec<u64> = self.states.keys().copied().collect();
                let upto = *index.get(&revisions);
                self.apply(CommandBody::Compact(Compact {
                    revision: upto,
                    keeps_history: false,
                    breaks_pins: false,
                }));
                self.compacted = self.compacted.max(upto);
                self.collect_garbage();
            }
        }
        self.check();
    }

    /// Removes compacted records, as the compaction task eventually would.
    fn collect_garbage(&mut self) {
        let (mut from, upto) = (Some(1), self.compacted);
        let (view, published) = (self.rig().view(), self.rig().published.clone());
        while let Some(at) = from.filter(|at| *at < upto) {
            let engine = view.engine().as_ref();
            let removed = compaction::remove(engine, &published, view.storage(), at..upto);
            (_, from) = removed.unwrap();
        }
    }

    /// Removes compacted records like an earlier release, which also dropped the changes of the compacted revision:
    /// every index record without a later change is deleted.
    fn collect_garbage_as_before(&mut self) {
        let upto = self.compacted;
        if upto == 0 {
            return;
        }
        self.lost = upto;
        let view = self.rig().view();
        let (engine, storage) = (view.engine(), view.storage());
        let from = keys::kind_range(storage, keys::state_kind::CHANGES).start;
        let end = keys::changes(storage, upto + 1);
        let mut scan = engine
            .scan(Space::State, &from, &end, Direction::Forward)
            .unwrap();
        let (mut batch, mut looked) = (WriteBatch::new(), 0);
        while let Some((key, stored)) = scan.next().unwrap() {
            let first = changes::first_revision(storage, &key).unwrap();
            for change in changes::changed(stored).unwrap().changes {
                let vnode = self.plain.model.vnode(&change.key);
                let revision = first + change.offset;
                assert!(
                    revision <= upto,
                    "each record holds one revision in this test"
                );
                let past = keys::history(storage, vnode.0, &change.key, revision);
                batch.delete(Space::State, past);
                looked += 1;
            }
            batch.delete(Space::State, key);
        }
        if looked > 0 {
            engine.write(batch).unwrap();
        }
    }

    fn check(&mut self) {
        let compacted = self.compacted;
        assert_eq!(self.rig().published.view().compacted, compacted);
        let rig = self.rig.as_ref().unwrap();
        let view = rig.view();
        for (revision, state) in self.states.range(compacted..) {
            for when in [*revision, revision + 1] {
                // The next revision has the same state, because writes are three revisions apart.
                let read = |start: &[u8], end: &[u8]| {
                    read_range(rig, (start, end), ReadAt::Revision(when)).unwrap()
                };
                assert_eq!(read(b"", b""), *state, "at {when}");
                let (one, other) = (self.keys[1].as_slice(), self.keys[4].as_slice());
                let (start, end) = (one.min(other), one.max(other));
                let inside: State = state
                    .range(Bytes::copy_from_slice(start)..Bytes::copy_from_slice(end))
                    .map(|(key, record)| (key.clone(), record.clone()))
                    .collect();
                assert_eq!(read(start, end), inside, "a subrange at {when}");
                for key in self.keys.iter().map(Vec::as_slice) {
                    let vnode = self.plain.model.vnode(key);
                    let (reader, storage) = (&**view.engine(), view.storage());
                    let found = versions::get(reader, storage, vnode, key, ReadAt::Revision(when));
                    assert_eq!(found.unwrap().as_ref(), state.get(key), "{key:?} at {when}");
                }
            }
        }
        for key in self.keys.iter().map(Vec::as_slice) {
            self.check_changes(&view, key);
        }
        self.check_watch_events(&view);
    }

    /// Checks that a watch gets all changes after its start revision or is rejected, and is never rejected from the
    /// compacted revision on.
    fn check_watch_events(&self, view: &caucus_raft::StateView) {
        let (reader, storage) = (&**view.engine(), view.storage());
        let removed = changes::removed_through(reader, storage).unwrap();
        assert!(
            removed < self.compacted.max(1) || removed <= self.lost,
            "removed through {removed}, compacted at {}",
            self.compacted
        );
        let scope = self.rig.as_ref().unwrap().published.view().scope.clone();
        let starts = self.states.keys().copied();
        for after in starts.filter(|after| *after > removed).chain([removed]) {
            let past = HistoryQuery {
                reader,
                storage,
                routing: scope.routing.as_ref().unwrap(),
                wants: &|_| Some(true),
                between: after..self.revision,
                bytes_max: usize::MAX,
                looked_max: usize::MAX,
            };
            let (events, _) = past.read().unwrap();
            let record = |bytes: Bytes| match bytes.is_empty() {
                true => None,
                false => Some(Record::decode(bytes).unwrap()),
            };
            let delivered = events.into_iter().map(|event| {
                let records = [record(event.record), record(event.previous)];
                ((event.revision, event.key), records)
            });
            let delivered: BTreeMap<_, _> = delivered.collect();
            assert_eq!(delivered, self.changed_after(after), "after {after}");
        }
    }

    /// Returns the changes after a revision, each with its new and previous record.
    fn changed_after(&self, after: u64) -> BTreeMap<(u64, Bytes), [Option<Record>; 2]> {
        let mut changed = BTreeMap::new();
        let empty = State::new();
        let mut before = &empty;
        for (revision, state) in &self.states {
            let keys = before.keys().chain(state.keys());
            for key in keys.filter(|key| *revision > after && before.get(*key) != state.get(*key)) {
                let records = [state.get(key).cloned(), before.get(key).cloned()];
                changed.insert((*revision, key.clone()), records);
            }
            before = state;
        }
        changed
    }

    fn check_changes(&self, view: &caucus_raft::StateView, key: &[u8]) {
        let mut expected = Vec::new();
        let mut before: Option<&Record> = None;
        for (revision, state) in &self.states {
            let record = state.get(key);
            if record != before {
                expected.push(KeyChange {
                    revision: *revision,
                    record: record.cloned(),
                });
            }
            before = record;
        }
        // The record that is live at the compacted revision is kept, with the change that wrote it.
        let kept = expected
            .iter()
            .rposition(|change| change.revision <= self.compacted);
        let mut expected = expected.split_off(kept.unwrap_or(0));
        if expected
            .first()
            .is_some_and(|c| c.record.is_none() && c.revision <= self.compacted)
        {
            expected.remove(0);
        }
        expected.reverse();
        let vnode = self.plain.model.vnode(key);
        for (below, limit) in [(u64::MAX, 100), (u64::MAX, 2), (self.revision, 3)] {
            let (reader, storage) = (&**view.engine(), view.storage());
            let between = below..self.compacted;
            let found = versions::changes(reader, storage, vnode, key, between, limit).unwrap();
            let mut wanted = expected.clone();
            wanted.retain(|change| change.revision < below);
            let more = wanted.len() > limit;
            wanted.truncate(limit);
            assert_eq!(found, (wanted, more), "{key:?} below {below}, {limit}");
        }
    }
}

/// Writes the compaction marker, as a replica does when it starts.
fn note_removed(rig: &StateHarness) {
    let view = rig.view();
    compaction::note_removed(view.engine().as_ref(), &rig.published, view.storage()).unwrap();
}

fn place(state: &mut State, key: &[u8], value: u8, revision: u64) {
    let old = state.get(key);
    let record = Record {
        create_revision: old.map_or(revision, |old| old.create_revision),
        mod_revision: revision,
        version: old.map_or(1, |old| old.version + 1),
        value: vec![value].into(),
        ..Record::default()
    };
    state.insert(Bytes::copy_from_slice(key), record);
}

/// Deletes all keys of the group from `from` on, then puts `key`.
fn replace(from: &[u8], key: &[u8], value: u8, plain: &GeneratedHistory) -> Txn {
    let remove = Remove {
        span: Some(Span {
            start: Bytes::copy_from_slice(from),
            end: Bytes::new(),
            range: true,
            vnodes: plain.model.owned.to_packed().into(),
        }),
        previous: false,
        ..Remove::default()
    };
    let place = Place {
        key: Bytes::copy_from_slice(key),
        put: Some(Put {
            value: vec![value].into(),
            ..Put::default()
        }),
        ..Place::default()
    };
    Txn {
        then: vec![TxnOp::Remove(remove).into(), TxnOp::Place(place).into()],
        ..Txn::default()
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(96)
    })]
    #[test]
    fn every_state_can_be_read_until_it_is_compacted(seed in any::<u64>(), steps in steps()) {
        let mut world = HistoryFixture::new(seed);
        for step in steps {
            world.step(step);
        }
    }
}

/// Replicas remove compacted records independently, but only after their state records the compaction. Otherwise a
/// crash in between would restore a state that wrongly appears complete.
#[test]
fn compaction_is_written_promptly_on_followers() {
    let (mut state, _) = GroupState::new();
    let view = StateView::new(Arc::new(MemoryEngine::new()), 1);
    let mut txn = caucus_raft::Txn::new(view);
    let compact = command(CommandBody::Compact(Compact {
        revision: 5,
        keeps_history: false,
        breaks_pins: false,
    }));
    let at = Position { term: 1, index: 1 };
    assert!(!state.is_followed());
    state.apply(&mut txn, at, compact, false).unwrap();
    assert!(state.is_followed());
    state.finish(&mut txn).unwrap();
    assert!(!state.is_followed());
}
