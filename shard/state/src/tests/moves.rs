//! Step-by-step tests of vnode moves between groups.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{
    Adopt, Batch, Bootstrap, Command, Compact, Content, Freeze, LeaseStep, Outcome, Purge, Put,
    Record, RequestId, Take, Write,
};
use caucus_api::txn::{TxnBuilder, lease_step};
use caucus_api::{CommandBody, LeaseStepKind, WriteAction};
use caucus_engine::keys::state_kind;
use caucus_engine::memory::MemoryEngine;
use caucus_ring::{Ring, Rules, Vnode, VnodeSet, wire};
use prost::Message;

use super::super::changes::{self, HistoryQuery};
use super::super::compaction::RemovalStep;
use super::super::departure::Departure;
use super::super::versions::{self, ReadAt};
use super::super::{AppliedBatch, MoveStep, WriteRejection, WriteVerdict, layout};
use super::counting::{Counter, Counting};
use super::harness::{StateHarness, TestLogEntry};

pub(super) const VNODES: u32 = 16;
pub(super) const MOVE: u64 = 7;

/// A group with one replica.
pub(super) struct MoveGroup {
    group: u32,
    pub(super) rig: StateHarness,
    index: u64,
}

impl MoveGroup {
    pub(super) fn new(group: u32, owned: std::ops::Range<u16>) -> MoveGroup {
        MoveGroup::on(StateHarness::memory(1000), group, owned)
    }

    pub(super) fn on(rig: StateHarness, group: u32, owned: std::ops::Range<u16>) -> MoveGroup {
        let index = 0;
        let mut side = MoveGroup { group, rig, index };
        let owned: VnodeSet = owned.map(Vnode).collect();
        side.step::<AppliedBatch>(CommandBody::Bootstrap(Bootstrap {
            group,
            vnodes: VNODES,
            owned: owned.to_packed().into(),
            rules: wire::Rules::from(&Rules::default()).encode_to_vec().into(),
            ..Bootstrap::default()
        }));
        side
    }

    pub(super) fn step<T: std::any::Any + Send + Sync>(
        &mut self,
        command: CommandBody,
    ) -> Option<T> {
        self.index += 1;
        let command = Command {
            command: Some(command),
        };
        let entry = TestLogEntry {
            index: self.index,
            command: command.encode_to_vec().into(),
        };
        let mut responses = self.rig.answered(&[entry]).unwrap();
        responses.pop().flatten()
    }

    /// Takes the next step of the conversion, as a leader does. Returns `false` if none remains.
    pub(super) fn convert(&mut self, bytes_max: usize) -> bool {
        let view = self.rig.view();
        let step = layout::next_step(&**view.engine(), view.storage(), bytes_max).unwrap();
        step.map(|step| self.step::<()>(CommandBody::Convert(step)))
            .is_some()
    }

    pub(super) fn restart(self) -> MoveGroup {
        let rig = self.rig.restart();
        MoveGroup { rig, ..self }
    }

    pub(super) fn moves(&mut self, command: CommandBody) -> MoveStep {
        self.step(command).unwrap()
    }

    pub(super) fn write(&mut self, revision: u64, write: &Write) -> WriteVerdict {
        self.write_at_level(0, revision, write)
    }

    pub(super) fn write_at_level(
        &mut self,
        level: u32,
        revision: u64,
        write: &Write,
    ) -> WriteVerdict {
        let batch = Batch {
            level,
            first_revision: revision,
            writes: vec![write.encode_to_vec().into()],
            ..Batch::default()
        };
        let applied: AppliedBatch = self.step(CommandBody::Batch(batch)).unwrap();
        applied.verdicts.into_iter().next().unwrap()
    }

    pub(super) fn done(&mut self, revision: u64, write: &Write) -> Outcome {
        match self.write(revision, write) {
            WriteVerdict::Done(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the value of a key at a revision.
    fn value(&self, key: &Bytes, at: u64) -> Option<Bytes> {
        let (view, vnode) = (self.rig.view(), vnode(key));
        let at = ReadAt::Revision(at);
        let found = versions::get(&**view.engine(), view.storage(), vnode, key, at);
        found.unwrap().map(|record| record.value)
    }
}

pub(super) fn vnode(key: &[u8]) -> Vnode {
    Ring::new(VNODES)
        .unwrap()
        .vnode(Rules::default().routing_key(key))
}

/// Returns a key in a vnode; each number yields a different key.
pub(super) fn key(wanted: u16, number: usize) -> Bytes {
    let keys = (0..).map(|n| Bytes::from(format!("/dir/{n}/key")));
    let mut there = keys.filter(|key| vnode(key) == Vnode(wanted));
    there.nth(number).unwrap()
}

pub(super) fn put(sequence: u64, key: &Bytes, value: &'static str, lease: u64) -> Write {
    Write {
        id: Some(RequestId {
            session: 1,
            sequence,
            stamp: 1000,
        }),
        key: key.clone(),
        action: Some(WriteAction::Put(Put {
            value: Bytes::from_static(value.as_bytes()),
            lease,
            ..Put::default()
        })),
        ..Write::default()
    }
}

pub(super) fn lease(id: u64, kind: LeaseStepKind) -> Write {
    let step = LeaseStep {
        ttl_s: 60,
        ..lease_step(kind, id)
    };
    Write {
        id: Some(RequestId::default()),
        action: Some(WriteAction::Own(TxnBuilder::new().lease(step).build())),
        ..Write::default()
    }
}

/// Sends one pass to the destination, starting at `part`. Returns the next part number.
pub(super) fn send_pass(
    reading: &mut Departure,
    to: &mut MoveGroup,
    sender: u64,
    mut part: u64,
) -> u64 {
    while let Some(content) = reading.read(false).unwrap() {
        assert_eq!(send(to, sender, part, content), MoveStep::Done);
        part += 1;
    }
    part
}

pub(super) fn send(to: &mut MoveGroup, sender: u64, number: u64, content: Content) -> MoveStep {
    to.moves(CommandBody::Content(Content {
        r#move: MOVE,
        sender,
        number,
        ..content
    }))
}

pub(super) fn adopt(moved: &VnodeSet, sender: u64) -> CommandBody {
    CommandBody::Adopt(Adopt {
        r#move: MOVE,
        vnodes: moved.to_packed().into(),
        sender,
        resumes: false,
    })
}

pub(super) fn take() -> Write {
    Write {
        id: Some(RequestId::default()),
        action: Some(WriteAction::Take(Take { r#move: MOVE })),
        ..Write::default()
    }
}

pub(super) fn begin(from: &MoveGroup, moved: &VnodeSet) -> Departure {
    let routing = from.rig.published.view().scope.routing.clone().unwrap();
    let view = from.rig.published.view();
    Departure::new(moved.clone().into(), routing, (from.group, 2), &view)
}

pub(super) fn freeze(moved: &VnodeSet) -> CommandBody {
    CommandBody::Freeze(Freeze {
        r#move: MOVE,
        vnodes: moved.to_packed().into(),
    })
}

/// Runs a complete, uninterrupted move.
pub(super) fn move_vnodes(
    from: &mut MoveGroup,
    to: &mut MoveGroup,
    moved: &VnodeSet,
    revision: u64,
) {
    assert_eq!(to.moves(adopt(moved, 1)), MoveStep::Done);
    assert_eq!(from.moves(freeze(moved)), MoveStep::Done);
    let mut reading = begin(from, moved);
    let part = send_pass(&mut reading, to, 1, 0);
    assert_eq!(send(to, 1, part, reading.end().unwrap()), MoveStep::Done);
    assert_eq!(to.write(revision, &take()), WriteVerdict::Stepped);
    while from.moves(CommandBody::LetGo(MOVE)) != MoveStep::Done {}
}

/// A key changes during a move, so the destination replaces a current record whose value then arrives again as history.
#[test]
fn large_values_move_between_groups_of_either_layout() {
    let value = |number: u8| Bytes::from(vec![number; 3000]);
    for (from_converted, to_converted) in [(false, true), (true, false), (true, true)] {
        let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
        for (side, converted) in [(&mut from, from_converted), (&mut to, to_converted)] {
            while converted && side.convert(usize::MAX) {}
        }
        let (moved, key) = (VnodeSet::single(Vnode(3)), key(3, 0));
        let write = |from: &mut MoveGroup, number: u8| {
            let mut write = put(number.into(), &key, "", 0);
            if let Some(WriteAction::Put(put)) = &mut write.action {
                put.value = value(number);
            }
            from.done(number.into(), &write);
        };
        write(&mut from, 1);
        write(&mut from, 2);
        assert_eq!(to.moves(adopt(&moved, 1)), MoveStep::Done);
        let mut reading = begin(&from, &moved);
        let part = send_pass(&mut reading, &mut to, 1, 0);
        write(&mut from, 3);
        write(&mut from, 4);
        assert_eq!(from.moves(freeze(&moved)), MoveStep::Done);
        let view = from.rig.published.view();
        assert!(reading.start_next_pass(true, &view).unwrap());
        let part = send_pass(&mut reading, &mut to, 1, part);
        let end = reading.end().unwrap();
        assert_eq!(send(&mut to, 1, part, end), MoveStep::Done);
        assert_eq!(to.write(40, &take()), WriteVerdict::Stepped);
        assert_eq!(to.rig.published.view().applied.hash, view.applied.hash);
        for number in 1..=4 {
            assert_eq!(to.value(&key, number.into()), Some(value(number)));
        }
        while from.moves(CommandBody::LetGo(MOVE)) != MoveStep::Done {}
        assert_eq!(from.rig.check_values(), Ok(()));
        assert_eq!(to.rig.check_values(), Ok(()));
        assert_eq!(to.rig.pairs_of(state_kind::VALUE), 4);
    }
}

/// Values, history, request outcomes and leases all reach the destination, and no live data remains in the source.
#[test]
fn vnodes_move_with_all_their_state() {
    let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
    let moved: VnodeSet = [Vnode(3), Vnode(5)].into_iter().collect();
    let (first, second, stays) = (key(3, 0), key(5, 0), key(4, 0));
    // Homed in vnodes 3 and 4: the ids modulo 16.
    let (goes, rests) = (19, 20);
    for (revision, id) in [(10, goes), (11, rests)] {
        let granted = from.write(revision, &lease(id, LeaseStepKind::Grant));
        assert!(matches!(granted, WriteVerdict::Txn(_)));
    }
    from.done(20, &put(1, &first, "old", 0));
    let outcome = from.done(21, &put(2, &first, "new", goes));
    from.done(22, &put(3, &second, "old", 0));
    from.done(23, &put(4, &stays, "stays", goes));

    assert_eq!(to.moves(adopt(&moved, 1)), MoveStep::Done);
    let mut reading = begin(&from, &moved);
    let part = send_pass(&mut reading, &mut to, 1, 0);
    // This key changes during the copy.
    from.done(30, &put(5, &second, "new", rests));
    let early = to.write(31, &take());
    assert_eq!(early, WriteVerdict::Refused(WriteRejection::Aborted));
    assert_eq!(from.moves(freeze(&moved)), MoveStep::Done);
    let late = put(6, &first, "late", 0);
    assert_eq!(
        from.write(32, &late),
        WriteVerdict::Refused(WriteRejection::Moved)
    );
    let view = from.rig.published.view();
    assert!(reading.start_next_pass(true, &view).unwrap());
    let part = send_pass(&mut reading, &mut to, 1, part);
    assert_eq!(Vec::from_iter(reading.leases()), [(rests, 11)]);
    let end = reading.end().unwrap();
    assert_eq!(send(&mut to, 1, part, end), MoveStep::Done);
    assert_eq!(to.write(40, &take()), WriteVerdict::Stepped);

    to.rig = to.rig.restart();
    has_all(&mut to, (&first, &second), outcome);
    to.done(42, &late);
    while from.moves(CommandBody::LetGo(MOVE)) != MoveStep::Done {}
    assert_eq!(from.rig.published.leases().get(goes), None);
    let records = from.rig.records().into_keys().map(|(vnode, _)| vnode);
    assert_eq!(records.collect::<Vec<_>>(), [4]);
    let owned = from.rig.restart().published.view().scope.owned.clone();
    assert!(owned.within(&moved).is_empty());
}

/// Checks that the destination has all versions of the values, the executed request, and the lease.
fn has_all(to: &mut MoveGroup, (first, second): (&Bytes, &Bytes), outcome: Outcome) {
    let expected = [
        (first, 20, Some("old")),
        (first, 22, Some("new")),
        (second, 21, None),
        (second, 40, Some("new")),
    ];
    for (key, at, value) in expected {
        assert_eq!(to.value(key, at), value.map(Bytes::from), "{at}");
    }
    let again = to.done(41, &put(2, first, "new", 19));
    assert_eq!(again, outcome, "the retry must return the original outcome");
    let lease = to.rig.published.leases().get(19).unwrap();
    assert_eq!(lease.grant, 10);
    assert_eq!(
        lease.groups,
        [1],
        "the lease still has a key in the source group"
    );
}

#[test]
fn the_history_floor_keeps_versions_and_survives_a_move_and_a_restart() {
    let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
    let (moved, key) = (VnodeSet::single(Vnode(3)), key(3, 0));
    for (sequence, value) in [(1, "first"), (2, "second"), (3, "third")] {
        from.done(10 * sequence, &put(sequence, &key, value, 0));
    }
    for (revision, keeps_history) in [(30, true), (20, true), (5, false)] {
        from.step::<()>(CommandBody::Compact(Compact {
            revision,
            keeps_history,
            breaks_pins: false,
        }));
    }
    assert_eq!(to.moves(adopt(&moved, 1)), MoveStep::Done);
    let mut reading = begin(&from, &moved);
    let part = send_pass(&mut reading, &mut to, 1, 0);
    let end = reading.end().unwrap();
    assert_eq!(send(&mut to, 1, part, end), MoveStep::Done);
    let mut to = to.restart();
    assert_eq!(to.write(40, &take()), WriteVerdict::Stepped);
    let to = to.restart();
    let published = &to.rig.published;
    assert_eq!(
        (published.view().compacted, published.view().history_floor),
        (5, 30)
    );
    assert_eq!(to.value(&key, 10), Some(Bytes::from("first")));
}

#[test]
fn a_break_of_the_pins_survives_a_restart() {
    let mut group = MoveGroup::new(1, 0..8);
    for (revision, breaks_pins) in [(30, false), (20, true), (10, true), (40, false)] {
        group.step::<()>(CommandBody::Compact(Compact {
            revision,
            keeps_history: false,
            breaks_pins,
        }));
    }
    let group = group.restart();
    let view = group.rig.published.view();
    assert_eq!((view.compacted, view.pins_broken_below), (40, 20));
}

/// Otherwise a watch that starts among the missing changes would silently skip them.
#[test]
fn changes_compacted_by_the_destination_count_as_removed() {
    let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
    let (moved, key) = (VnodeSet::single(Vnode(3)), key(3, 0));
    for (sequence, value) in [(1, "first"), (2, "second"), (3, "third")] {
        from.done(10 * sequence, &put(sequence, &key, value, 0));
    }
    to.step::<()>(CommandBody::Compact(Compact {
        revision: 20,
        keeps_history: false,
        breaks_pins: false,
    }));
    assert_eq!(to.moves(adopt(&moved, 1)), MoveStep::Done);
    let mut reading = begin(&from, &moved);
    let part = send_pass(&mut reading, &mut to, 1, 0);
    let end = reading.end().unwrap();
    assert_eq!(send(&mut to, 1, part, end), MoveStep::Done);
    assert_eq!(to.write(40, &take()), WriteVerdict::Stepped);

    let view = to.rig.view();
    let (reader, storage) = (&**view.engine(), view.storage());
    assert_eq!(changes::removed_through(reader, storage).unwrap(), 10);
    let scope = to.rig.published.view().scope.clone();
    let past = HistoryQuery {
        reader,
        storage,
        routing: scope.routing.as_ref().unwrap(),
        wants: &|_| Some(true),
        between: 10..40,
        bytes_max: usize::MAX,
        looked_max: usize::MAX,
    };
    let value = |record: Bytes| Record::decode(record).unwrap().value;
    let (events, _) = past.read().unwrap();
    let delivered = events.into_iter();
    let delivered =
        delivered.map(|event| (event.revision, value(event.previous), value(event.record)));
    let expected = [(20, "first", "second"), (30, "second", "third")];
    let expected = expected.map(|(at, old, new)| (at, Bytes::from(old), Bytes::from(new)));
    assert_eq!(delivered.collect::<Vec<_>>(), expected);
}

/// The next pass would start after the changes of the unread one, and the destination would never receive them.
#[test]
fn unread_pass_forces_a_restart_of_the_copy() {
    let (mut from, moved) = (MoveGroup::new(1, 0..2), VnodeSet::single(Vnode(0)));
    let mut reading = begin(&from, &moved);
    while reading.read(false).unwrap().is_some() {}
    from.done(5, &put(1, &key(0, 0), "late", 0));
    let view = from.rig.published.view();
    assert!(reading.start_next_pass(false, &view).unwrap());
    assert!(!reading.start_next_pass(true, &view).unwrap());
    let part = reading.read(false).unwrap().unwrap();
    assert_eq!(part.keys[0].key, key(0, 0));
}

/// Parts from an earlier source leader are rejected, and a rolled-back move leaves no data behind.
#[test]
fn only_the_latest_sender_is_accepted() {
    let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
    let moved = VnodeSet::single(Vnode(3));
    from.done(20, &put(1, &key(3, 0), "value", 0));
    assert_eq!(to.moves(adopt(&moved, 1)), MoveStep::Done);
    let content = || begin(&from, &moved).read(false).unwrap().unwrap();
    for _ in 0..2 {
        assert_eq!(
            send(&mut to, 1, 0, content()),
            MoveStep::Done,
            "a duplicate part must succeed too"
        );
    }
    assert_eq!(to.moves(adopt(&moved, 2)), MoveStep::Done);
    assert!(to.rig.records().is_empty());
    assert_eq!(send(&mut to, 1, 1, content()), MoveStep::Refused);
    assert_eq!(to.moves(adopt(&moved, 1)), MoveStep::Refused);
    assert_eq!(send(&mut to, 2, 0, content()), MoveStep::Done);
    assert_eq!(to.moves(CommandBody::LetGo(MOVE)), MoveStep::Done);
    assert!(to.rig.records().is_empty());
    assert_eq!(send(&mut to, 2, 1, content()), MoveStep::Refused);
    assert_eq!(from.moves(freeze(&moved)), MoveStep::Done);
    assert_eq!(from.moves(CommandBody::Thaw(MOVE)), MoveStep::Done);
    from.done(30, &put(2, &key(3, 0), "again", 0));
}

/// The put names an OPEN record from before the lease was homed here. The lease's new home would not know of the key.
#[test]
fn key_cannot_attach_to_a_frozen_lease() {
    let mut from = MoveGroup::new(1, 0..8);
    let id = 19;
    let granted = from.write(10, &lease(id, LeaseStepKind::Grant));
    assert!(matches!(granted, WriteVerdict::Txn(_)));
    let opened = |sequence| {
        let mut write = put(sequence, &key(4, 0), "value", id);
        if let Some(WriteAction::Put(put)) = &mut write.action {
            (put.lease_grant, put.lease_open) = (10, 5);
        }
        write
    };
    from.done(20, &opened(1));
    assert_eq!(
        from.moves(freeze(&VnodeSet::single(Vnode(3)))),
        MoveStep::Done
    );
    let refused = WriteVerdict::Refused(WriteRejection::Moved);
    assert_eq!(from.write(21, &opened(2)), refused);
    assert_eq!(from.write(22, &put(2, &key(4, 0), "value", id)), refused);
    from.done(23, &put(3, &key(4, 0), "of none", 0));
    assert_eq!(from.moves(CommandBody::Thaw(MOVE)), MoveStep::Done);
    from.done(24, &opened(4));
}

#[test]
fn a_removal_step_keeps_the_marker_of_a_concurrent_take() {
    let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
    let moved = VnodeSet::single(Vnode(3));
    from.done(10, &put(1, &key(3, 0), "moved", 0));
    to.done(2, &put(2, &key(9, 0), "first", 0));
    to.done(3, &put(3, &key(9, 0), "second", 0));
    for (group, revision) in [(&mut from, 10), (&mut to, 5)] {
        group.step::<()>(CommandBody::Compact(Compact {
            revision,
            keeps_history: false,
            breaks_pins: false,
        }));
    }
    assert_eq!(to.moves(adopt(&moved, 1)), MoveStep::Done);
    let mut reading = begin(&from, &moved);
    let part = send_pass(&mut reading, &mut to, 1, 0);
    let end = reading.end().unwrap();
    assert_eq!(send(&mut to, 1, part, end), MoveStep::Done);

    let view = to.rig.view();
    let (engine, storage) = (&**view.engine(), view.storage());
    let step = RemovalStep::read(engine, &to.rig.published, storage, 1..5).unwrap();
    assert_eq!(to.write(40, &take()), WriteVerdict::Stepped);
    assert_eq!(step.write(engine, &to.rig.published), Ok((1, None)));
    assert_eq!(changes::removed_through(engine, storage), Ok(9));
}

pub(super) fn counted_group(group: u32, owned: std::ops::Range<u16>) -> (MoveGroup, Counter) {
    let counter = Counter::default();
    let engine = Counting(Arc::new(MemoryEngine::new()), counter.clone());
    let rig = StateHarness::open(Arc::new(engine), 1, 1000, 0);
    (MoveGroup::on(rig, group, owned), counter)
}

#[test]
fn an_import_keeps_the_scope_and_needs_no_read_per_change() {
    let (mut from, (mut to, counter)) = (MoveGroup::new(1, 0..8), counted_group(2, 8..16));
    let (moved, key) = (VnodeSet::single(Vnode(3)), key(3, 0));
    for revision in 1..=100 {
        from.done(revision, &put(revision, &key, "value", 0));
    }
    assert_eq!(to.moves(adopt(&moved, 1)), MoveStep::Done);
    let scope = to.rig.published.view().scope.clone();
    counter.take();
    send_pass(&mut begin(&from, &moved), &mut to, 1, 0);
    let work = counter.take();
    assert!(work.reads < 10, "{work:?}");
    assert!(Arc::ptr_eq(&scope, &to.rig.published.view().scope));
}

#[test]
fn a_purge_obeys_its_limit_and_reads_each_record_once() {
    let (mut from, counter) = counted_group(1, 0..8);
    let moved = VnodeSet::single(Vnode(3));
    let (prefix, empty) = (key(3, 0), from.rig.published.view().applied.hash);
    for number in 1..=50_u8 {
        let key = Bytes::from([&prefix[..], number.to_string().as_bytes()].concat());
        from.done(number.into(), &put(number.into(), &key, "value", 0));
    }
    assert_eq!(from.moves(freeze(&moved)), MoveStep::Done);
    // The restart empties the write cache.
    let mut from = from.restart();
    let purge = CommandBody::Purge(Purge {
        r#move: MOVE,
        records_max: 20,
    });
    assert_eq!(from.moves(purge.clone()), MoveStep::More);
    assert!(from.rig.published.view().moves.frozen.is_empty());
    let scope = from.rig.published.view().scope.clone();
    counter.take();
    assert_eq!(from.moves(purge.clone()), MoveStep::More);
    let work = counter.take();
    assert!(work.reads < 30, "{work:?}");
    assert_eq!(from.rig.records().len(), 10);
    assert_eq!(from.moves(purge), MoveStep::Done);
    let view = from.rig.published.view();
    assert_eq!(view.applied.hash, empty);
    assert!(Arc::ptr_eq(&scope, &view.scope));
}
