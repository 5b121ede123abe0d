//! Tests of copies that a new leader resumes from the destination's checkpoint.

use std::collections::BTreeSet;

use bytes::Bytes;
use caucus_api::shard::{Adopt, Batch, Compact, Content, Delete, Put, SessionProgress, Write};
use caucus_api::{CommandBody, LeaseStepKind, WriteAction};
use caucus_ring::{FormatLevel, Vnode, VnodeSet};
use prost::Message;

use super::harness::StateHarness;
use super::moves::{MOVE, MoveGroup, adopt, begin, freeze, key, lease, put, send, send_pass, take};
use crate::departure::{CopyCheckpoint, Departure};
use crate::idempotency::INDEXED_FROM_MS;
use crate::{AppliedBatch, MoveStep, WriteVerdict, compaction, copy_checkpoint};

const BATCH_WRITES: u64 = 30;
const KEYS: u64 = 450;
/// Only these keys change during the move, so no later pass can repair an omission among the others.
const HOT_KEYS: u64 = 150;
/// Two leases whose home stays in the source group, with their grant revisions.
const LEASES: [(u64, u64); 2] = [(20, 1), (36, 2)];

fn moved() -> VnodeSet {
    [Vnode(3), Vnode(5)].into_iter().collect()
}

fn resuming_adopt(r#move: u64, sender: u64) -> Adopt {
    Adopt {
        r#move,
        vnodes: moved().to_packed().into(),
        sender,
        resumes: true,
    }
}

/// Returns a deletion or a put, some with a separately stored value, a lease or an idempotency key.
fn mixed_write(revision: u64, key: &Bytes) -> Write {
    let action = match revision % 7 {
        0 => WriteAction::Delete(Delete {}),
        kind => WriteAction::Put(Put {
            value: vec![revision as u8; if kind < 4 { 1100 } else { 1 }].into(),
            lease: if kind == 1 { LEASES[0].0 } else { 0 },
            ..Put::default()
        }),
    };
    Write {
        action: Some(action),
        fingerprint: revision % 2,
        ..put(revision, key, "", 0)
    }
}

struct InterruptedMove {
    from: MoveGroup,
    to: MoveGroup,
    copy: Departure,
    sender: u64,
    next_part: u64,
    next_revision: u64,
    /// The parts of all senders, and their items except request IDs.
    sent_parts: u64,
    sent_items: usize,
}

impl InterruptedMove {
    fn start() -> InterruptedMove {
        let [mut from, mut to] = [(1, 0..8), (2, 8..16)].map(|(group, owned)| {
            let mut group = MoveGroup::on(StateHarness::memory(100_000), group, owned);
            while group.convert(usize::MAX) {}
            group
        });
        for (id, revision) in LEASES {
            from.write(revision, &lease(id, LeaseStepKind::Grant));
        }
        // Only the first part has a key of this lease.
        from.done(3, &put(3, &key(3, 0), "unchanged", LEASES[1].0));
        to.step::<AppliedBatch>(CommandBody::Batch(Batch {
            first_revision: 1,
            time_ms: INDEXED_FROM_MS + 1_000_000,
            ..Batch::default()
        }));
        let mut this = InterruptedMove {
            copy: begin(&from, &moved()),
            from,
            to,
            sender: 0,
            next_part: 0,
            next_revision: 10,
            sent_parts: 0,
            sent_items: 0,
        };
        this.write_batches(45, KEYS);
        assert!(!this.change_leaders());
        this
    }

    fn write_batches(&mut self, count: usize, keys: u64) {
        let prefixes = [3, 4, 5].map(|vnode| key(vnode, 0));
        for _ in 0..count {
            let first_revision = self.next_revision;
            self.next_revision += BATCH_WRITES;
            let writes = (first_revision..self.next_revision).map(|revision| {
                let (prefix, name) = (&prefixes[revision as usize % 3], revision % keys);
                let key = Bytes::from([&prefix[..], name.to_string().as_bytes()].concat());
                Bytes::from(mixed_write(revision, &key).encode_to_vec())
            });
            let batch = CommandBody::Batch(Batch {
                first_revision,
                level: FormatLevel::LATEST.number(),
                writes: writes.collect(),
                time_ms: INDEXED_FROM_MS + first_revision,
                progress: vec![SessionProgress {
                    session: 1,
                    finished_below: first_revision,
                    stamp: 1000,
                }],
                ..Batch::default()
            });
            for verdict in self.from.step::<AppliedBatch>(batch).unwrap().verdicts {
                assert!(matches!(verdict, WriteVerdict::Done(_)), "{verdict:?}");
            }
        }
    }

    /// Compacts both groups, and removes the records.
    fn compact(&mut self, revision: u64) {
        for group in [&mut self.from, &mut self.to] {
            group.step::<()>(CommandBody::Compact(Compact {
                revision,
                keeps_history: false,
                breaks_pins: false,
            }));
            let (view, published) = (group.rig.view(), &group.rig.published);
            let mut next = Some(1);
            while let Some(start) = next {
                let (engine, storage) = (&**view.engine(), view.storage());
                (_, next) =
                    compaction::remove(engine, published, storage, start..revision).unwrap();
            }
        }
    }

    fn checkpoint(&self, adopt: &Adopt) -> Option<Bytes> {
        let view = self.to.rig.view();
        copy_checkpoint(&**view.engine(), view.storage(), adopt).unwrap()
    }

    /// Continues on replicas with other storage IDs. Returns whether the copy resumes, rather than restarts.
    fn change_leaders(&mut self) -> bool {
        (self.from.rig, self.to.rig) = (self.from.rig.restore(), self.to.rig.restore());
        (self.sender, self.next_part) = (self.sender + 1, 0);
        let request = resuming_adopt(MOVE, self.sender);
        let step = self.to.moves(CommandBody::Adopt(request.clone()));
        assert_eq!(step, MoveStep::Done);
        self.copy = begin(&self.from, &moved());
        let kept = self.checkpoint(&request).unwrap();
        if !kept.is_empty() {
            let checkpoint = CopyCheckpoint::decode(kept).unwrap();
            if self.copy.resume(checkpoint).unwrap() {
                return true;
            }
            self.sender += 1;
            assert_eq!(self.to.moves(adopt(&moved(), self.sender)), MoveStep::Done);
        }
        assert!(self.to.rig.records().is_empty());
        false
    }

    /// Returns `false` at the end of a pass.
    fn send_part(&mut self) -> bool {
        let Some(mut part) = self.copy.read(true).unwrap() else {
            return false;
        };
        part.checkpoint = self.copy.checkpoint(vec![1]).encode_to_vec().into();
        let keyed = part.requests.iter().filter(|it| it.fingerprint != 0);
        self.sent_items += part.keys.len() + part.past.len() + part.changes.len() + keyed.count();
        let step = send(&mut self.to, self.sender, self.next_part, part);
        assert_eq!(step, MoveStep::Done);
        self.next_part += 1;
        self.sent_parts += 1;
        assert!(self.sent_parts < 100, "the copy makes no progress");
        true
    }

    fn start_next_pass(&mut self, is_last: bool) {
        let view = self.from.rig.published.view();
        assert!(self.copy.start_next_pass(is_last, &view).unwrap());
    }

    /// Runs three passes and the freeze. The leaders change after each part for which `interrupts` returns `true`.
    fn run(mut self, interrupts: impl Fn(&mut Self) -> bool) -> InterruptedMove {
        for batches in [15, 8, 1] {
            let mut is_resumed = false;
            loop {
                while self.send_part() {
                    if interrupts(&mut self) {
                        self.write_batches(1, HOT_KEYS);
                        assert!(self.change_leaders(), "part {}", self.sent_parts);
                        is_resumed = true;
                    }
                }
                if !std::mem::take(&mut is_resumed) {
                    break;
                }
                self.start_next_pass(false);
            }
            self.write_batches(batches, HOT_KEYS);
            if batches > 1 {
                self.start_next_pass(false);
            }
        }
        self.send_frozen_pass();
        self.take_and_compare();
        self
    }

    fn send_frozen_pass(&mut self) {
        assert_eq!(self.from.moves(freeze(&moved())), MoveStep::Done);
        self.start_next_pass(true);
        self.next_part = send_pass(&mut self.copy, &mut self.to, self.sender, self.next_part);
    }

    fn take_and_compare(&mut self) {
        assert_eq!(Vec::from_iter(self.copy.leases()), LEASES);
        let end = self.copy.end().unwrap();
        let step = send(&mut self.to, self.sender, self.next_part, end);
        assert_eq!(step, MoveStep::Done);
        let taken = self.to.write(self.next_revision, &take());
        assert_eq!(taken, WriteVerdict::Stepped);
        let mut records = self.from.rig.records();
        records.retain(|(vnode, _), _| *vnode != 4);
        assert!(records == self.to.rig.records(), "the records differ");
        assert_eq!(self.to.rig.check_values(), Ok(()));
        let [source, target] = [&self.from, &self.to].map(|it| self.retained(it));
        for (index, kind) in ["history", "changes", "requests"].into_iter().enumerate() {
            let difference = source[index].symmetric_difference(&target[index]).next();
            assert_eq!(difference, None, "{kind}");
            assert!(!source[index].is_empty(), "{kind}");
        }
    }

    /// Returns the history, the changes and the requests of the moved vnodes that a client can still need.
    fn retained(&self, group: &MoveGroup) -> [BTreeSet<Vec<u8>>; 3] {
        let compacted = group.rig.published.view().compacted;
        let [mut history, mut changes, mut requests]: [BTreeSet<Vec<u8>>; 3] = Default::default();
        let mut reading = begin(group, &moved());
        while let Some(part) = reading.read(false).unwrap() {
            let versions = part.past.iter().filter(|it| it.until >= compacted);
            history.extend(versions.map(Message::encode_to_vec));
            let indexed = part.changes.iter().filter(|it| it.revision >= compacted);
            changes.extend(indexed.map(Message::encode_to_vec));
            for mut it in part.requests {
                if it.fingerprint != 0 || it.sequence + BATCH_WRITES >= self.next_revision {
                    it.age_ms = 0;
                    requests.insert(it.encode_to_vec());
                }
            }
        }
        [history, changes, requests]
    }
}

#[test]
fn a_copy_that_resumes_after_any_part_equals_its_source() {
    let parts = InterruptedMove::start().run(|_| false).sent_parts;
    assert!(parts >= 9, "{parts} parts do not divide every pass");
    for part in 1..=parts {
        for compacted in [None, Some(615)] {
            let done = InterruptedMove::start().run(|it| {
                if let Some(revision) = compacted.filter(|_| it.sent_parts == part) {
                    it.compact(revision);
                }
                it.sent_parts == part
            });
            assert_eq!(done.sender, 2);
        }
    }
}

/// An interruption adds one batch and repeats at most one. A write causes at most four items, and a third of them stay.
#[test]
fn each_interruption_adds_bounded_work() {
    let uninterrupted = InterruptedMove::start().run(|_| false).sent_items;
    for period in [3, 4, 5] {
        let done = InterruptedMove::start().run(|it| it.sent_parts.is_multiple_of(period));
        let (items, interruptions) = (done.sent_items, done.sender - 1);
        let items_max = uninterrupted + (interruptions * 6 * BATCH_WRITES) as usize;
        assert!(
            interruptions >= 2 && items <= items_max,
            "{interruptions} interruptions raise {uninterrupted} items to {items}"
        );
    }
}

#[test]
fn a_resumed_copy_fences_earlier_senders() {
    let mut it = InterruptedMove::start();
    assert!(it.send_part() && it.change_leaders() && it.send_part());
    let [old, new] = [1, 2].map(|sender| resuming_adopt(MOVE, sender));
    let kept = it.checkpoint(&new);
    assert_eq!(it.checkpoint(&old), None);
    for part in 0..3 {
        let step = send(&mut it.to, 1, part, Content::default());
        assert_eq!(step, MoveStep::Refused);
    }
    assert_eq!(it.to.moves(CommandBody::Adopt(old)), MoveStep::Refused);
    assert_eq!(it.to.moves(adopt(&moved(), 1)), MoveStep::Refused);
    // A duplicate must not reset the part number.
    assert_eq!(it.to.moves(CommandBody::Adopt(new.clone())), MoveStep::Done);
    assert_eq!(it.checkpoint(&new), kept);
    it.run(|_| false);
}

#[test]
fn another_move_discards_the_checkpoint() {
    let (mut it, next) = (InterruptedMove::start(), resuming_adopt(MOVE + 1, 1));
    assert!(it.send_part());
    let step = it.to.moves(CommandBody::Adopt(next.clone()));
    assert_eq!(step, MoveStep::Done);
    assert_eq!(it.checkpoint(&next), Some(Bytes::new()));
    assert!(it.to.rig.records().is_empty());
}

#[test]
fn a_copy_restarts_after_a_frozen_pass() {
    let mut it = InterruptedMove::start();
    while it.send_part() {}
    it.write_batches(1, HOT_KEYS);
    it.send_frozen_pass();
    assert_eq!(it.from.moves(CommandBody::Thaw(MOVE)), MoveStep::Done);
    assert!(!it.change_leaders());
    it.run(|_| false);
}

#[test]
fn a_copy_restarts_if_its_checkpoint_is_compacted() {
    for (excess, resumes) in [(0, true), (2, false)] {
        let mut it = InterruptedMove::start();
        assert!(it.send_part());
        let checkpoint = it.from.rig.published.view().resolved;
        it.write_batches(2, HOT_KEYS);
        it.compact(checkpoint + excess);
        assert_eq!(it.change_leaders(), resumes);
        it.run(|_| false);
    }
}

#[test]
fn later_pass_sends_the_current_record_of_a_hot_key_once() {
    let mut moving = InterruptedMove::start();
    assert!(moving.send_part() && moving.change_leaders());
    assert!(!moving.copy.is_catching_up());
    while moving.send_part() {}
    moving.write_batches(20, 30);
    moving.start_next_pass(false);
    assert!(moving.send_part() && moving.change_leaders());
    assert!(moving.copy.is_catching_up());
    while moving.send_part() {}
    assert!(moving.copy.is_catching_up());
    moving.start_next_pass(false);
    let (mut keys, mut changes) = (0, 0);
    while let Some(part) = moving.copy.read(true).unwrap() {
        keys += part.keys.len();
        changes += part.changes.len();
    }
    assert_eq!(keys, 20);
    assert!(changes > 200, "{changes}");
}
