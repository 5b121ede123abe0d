//! The rules of format level 14 for leases during a move, each beside the behavior of level 13.

use caucus_api::shard::{Participant, Prepare, Purge, Put, Write};
use caucus_api::txn::{TxnBuilder, lease_step};
use caucus_api::{CommandBody, LeaseStepKind, ProblemKind, WriteAction};
use caucus_ring::{FormatLevel, Vnode, VnodeSet};

use super::moves::{MOVE, MoveGroup, adopt, begin, freeze, key, lease, put, send, send_pass, take};
use crate::{MoveStep, WriteRejection, WriteVerdict};

const OLD: u32 = 13;
const NEW: u32 = 14;
const LATEST: u32 = FormatLevel::LATEST.number();
/// A lease whose home is vnode 3.
const SOURCE_LEASE: u64 = 19;
/// A lease whose home is vnode 9.
const TARGET_LEASE: u64 = 25;

fn problem(verdict: WriteVerdict) -> Option<ProblemKind> {
    match verdict {
        WriteVerdict::Refused(WriteRejection::Problem(problem)) => Some(problem.kind()),
        WriteVerdict::Txn(_) | WriteVerdict::Done(_) => None,
        other => panic!("{other:?}"),
    }
}

fn write_in(vnode: u16, action: WriteAction) -> Write {
    Write {
        action: Some(action),
        ..put(9, &key(vnode, 0), "", 0)
    }
}

/// Returns a target group that has begun to end [`TARGET_LEASE`], and has copied a key of that lease.
fn target_with_copy(has_own_key: bool) -> MoveGroup {
    let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
    to.write(10, &lease(TARGET_LEASE, LeaseStepKind::Grant));
    from.write(11, &lease(TARGET_LEASE, LeaseStepKind::Open));
    let attach = Put {
        lease: TARGET_LEASE,
        lease_grant: 10,
        lease_open: 11,
        ..Put::default()
    };
    from.done(12, &write_in(3, WriteAction::Put(attach)));
    if has_own_key {
        to.done(13, &put(1, &key(10, 0), "own", TARGET_LEASE));
    }
    let moved = VnodeSet::single(Vnode(3));
    assert_eq!(to.moves(adopt(&moved, 1)), MoveStep::Done);
    send_pass(&mut begin(&from, &moved), &mut to, 1, 0);
    to.write(14, &lease(TARGET_LEASE, LeaseStepKind::Begin));
    to
}

#[test]
fn an_arriving_copy_does_not_prevent_the_end_of_a_lease() {
    let has_keys = Some(ProblemKind::LeaseHasKeys);
    for (level, has_own_key, expected) in [
        (OLD, false, has_keys),
        (NEW, false, None),
        (NEW, true, has_keys),
        (LATEST, false, None),
        (LATEST, true, has_keys),
    ] {
        let end = lease(TARGET_LEASE, LeaseStepKind::End);
        for mut to in [
            target_with_copy(has_own_key),
            target_with_copy(has_own_key).restart(),
        ] {
            assert_eq!(problem(to.write_at_level(level, 20, &end)), expected);
        }
    }
}

#[test]
fn a_departing_key_counts_until_its_deletion_begins() {
    for (level, after_purge) in [
        (OLD, Some(ProblemKind::LeaseHasKeys)),
        (NEW, None),
        (LATEST, None),
    ] {
        let (mut from, moved) = (MoveGroup::new(1, 0..8), VnodeSet::single(Vnode(4)));
        from.write(10, &lease(SOURCE_LEASE, LeaseStepKind::Grant));
        from.done(11, &put(1, &key(4, 0), "value", SOURCE_LEASE));
        from.done(12, &put(2, &key(4, 1), "value", SOURCE_LEASE));
        from.write(13, &lease(SOURCE_LEASE, LeaseStepKind::Begin));
        assert_eq!(from.moves(freeze(&moved)), MoveStep::Done);
        let end = lease(SOURCE_LEASE, LeaseStepKind::End);
        let frozen = problem(from.write_at_level(level, 14, &end));
        assert_eq!(frozen, Some(ProblemKind::LeaseHasKeys));
        assert!(from.rig.published.view().holds(&key(4, 0)));

        let purge = CommandBody::Purge(Purge {
            r#move: MOVE,
            records_max: 1,
        });
        assert_eq!(from.moves(purge), MoveStep::More);
        assert_eq!(problem(from.write_at_level(level, 15, &end)), after_purge);
        assert!(!from.rig.published.view().holds(&key(4, 0)));
    }
}

/// A transaction whose only put belongs to the source group, and in which the target group takes part.
fn prepare_with_foreign_put() -> Write {
    let attach = Put {
        lease: SOURCE_LEASE,
        ..Put::default()
    };
    let txn = TxnBuilder::new().put(&key(4, 0), attach).read(&key(11, 0));
    let prepare = Prepare {
        txn: Some(txn.build()),
        coordinator: 1,
        attempt: 12,
        participants: vec![Participant {
            group: 2,
            vnodes: VnodeSet::single(Vnode(11)).to_packed().into(),
        }],
        ..Prepare::default()
    };
    write_in(11, WriteAction::Prepare(prepare))
}

#[test]
fn only_the_serving_home_reports_a_lease_as_missing() {
    for level in [OLD, NEW, LATEST] {
        let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
        from.write(10, &lease(SOURCE_LEASE, LeaseStepKind::Grant));
        let (moved, attach) = (
            VnodeSet::single(Vnode(3)),
            put(1, &key(9, 0), "value", SOURCE_LEASE),
        );
        assert_eq!(to.moves(adopt(&moved, 1)), MoveStep::Done);
        let during_copy = to.write_at_level(level, 11, &attach);

        assert_eq!(from.moves(freeze(&moved)), MoveStep::Done);
        let mut reading = begin(&from, &moved);
        let part = send_pass(&mut reading, &mut to, 1, 0);
        let view = from.rig.published.view();
        assert!(reading.start_next_pass(true, &view).unwrap());
        let part = send_pass(&mut reading, &mut to, 1, part);
        assert_eq!(
            send(&mut to, 1, part, reading.end().unwrap()),
            MoveStep::Done
        );
        let before_take = to.write_at_level(level, 12, &attach);
        if level == OLD {
            assert_eq!(
                [during_copy, before_take].map(problem),
                [Some(ProblemKind::LeaseNotFound); 2]
            );
        } else {
            assert_eq!(problem(during_copy), Some(ProblemKind::LeaseNotOpen));
            assert_eq!(before_take, WriteVerdict::Refused(WriteRejection::Moved));
        }
        let vote = to.write_at_level(level, 13, &prepare_with_foreign_put());
        assert!(matches!(vote, WriteVerdict::Prepared { .. }), "{vote:?}");

        assert_eq!(to.write(20, &take()), WriteVerdict::Stepped);
        assert_eq!(problem(to.write_at_level(level, 21, &attach)), None);
        let missing = put(2, &key(9, 0), "value", SOURCE_LEASE + 16);
        let verdict = to.write_at_level(level, 22, &missing);
        assert_eq!(problem(verdict), Some(ProblemKind::LeaseNotFound));
    }
}

#[test]
fn only_the_revocation_that_begins_the_end_of_a_lease_has_an_outcome() {
    let revocation = |sequence| {
        let steps = [LeaseStepKind::Renew, LeaseStepKind::Begin];
        let steps = steps.into_iter().map(|kind| lease_step(kind, SOURCE_LEASE));
        let txn = steps.fold(TxnBuilder::new(), TxnBuilder::lease);
        Write {
            action: Some(WriteAction::Txn(txn.build())),
            ..put(sequence, &key(3, 0), "", 0)
        }
    };
    let mut home = MoveGroup::new(1, 0..8);
    home.write(10, &lease(SOURCE_LEASE, LeaseStepKind::Grant));
    let first = home.write_at_level(NEW, 11, &revocation(1));
    assert_eq!(problem(first), None);
    for revision in [12, 13] {
        let second = home.write_at_level(NEW, revision, &revocation(2));
        assert_eq!(problem(second), Some(ProblemKind::LeaseNotFound));
    }
    let retry = home.write_at_level(NEW, 14, &revocation(1));
    assert!(matches!(retry, WriteVerdict::Repeated(done) if done.problem.is_none()));
}
