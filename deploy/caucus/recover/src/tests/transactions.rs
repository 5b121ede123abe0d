//! Cross-group transactions between replicas that lag by different amounts.

use bytes::Bytes;
use caucus_api::shard::{Abort, Compact, Decide, Ingest, Prepare, Unit};
use caucus_api::{CommandBody, IngestStep, WriteAction};
use caucus_engine::{Reader as _, Space, keys};
use caucus_state::{changes, compaction};
use prost::Message;

use super::disk::*;
use crate::{RecoverError, RecoveryOptions};

const KEEP_ALL: RecoveryOptions = RecoveryOptions {
    allow_partial_transactions: true,
    ..DEFAULTS
};

fn compact(disk: &mut TestDisk, revision: u64) {
    compaction::note_removed(&disk.engine, &disk.published, STATE).unwrap();
    disk.append(CommandBody::Compact(Compact {
        revision,
        keeps_history: false,
        breaks_pins: false,
    }))
    .purge();
    compaction::remove(&disk.engine, &disk.published, STATE, 1..revision).unwrap();
}

#[test]
fn idle_group_does_not_limit_the_revision() {
    let (mut disks, txn) = (cluster(), transfer(50, [1, 2]));
    disks[1].prepare(60, &txn).commit(70, &txn).purge();
    disks[0]
        .settle(70, &txn)
        .forget(&txn)
        .put(900, &key(1))
        .purge();
    let (report, revisions) = recover(&disks);
    assert_eq!((report.revision, revisions), (900, [900, 70, 3]));
    assert_eq!(
        (report.limited_by_group, report.complete_through),
        (None, 3)
    );
}

/// Only the change index knows of the transaction. Without the cut, half of it is recovered.
#[test]
fn forgotten_transaction_is_cut_if_a_participant_lacks_the_prepare() {
    let (mut disks, txn) = (cluster(), transfer(50, [1, 2]));
    disks[0]
        .put(69, &key(1))
        .settle(70, &txn)
        .forget(&txn)
        .purge();
    disks[2].put(68, &key(3)).put(80, &key(3));
    let (report, revisions) = recover(&disks);
    assert_eq!((report.revision, revisions), (69, [69, 2, 68]));
    assert_eq!(report.limited_by_group, Some(2));
    assert_eq!(report.groups[2].discarded_changes, 1);
    let (report, revisions) = recover_with(&disks, KEEP_ALL).unwrap();
    assert_eq!(
        (report.partial_transactions_after, revisions),
        (Some(69), [70, 2, 80])
    );
}

#[test]
fn transaction_is_cut_if_the_coordinator_lacks_the_decision() {
    let (mut disks, txn) = (cluster(), transfer(50, [1, 2]));
    disks[1].prepare(60, &txn).commit(70, &txn).purge();
    let (report, revisions) = recover(&disks);
    assert_eq!((report.limited_by_group, revisions), (Some(1), [1, 2, 3]));
}

#[test]
fn prepared_transaction_follows_the_decision() {
    let (mut disks, txn) = (cluster(), transfer(50, [1, 2]));
    disks[1].prepare(60, &txn).flush();
    assert_eq!(recover(&disks).1, [1, 2, 3], "without a decision");
    disks[0].settle(70, &txn);
    assert_eq!(recover(&disks).1, [70, 70, 3], "with the decision record");
    disks[0].forget(&txn).purge();
    let (report, revisions) = recover(&disks);
    assert_eq!((report.completed_transactions, revisions), (1, [70, 70, 3]));
}

#[test]
fn uncommitted_prepare_is_completed_only_with_a_quorum() {
    let (mut disks, txn) = (cluster(), transfer(50, [1, 2]));
    disks[1].prepare(60, &txn);
    disks[0].settle(70, &txn).flush();
    assert_eq!(recover(&disks).1, [1, 2, 3]);
    let second = TestDisk::replica(2, 2);
    assert_eq!(recover(disks.iter().chain([&second])).1, [70, 70, 3]);
}

#[test]
fn decision_of_a_deposed_leader_is_cut_if_the_participant_aborted() {
    let (mut disks, txn) = (cluster(), transfer(50, [1, 2]));
    let abort = WriteAction::Abort(Abort { attempt: 50 });
    disks[1].prepare(60, &txn).write(0, &Bytes::new(), abort);
    disks[1].put(90, &key(2)).flush();
    disks[0].settle(70, &txn);
    assert_eq!(recover(&disks).1, [1, 2, 3]);
}

#[test]
fn uncommitted_writes_do_not_hide_a_missing_transaction() {
    let (mut disks, txn) = (cluster(), transfer(50, [1, 2]));
    disks[0].settle(70, &txn).forget(&txn).flush();
    disks[1].put(90, &key(2));
    assert_eq!(recover(&disks).1, [1, 2, 3]);
}

#[test]
fn log_reveals_the_transactions_of_an_earlier_release() {
    let (mut disks, txn) = (cluster(), transfer(50, [1, 2]));
    disks[0].settle(70, &txn).forget(&txn).flush();
    let at = keys::changes(STATE, 70);
    let stored = disks[0].engine.get(Space::State, &at).unwrap().unwrap();
    let mut record = changes::changed(stored).unwrap();
    record.commits.clear();
    disks[0].store(Space::State, at, record.encode_to_vec());
    assert_eq!(recover(&disks).1, [1, 2, 3]);
    disks[0].purge();
    let (report, _) = recover(&disks);
    assert!(report.warnings[0].contains("between the revisions 2 and 70 cannot be verified"));
}

/// In the logs of the first releases, the coordinator prepares first and decides in a separate entry.
#[test]
fn prepared_coordinator_follows_a_committed_participant() {
    let (mut disks, txn) = (cluster(), transfer(50, [1, 2]));
    let own = Prepare {
        attempt: 0,
        ..txn.clone()
    };
    disks[0].prepare(50, &own).flush();
    disks[1].prepare(60, &txn).commit(70, &txn).flush();
    assert_eq!(recover(&disks).1, [70, 70, 3]);
    let path = vec![true];
    disks[0].write(
        70,
        &key(1),
        WriteAction::Decide(Decide { attempt: 50, path }),
    );
    disks[1] = cluster().into_iter().nth(1).unwrap();
    assert_eq!(recover(&disks).1, [1, 2, 3]);
}

#[test]
fn replica_that_missed_a_compaction_is_refused() {
    let mut disks = cluster();
    disks[0].put(70, &key(1)).put(90, &key(1));
    compact(&mut disks[0], 80);
    compact(&mut disks[1], 80);
    let refused = recover_with(&disks, DEFAULTS).unwrap_err();
    assert!(matches!(
        refused,
        RecoverError::TooFarApart {
            group: 3,
            revision: 3,
            compacted: 70
        }
    ));
    let (report, _) = recover_with(&disks, KEEP_ALL).unwrap();
    assert_eq!(report.partial_transactions_after, Some(3));
    disks[2].append(CommandBody::Compact(Compact {
        revision: 80,
        keeps_history: false,
        breaks_pins: false,
    }));
    let (report, revisions) = recover(&disks);
    assert_eq!((report.complete_through, revisions), (80, [90, 2, 3]));
    let too_early = RecoveryOptions {
        to_revision: Some(69),
        ..DEFAULTS
    };
    assert!(matches!(
        recover_with(&disks, too_early),
        Err(RecoverError::Compacted(70))
    ));
}

#[test]
fn follower_is_refused_unless_partial_transactions_are_allowed() {
    let step = |number, step| {
        CommandBody::Ingest(Ingest {
            driver: 1,
            number,
            frontier: 3,
            step: Some(step),
            ..Ingest::default()
        })
    };
    let mut disks = cluster();
    // One group suffices, and its step may be only in the log.
    disks[1].append(step(1, IngestStep::Begin(Unit {})));
    let refused = recover_with(&disks, DEFAULTS).unwrap_err();
    assert!(matches!(refused, RecoverError::Follower), "{refused}");
    assert!(refused.to_string().contains("--allow-partial-transactions"));
    let (report, revisions) = recover_with(&disks, KEEP_ALL).unwrap();
    assert_eq!(report.partial_transactions_after, Some(1));
    assert_eq!(revisions, [1, 2, 3]);

    disks[1].append(step(2, IngestStep::End(Unit {}))).flush();
    assert_eq!(recover(&disks).1, [1, 2, 3], "after a promotion");
}
