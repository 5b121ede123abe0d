//! A property test of moves between two groups, whose steps interleave with writes, leases, transactions and compactions.
//!
//! One replica of each group is rebuilt from its stored state after every entry, which exposes any state that is only in
//! memory. The entries are those of the latest format level.

use std::any::Any;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use caucus_api::shard::{
    Adopt, Batch, Commit, Compact, Content, Delete, Freeze, Participant, Prepare, Purge, Put,
    SessionProgress, Take, Write,
};
use caucus_api::txn::TxnBuilder;
use caucus_api::{CommandBody, LeaseStepKind, WriteAction};
use caucus_ring::{FormatLevel, Vnode, VnodeRanges, VnodeSet};
use proptest::prelude::*;
use prost::Message;

use super::harness::StateHarness;
use super::moves::{MoveGroup, key, lease, put, vnode};
use super::narrow_history::assert_narrow_reads_match;
use super::random::{items_max, property};
use crate::departure::{CopyCheckpoint, Departure};
use crate::{AppliedBatch, MoveStep, WriteVerdict, copy_checkpoint};

/// The keys of vnodes 3 and 4, which move, and of vnode 9, which stays in the second group.
static KEYS: LazyLock<[Bytes; 5]> =
    LazyLock::new(|| [key(3, 0), key(3, 1), key(3, 2), key(4, 0), key(9, 0)]);
/// Two leases of vnode 3, and one of vnode 4.
const LEASES: [u64; 3] = [19, 35, 20];

/// Selects an option, and leaves the remaining bits for the next choice.
fn pick<T: Clone>(bits: &mut usize, options: &[T]) -> T {
    let index = *bits % options.len();
    *bits /= options.len();
    options[index].clone()
}

struct ReplicaPair {
    running: MoveGroup,
    rebuilt: MoveGroup,
}

impl ReplicaPair {
    fn new(group: u32, owned: std::ops::Range<u16>, items_max: usize, converts: bool) -> Self {
        let [running, rebuilt] = [owned.clone(), owned].map(|owned| {
            let mut replica = MoveGroup::on(StateHarness::memory(items_max), group, owned);
            while converts && replica.convert(usize::MAX) {}
            replica
        });
        ReplicaPair { running, rebuilt }
    }

    /// Applies an entry, compares the replicas, and returns both results.
    fn apply<T: Any + Send + Sync>(&mut self, command: CommandBody) -> [Option<T>; 2] {
        let results = [
            self.running.step(command.clone()),
            self.rebuilt.step(command),
        ];
        self.rebuilt.rig = self.rebuilt.rig.restore();
        let [running, rebuilt] = [&self.running.rig, &self.rebuilt.rig].map(|rig| {
            let (view, table) = (rig.published.view(), rig.published.leases());
            let leases = (
                BTreeMap::from_iter(table.all()),
                LEASES.map(|id| table.keys(id)),
            );
            (
                leases,
                view.applied,
                view.scope.owned.clone(),
                rig.logical_state(),
            )
        });
        assert_eq!(running, rebuilt);
        results
    }

    fn advance(&mut self, command: CommandBody) -> MoveStep {
        let [running, rebuilt] = self.apply::<MoveStep>(command).map(Option::unwrap);
        assert_eq!(running, rebuilt);
        assert_ne!(running, MoveStep::Refused);
        running
    }

    fn write(&mut self, revision: u64, write: &Write) -> WriteVerdict {
        let batch = CommandBody::Batch(Batch {
            first_revision: revision,
            level: FormatLevel::LATEST.number(),
            writes: vec![write.encode_to_vec().into()],
            progress: vec![SessionProgress {
                session: 1,
                finished_below: revision.saturating_sub(30),
                stamp: revision,
            }],
            ..Batch::default()
        });
        let results = self.apply::<AppliedBatch>(batch);
        let [running, rebuilt] = results.map(|it| it.unwrap().verdicts.remove(0));
        assert_eq!(running, rebuilt);
        running
    }
}

/// The next step of a move.
#[derive(Clone, Copy)]
enum RandomMovePhase {
    FirstPass,
    LastPass,
    Take,
    /// Holds the index of the group that deletes its copy.
    Purge(usize),
}

struct RandomMove {
    number: u64,
    source: usize,
    keys: VnodeRanges,
    departure: Departure,
    sender: u64,
    next_part: u64,
    phase: RandomMovePhase,
}

impl RandomMove {
    fn start(groups: &mut [ReplicaPair; 2], number: u64, bits: &mut usize) -> RandomMove {
        let both: VnodeSet = [Vnode(3), Vnode(4)].into_iter().collect();
        let range = VnodeRanges::range(Vnode(3), &KEYS[1], b"");
        let wanted = pick(
            bits,
            &[range, VnodeSet::single(Vnode(3)).into(), both.into()],
        );
        let first = groups[0].running.rig.published.view();
        let source = usize::from(first.scope.owned.intersection(&wanted).is_empty());
        let view = groups[source].running.rig.published.view();
        let keys = view.scope.owned.intersection(&wanted);
        let adopt = CommandBody::Adopt(Adopt {
            r#move: number,
            vnodes: keys.to_packed().into(),
            sender: 1,
            resumes: false,
        });
        assert_eq!(groups[1 - source].advance(adopt), MoveStep::Done);
        let (routing, ids) = (
            view.scope.routing.clone().unwrap(),
            [(1, 2), (2, 1)][source],
        );
        let departure = Departure::new(keys.clone(), routing, ids, &view);
        RandomMove {
            number,
            source,
            keys,
            departure,
            sender: 1,
            next_part: 0,
            phase: RandomMovePhase::FirstPass,
        }
    }

    fn send(&mut self, target: &mut ReplicaPair, content: Content) {
        target.advance(CommandBody::Content(Content {
            r#move: self.number,
            sender: self.sender,
            number: self.next_part,
            ..content
        }));
        self.next_part += 1;
    }

    /// Continues with a new sender, as after a leader change.
    fn resume(&mut self, groups: &mut [ReplicaPair; 2]) {
        (self.sender, self.next_part) = (self.sender + 1, 0);
        let adopt = Adopt {
            r#move: self.number,
            vnodes: self.keys.to_packed().into(),
            sender: self.sender,
            resumes: true,
        };
        let target = &mut groups[1 - self.source];
        target.advance(CommandBody::Adopt(adopt.clone()));
        let state = target.rebuilt.rig.view();
        let kept = copy_checkpoint(&**state.engine(), state.storage(), &adopt);
        let kept = kept.unwrap().unwrap();
        let view = groups[self.source].rebuilt.rig.published.view();
        let (routing, ids) = (
            view.scope.routing.clone().unwrap(),
            [(1, 2), (2, 1)][self.source],
        );
        self.departure = Departure::new(self.keys.clone(), routing, ids, &view);
        let checkpoint = (!kept.is_empty()).then(|| CopyCheckpoint::decode(kept).unwrap());
        if checkpoint.is_some_and(|it| !self.departure.resume(it).unwrap()) {
            self.abort(groups);
        }
    }

    fn abort(&mut self, groups: &mut [ReplicaPair; 2]) {
        groups[self.source].advance(CommandBody::Thaw(self.number));
        self.phase = RandomMovePhase::Purge(1 - self.source);
    }

    fn freeze(&mut self, groups: &mut [ReplicaPair; 2]) {
        let freeze = CommandBody::Freeze(Freeze {
            r#move: self.number,
            vnodes: self.keys.to_packed().into(),
        });
        if groups[self.source].advance(freeze) == MoveStep::Done {
            let view = groups[self.source].running.rig.published.view();
            match self.departure.start_next_pass(true, &view).unwrap() {
                true => self.phase = RandomMovePhase::LastPass,
                false => self.abort(groups),
            }
        }
    }

    fn take(&mut self, groups: &mut [ReplicaPair; 2], revision: u64) {
        let take = Write {
            action: Some(WriteAction::Take(Take {
                r#move: self.number,
            })),
            ..Write::default()
        };
        assert_eq!(
            groups[1 - self.source].write(revision, &take),
            WriteVerdict::Stepped
        );
        let [first, second] = groups.each_ref().map(|group| {
            let mut records = group.running.rig.records();
            records.retain(|(vnode, key), _| self.keys.contains(Vnode(*vnode), key));
            records
        });
        assert_eq!(first, second, "the target must have the source's records");
        self.phase = RandomMovePhase::Purge(self.source);
    }

    /// Takes one step, and returns whether the move has ended.
    fn step(&mut self, groups: &mut [ReplicaPair; 2], revision: u64, bits: &mut usize) -> bool {
        let target = 1 - self.source;
        match (self.phase, self.departure.read(false).unwrap()) {
            (RandomMovePhase::Purge(group), _) => {
                let purge = Purge {
                    r#move: self.number,
                    records_max: pick(bits, &[1, 2, 100]),
                };
                return groups[group].advance(CommandBody::Purge(purge)) == MoveStep::Done;
            }
            _ if *bits % 16 == 15 => self.abort(groups),
            (RandomMovePhase::FirstPass, _) if *bits % 16 >= 11 => self.resume(groups),
            (RandomMovePhase::FirstPass, Some(mut content)) => {
                content.checkpoint = self.departure.checkpoint(vec![1]).encode_to_vec().into();
                self.send(&mut groups[target], content);
            }
            (_, Some(content)) => self.send(&mut groups[target], content),
            (RandomMovePhase::FirstPass, None) => self.freeze(groups),
            (RandomMovePhase::LastPass, None) => {
                let end = self.departure.end().unwrap();
                self.send(&mut groups[target], end);
                self.phase = RandomMovePhase::Take;
            }
            (RandomMovePhase::Take, None) => self.take(groups, revision),
        }
        false
    }
}

/// Generates a write, which may be misrouted, repeat a request ID, or name an outdated OPEN record.
fn random_write(rig: &StateHarness, group: u32, revision: u64, bits: &mut usize) -> Write {
    use LeaseStepKind::{Begin, Close, Drop, End, Grant, Open};
    let (key, id) = (pick(bits, &KEYS[..]), pick(bits, &LEASES));
    let open = rig.opened().get(&id).copied().unwrap_or(1);
    let (attached, lease_grant, lease_open) =
        pick(bits, &[(0, 0, 0), (id, 0, 0), (id, 1, 0), (id, 1, open)]);
    let value = Put {
        value: vec![revision as u8; pick(bits, &[1, 1100])].into(),
        lease: attached,
        lease_grant,
        lease_open,
        ..Put::default()
    };
    let prepared = rig.published.prepared().all().pop();
    let action = match (pick(bits, &[0, 1, 2, 3, 4, 5, 6, 7]), prepared) {
        (0..=3, Some(it)) => WriteAction::Commit(Commit {
            attempt: it.attempt,
            revision,
            path: vec![true],
        }),
        (0, None) => WriteAction::Prepare(Prepare {
            txn: Some(TxnBuilder::new().put(&key, value).build()),
            coordinator: 3,
            attempt: revision,
            participants: vec![Participant {
                group,
                vnodes: VnodeSet::single(vnode(&key)).to_packed().into(),
            }],
            ..Prepare::default()
        }),
        (1, _) => WriteAction::Delete(Delete {}),
        (3 | 4, _) => return lease(id, pick(bits, &[Grant, Open, Begin, Close, Drop, End])),
        _ => WriteAction::Put(value),
    };
    Write {
        action: Some(action),
        fingerprint: pick(bits, &[0, 0, 1]),
        ..put(revision - pick(bits, &[0, 0, 1, 8]), &key, "", 0)
    }
}

#[test]
fn moves_depend_only_on_the_stored_state() {
    let name = "moves_depend_only_on_the_stored_state";
    let steps = prop::collection::vec(any::<u32>(), 1..120);
    let (cases, has_moved) = ((steps, items_max(), any::<[bool; 2]>()), Cell::new(false));
    property(name, 400, &cases, |(steps, items_max, converts)| {
        let mut groups = [
            ReplicaPair::new(1, 0..8, items_max, converts[0]),
            ReplicaPair::new(2, 8..16, items_max, converts[1]),
        ];
        for (id, revision) in LEASES.into_iter().zip(1_u64..) {
            groups[0].write(revision, &lease(id, LeaseStepKind::Grant));
        }
        let mut current = None::<RandomMove>;
        for (step, revision) in steps.into_iter().zip(10_u64..) {
            let bits = &mut (step as usize / 32);
            let index = pick(bits, &[0_usize, 1]);
            match (step % 32, current.as_mut()) {
                (0, _) => {
                    let compact = Compact {
                        revision: revision - 5,
                        keeps_history: false,
                        breaks_pins: false,
                    };
                    groups[index].apply::<()>(CommandBody::Compact(compact));
                }
                (1..=10, None) => current = Some(RandomMove::start(&mut groups, revision, bits)),
                (1..=10, Some(active)) => {
                    let has_ended = active.step(&mut groups, revision, bits);
                    current = current.filter(|_| !has_ended);
                }
                _ => {
                    let write =
                        random_write(&groups[index].running.rig, index as u32 + 1, revision, bits);
                    groups[index].write(revision, &write);
                }
            }
        }
        for group in &groups {
            assert_narrow_reads_match(&group.running.rig, 4);
        }
        has_moved.set(has_moved.get() || groups[1].running.rig.published.view().taken > 0);
        groups
            .iter()
            .try_for_each(|it| it.running.rig.check_values())
    });
    assert!(has_moved.get(), "no case has completed a move");
}
