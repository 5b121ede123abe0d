//! Moves that overlap a restart, a prepared transaction, a compaction or a change of the routing rules.

use caucus_api::shard::{Batch, Commit, Compact, Participant, Prepare, Purge, Put, Write};
use caucus_api::txn::TxnBuilder;
use caucus_api::{CommandBody, LeaseStepKind, WriteAction};
use caucus_engine::keys::state_kind;
use caucus_ring::{FormatLevel, Rule, RuleEntry, Rules, Vnode, VnodeSet, wire};
use prost::Message;

use super::moves::{MOVE, MoveGroup, adopt, begin, freeze, key, lease, put, send, send_pass, take};
use crate::{AppliedBatch, MoveStep, WriteRejection, WriteVerdict, compaction};

/// A lease whose home is vnode 3.
const LEASE: u64 = 19;

fn attach(lease_grant: u64, lease_open: u64) -> Put {
    Put {
        lease: LEASE,
        lease_grant,
        lease_open,
        ..Put::default()
    }
}

fn write_in(vnode: u16, action: WriteAction) -> Write {
    Write {
        action: Some(action),
        ..put(9, &key(vnode, 0), "", 0)
    }
}

#[test]
fn a_moved_lease_accepts_no_key_during_the_purge_with_or_without_a_restart() {
    for restarts in [false, true] {
        let (mut from, moved) = (MoveGroup::new(1, 0..8), VnodeSet::single(Vnode(3)));
        let empty = from.rig.published.view().applied.hash;
        from.write(10, &lease(LEASE, LeaseStepKind::Grant));
        from.done(11, &put(1, &key(3, 0), "value", 0));
        assert_eq!(from.moves(freeze(&moved)), MoveStep::Done);
        let purge = CommandBody::Purge(Purge {
            r#move: MOVE,
            records_max: 1,
        });
        assert_eq!(from.moves(purge.clone()), MoveStep::More);
        if restarts {
            from = from.restart();
        }
        // The new home has revoked the lease. A router has either learned that, or names a closed OPEN record.
        for late in [attach(1, 0), attach(10, 15)] {
            let verdict = from.write(20, &write_in(4, WriteAction::Put(late)));
            let is_refused = matches!(verdict, WriteVerdict::Refused(WriteRejection::Problem(_)));
            assert!(is_refused, "{verdict:?}");
        }
        while from.moves(purge.clone()) != MoveStep::Done {}
        assert_eq!(from.rig.published.view().applied.hash, empty);
    }
}

#[test]
fn a_prepared_attach_commits_after_its_ending_lease_has_arrived() {
    for (level, keys) in [(FormatLevel::LATEST.number(), 1), (13, 1), (0, 0)] {
        let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
        from.write(10, &lease(LEASE, LeaseStepKind::Grant));
        to.write(11, &lease(LEASE, LeaseStepKind::Open));
        let prepare = Prepare {
            txn: Some(TxnBuilder::new().put(&key(9, 0), attach(10, 11)).build()),
            coordinator: 3,
            attempt: 12,
            participants: vec![Participant {
                group: 2,
                vnodes: VnodeSet::single(Vnode(9)).to_packed().into(),
            }],
            ..Prepare::default()
        };
        let vote = to.write(13, &write_in(9, WriteAction::Prepare(prepare)));
        assert!(matches!(vote, WriteVerdict::Prepared { part, .. } if part.problems.is_empty()));
        from.write(15, &lease(LEASE, LeaseStepKind::Begin));

        let moved = VnodeSet::single(Vnode(3));
        assert_eq!(to.moves(adopt(&moved, 1)), MoveStep::Done);
        assert_eq!(from.moves(freeze(&moved)), MoveStep::Done);
        let mut reading = begin(&from, &moved);
        let part = send_pass(&mut reading, &mut to, 1, 0);
        let view = from.rig.published.view();
        assert!(reading.start_next_pass(true, &view).unwrap());
        let part = send_pass(&mut reading, &mut to, 1, part);
        let end = reading.end().unwrap();
        assert_eq!(send(&mut to, 1, part, end), MoveStep::Done);
        assert_eq!(to.write(20, &take()), WriteVerdict::Stepped);

        let commit = WriteAction::Commit(Commit {
            attempt: 12,
            revision: 14,
            path: vec![true],
        });
        to.step::<AppliedBatch>(CommandBody::Batch(Batch {
            level,
            writes: vec![write_in(9, commit).encode_to_vec().into()],
            ..Batch::default()
        }));
        assert_eq!(to.rig.published.leases().keys(LEASE), keys);
    }
}

#[test]
fn compaction_removes_the_history_of_a_move_that_is_aborted_after_any_part() {
    let (mut from, moved) = (MoveGroup::new(1, 0..8), VnodeSet::single(Vnode(3)));
    let key = key(3, 0);
    for revision in 1..=250 {
        from.done(revision, &put(revision, &key, "value", 0));
    }
    let mut reading = begin(&from, &moved);
    let parts: Vec<_> = std::iter::from_fn(|| reading.read(true).unwrap()).collect();
    assert!(parts.len() > 1);
    for count in 1..=parts.len() {
        let mut to = MoveGroup::new(2, 8..16);
        assert_eq!(to.moves(adopt(&moved, 1)), MoveStep::Done);
        for (part, number) in parts[..count].iter().zip(0..) {
            assert_eq!(send(&mut to, 1, number, part.clone()), MoveStep::Done);
        }
        assert_eq!(to.moves(CommandBody::LetGo(MOVE)), MoveStep::Done);
        to.step::<()>(CommandBody::Compact(Compact {
            revision: 300,
            keeps_history: false,
            breaks_pins: false,
        }));
        let view = to.rig.view();
        compaction::remove(&**view.engine(), &to.rig.published, view.storage(), 1..300).unwrap();
        assert_eq!(to.rig.pairs_of(state_kind::HISTORY), 0, "{count} parts");
    }
}

#[test]
fn an_unpurged_record_does_not_affect_its_key_under_new_routing_rules() {
    let (mut group, moved) = (MoveGroup::new(1, 0..16), VnodeSet::single(Vnode(3)));
    let keys: Vec<_> = (0..8).map(|number| key(3, number)).collect();
    for (key, revision) in keys.iter().zip(1_u64..) {
        group.done(revision, &put(revision, key, "old", 0));
    }
    assert_eq!(group.moves(freeze(&moved)), MoveStep::Done);
    let purge = |records_max| {
        CommandBody::Purge(Purge {
            r#move: MOVE,
            records_max,
        })
    };
    assert_eq!(group.moves(purge(1)), MoveStep::More);
    let entry = RuleEntry {
        prefix: b"/dir/".to_vec(),
        rule: Rule::WholeKey,
    };
    let rules = wire::Rules::from(&Rules::new(1, vec![entry]).unwrap()).encode_to_vec();
    assert_eq!(
        group.moves(CommandBody::Rules(rules.into())),
        MoveStep::Done
    );

    let routing = group.rig.published.view().scope.routing.clone().unwrap();
    let relocated = keys.iter().filter(|key| routing.vnode(key) != Vnode(3));
    let key = relocated.max().unwrap();
    let write = |sequence| Write {
        rules_version: 1,
        ..put(sequence, key, "new", 0)
    };
    assert_eq!(group.done(20, &write(20)).version, 1);
    assert_eq!(group.moves(purge(100)), MoveStep::Done);
    assert_eq!(group.done(21, &write(21)).version, 2);
}
