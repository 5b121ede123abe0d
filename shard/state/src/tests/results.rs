//! Tests of the stored results of transactions, and of the values that their byte limit counts.

use bytes::Bytes;
use caucus_api::shard::{
    Batch, Compact, Condition, Participant, Prepare, Put, RangeRead, Span, TxnDone, Unit, Write,
};
use caucus_api::txn::{TxnBuilder, below, only};
use caucus_api::{CommandBody, ConditionKind, LeaseStepKind, ProblemKind, WriteAction};
use caucus_ring::{Ring, Vnode, VnodeSet};
use prost::Message;

use super::moves::{MoveGroup, VNODES, key, lease, move_vnodes, put};
use crate::{AppliedBatch, WriteRejection, WriteVerdict};

const LEVEL: u32 = 13;
const BUDGET_BYTES: u64 = 10_000;

fn request(sequence: u64, txn: TxnBuilder) -> Write {
    Write {
        action: Some(WriteAction::Txn(txn.build())),
        ..put(sequence, &key(3, 0), "", 0)
    }
}

fn apply(group: &mut MoveGroup, level: u32, revision: u64, writes: &[&Write]) -> Vec<WriteVerdict> {
    let batch = Batch {
        level,
        first_revision: revision,
        writes: writes.iter().map(|it| it.encode_to_vec().into()).collect(),
        replace_max: BUDGET_BYTES,
        ..Batch::default()
    };
    let applied = group.step::<AppliedBatch>(CommandBody::Batch(batch));
    applied.map(|it| it.verdicts).unwrap_or_default()
}

fn executed(verdict: &WriteVerdict) -> TxnDone {
    match verdict {
        WriteVerdict::Txn(done) => done.clone(),
        other => panic!("{other:?}"),
    }
}

/// Returns a group with six separately stored values, which together exceed the budget.
fn with_large_values() -> MoveGroup {
    let mut group = MoveGroup::new(1, 0..8);
    while group.convert(1 << 20) {}
    let value = Put {
        value: vec![b'v'; 2000].into(),
        ..Put::default()
    };
    let txn = (0..6).fold(TxnBuilder::new(), |txn, n| {
        txn.put(&key(3, n), value.clone())
    });
    executed(&apply(&mut group, 0, 1, &[&request(1, txn)])[0]);
    group
}

fn all_keys() -> RangeRead {
    let span = Span {
        vnodes: VnodeSet::single(Vnode(3)).to_packed().into(),
        ..below(&Bytes::from_static(b"/dir/"))
    };
    RangeRead {
        span: Some(span),
        ..RangeRead::default()
    }
}

#[test]
fn results_survive_a_compaction_a_restart_a_snapshot_and_a_move() {
    for fingerprint in [0, 9] {
        let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
        let txn = TxnBuilder::new()
            .if_created(&key(3, 0), 0)
            .add(&key(3, 0), 7);
        let write = Write {
            fingerprint,
            ..request(1, txn)
        };
        let verdicts = apply(&mut from, LEVEL, 10, &[&write, &write]);
        let repeated = [WriteVerdict::Repeated(executed(&verdicts[0]))];
        assert_eq!(verdicts[1], repeated[0]);
        from.done(20, &put(2, &key(3, 0), "later", 0));
        from.step::<()>(CommandBody::Compact(Compact {
            revision: 20,
            keeps_history: false,
            breaks_pins: false,
        }));
        let mut from = from.restart();
        assert_eq!(apply(&mut from, LEVEL, 30, &[&write]), repeated);
        from.rig = from.rig.restore();
        assert_eq!(apply(&mut from, LEVEL, 31, &[&write]), repeated);
        move_vnodes(&mut from, &mut to, &VnodeSet::single(Vnode(3)), 40);
        assert_eq!(apply(&mut to.restart(), LEVEL, 50, &[&write]), repeated);
    }
}

#[test]
fn an_outcome_of_an_earlier_level_has_no_results() {
    let mut group = MoveGroup::new(1, 0..8);
    let write = request(1, TxnBuilder::new().add(&key(3, 0), 7));
    apply(&mut group, 0, 10, &[&write]);
    let again = apply(&mut group.restart(), LEVEL, 20, &[&write]);
    assert!(matches!(again[0], WriteVerdict::Done(it) if it.revision == 10));
}

#[test]
fn a_follower_stores_the_same_results_as_its_leader() {
    let (mut leader, mut follower) = (with_large_values(), with_large_values());
    follower.rig.responds = false;
    let one = RangeRead {
        span: Some(only(&key(3, 0))),
        ..RangeRead::default()
    };
    let reads = [
        (10, one, false),
        (
            20,
            RangeRead {
                keys_only: true,
                ..all_keys()
            },
            true,
        ),
        (
            30,
            RangeRead {
                aside: true,
                ..all_keys()
            },
            true,
        ),
        (
            40,
            RangeRead {
                limit: 1,
                ..all_keys()
            },
            false,
        ),
    ];
    for (revision, read, is_stored) in reads {
        let write = request(revision, TxnBuilder::new().range(read).add(&key(4, 0), 1));
        apply(&mut follower, LEVEL, revision, &[&write, &write]);
        let verdicts = apply(&mut leader, LEVEL, revision, &[&write, &write]);
        let WriteVerdict::Repeated(stored) = &verdicts[1] else {
            panic!("{verdicts:?}");
        };
        assert_eq!(stored.path, [true]);
        assert_eq!(!stored.responses.is_empty(), is_stored, "{revision}");
        assert_eq!(leader.rig.dump(), follower.rig.dump());
    }
}

#[test]
fn the_byte_limit_ignores_unused_values_from_level_13() {
    let read = |read| TxnBuilder::new().range(read);
    let compares = (0..6).fold(TxnBuilder::new(), |txn, n| txn.if_there(&key(3, n)));
    let is_refused = |verdict: &WriteVerdict| {
        let WriteVerdict::Refused(WriteRejection::Problem(problem)) = verdict else {
            return false;
        };
        problem.kind() == ProblemKind::TooManyBytes
    };
    for (txn, values) in [
        (compares, Some(0)),
        (
            read(RangeRead {
                count_only: true,
                ..all_keys()
            }),
            Some(0),
        ),
        (
            read(RangeRead {
                keys_only: true,
                ..all_keys()
            }),
            Some(0),
        ),
        (
            read(RangeRead {
                limit: 2,
                ..all_keys()
            }),
            Some(2),
        ),
        (
            read(RangeRead {
                limit: 6,
                ..all_keys()
            }),
            None,
        ),
        (read(all_keys()), None),
    ] {
        let (mut group, write) = (with_large_values(), request(2, txn.add(&key(4, 0), 1)));
        assert!(is_refused(&apply(&mut group, 0, 10, &[&write])[0]));
        let verdict = apply(&mut group, LEVEL, 20, &[&write]).remove(0);
        match values {
            Some(values) => assert_eq!(executed(&verdict).encoded_len() / 2000, values),
            None => assert!(is_refused(&verdict)),
        }
    }
}

#[test]
fn a_failed_condition_on_a_large_value_is_stored() {
    let kind = Some(ConditionKind::Absent(Unit {}));
    let txn = TxnBuilder::new().add(&key(3, 0), 1);
    let write = request(2, txn.provided(&key(3, 0), Some(Condition { kind })));
    let verdicts = apply(&mut with_large_values(), LEVEL, 10, &[&write, &write]);
    assert_eq!(verdicts[1], WriteVerdict::Repeated(executed(&verdicts[0])));
}

#[test]
fn a_retry_gets_its_outcome_after_its_lease_has_moved() {
    let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
    let ring = Ring::new(VNODES).unwrap();
    let id = (1..).find(|id| ring.lease_vnode(*id) == Vnode(5)).unwrap();
    executed(&from.write(1, &lease(id, LeaseStepKind::Grant)));
    let leased = Put {
        lease: id,
        ..Put::default()
    };
    let plain = put(1, &key(3, 0), "", id);
    let txn = request(
        2,
        TxnBuilder::new().put(&key(3, 0), leased).add(&key(3, 1), 7),
    );
    let first = apply(&mut from, LEVEL, 10, &[&plain, &txn]);
    from.done(20, &put(3, &key(3, 0), "later", 0));
    move_vnodes(&mut from, &mut to, &VnodeSet::single(Vnode(5)), 40);

    let is_refused =
        |it: &WriteVerdict| matches!(it, WriteVerdict::Refused(WriteRejection::Problem(_)));
    assert!(is_refused(&apply(&mut from, 0, 50, &[&plain])[0]));
    let fresh = put(4, &key(3, 0), "", id);
    let again = apply(&mut from, LEVEL, 60, &[&plain, &txn, &fresh]);
    assert!(matches!(again[0], WriteVerdict::Done(it) if it.revision == 10));
    assert_eq!(again[1], WriteVerdict::Repeated(executed(&first[1])));
    assert!(is_refused(&again[2]));
}

#[test]
fn a_participant_checks_the_home_of_a_lease_only_for_its_own_puts() {
    // The lease has its home in vnode 9 of the other group.
    for (level, vnode, is_accepted) in [(LEVEL, 9, true), (LEVEL, 3, false), (0, 9, false)] {
        let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
        from.done(20, &put(1, &key(5, 0), "moved", 0));
        move_vnodes(&mut from, &mut to, &VnodeSet::single(Vnode(5)), 40);
        let leased = Put {
            lease: 9,
            ..Put::default()
        };
        let txn = TxnBuilder::new().add(&key(3, 0), 1);
        let shares = [(1, 3), (2, 9)].map(|(group, vnode)| Participant {
            group,
            vnodes: VnodeSet::single(Vnode(vnode)).to_packed().into(),
        });
        let prepare = Prepare {
            txn: Some(txn.put(&key(vnode, 1), leased).build()),
            coordinator: 2,
            attempt: 45,
            participants: shares.into(),
            ..Prepare::default()
        };
        let write = Write {
            action: Some(WriteAction::Prepare(prepare)),
            ..put(2, &key(3, 0), "", 0)
        };
        let verdict = apply(&mut from, level, 50, &[&write]).remove(0);
        let is_prepared = matches!(verdict, WriteVerdict::Prepared { .. });
        assert_eq!(is_prepared, is_accepted, "{verdict:?}");
    }
}
