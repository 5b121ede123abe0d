//! Tests of the rules for cross-group transactions and leases, each with a minimal history.

mod publication;

use bytes::Bytes;
use caucus_api::shard::change::By;
use caucus_api::shard::{
    Abort, Batch, Change, Commit, Compact, Decide, LeaseStep, Operation, Participant, Place,
    Prepare, Put, RangeRead, Remove, RequestId, SessionProgress, Span, Txn, Write,
};
use caucus_api::{CommandBody, LeaseStepKind, ProblemKind, TxnOp, WriteAction};
use caucus_ring::VnodeSet;
use prost::Message;

use super::super::{Holder, NO_REVISION, WriteRejection, WriteVerdict};
use super::check::{check, check_history};
use super::harness::{StateHarness, TestLogEntry};
use super::history::{GeneratedHistory, KEYS, VNODES, command, owned, rules};

/// Returns two keys of this group.
fn keys() -> (&'static [u8], &'static [u8]) {
    let model = GeneratedHistory::new(10).model;
    let mut mine = KEYS
        .into_iter()
        .filter(|key| owned().contains(model.vnode(key)));
    (mine.next().unwrap(), mine.next().unwrap())
}

fn place(key: &'static [u8]) -> TxnOp {
    TxnOp::Place(Place {
        key: Bytes::from_static(key),
        put: Some(Put::default()),
        ..Place::default()
    })
}

fn read(key: &'static [u8], revision: i64) -> TxnOp {
    TxnOp::Range(RangeRead {
        span: Some(Span {
            start: Bytes::from_static(key),
            ..Span::default()
        }),
        revision,
        ..RangeRead::default()
    })
}

fn txn(operations: impl IntoIterator<Item = TxnOp>) -> Txn {
    let operations = operations.into_iter().map(Operation::from);
    Txn {
        then: operations.collect(),
        ..Txn::default()
    }
}

fn prepare(tree: Txn, coordinator: u32, attempt: u64) -> WriteAction {
    WriteAction::Prepare(Prepare {
        txn: Some(tree),
        coordinator,
        attempt,
        priority: 0,
        participants: vec![Participant {
            group: 5,
            vnodes: owned().to_packed().into(),
        }],
        ..Prepare::default()
    })
}

fn write(id: (u64, u64), fingerprint: u64, action: WriteAction) -> Bytes {
    let write = Write {
        id: Some(RequestId {
            session: id.0,
            sequence: id.1,
            stamp: 0,
        }),
        fingerprint,
        key: Bytes::from_static(keys().0),
        rules_version: rules().version(),
        action: Some(action),
        ..Write::default()
    };
    write.encode_to_vec().into()
}

/// A history and its replica. Every result must match the model.
struct CheckedHistory {
    history: GeneratedHistory,
    rig: Option<StateHarness>,
}

impl CheckedHistory {
    fn new() -> CheckedHistory {
        let history = GeneratedHistory::new(10);
        let mut rig = StateHarness::memory(10);
        rig.round(&history.entries);
        CheckedHistory {
            history,
            rig: Some(rig),
        }
    }

    fn rig(&mut self) -> &mut StateHarness {
        self.rig.as_mut().unwrap()
    }

    fn restart(&mut self) {
        self.rig = self.rig.take().map(StateHarness::restart);
    }

    fn one(&mut self, revision: u64, write: Bytes) -> WriteVerdict {
        self.batch(Batch {
            first_revision: revision,
            writes: vec![write],
            ..Batch::default()
        })
    }

    fn batch(&mut self, batch: Batch) -> WriteVerdict {
        self.history.batch(batch);
        let entry = self.history.entries.last().cloned().unwrap();
        let responses = self.rig().round(&[entry]);
        let verdicts = responses[0].clone().unwrap().verdicts;
        assert_eq!(
            Some(&verdicts),
            self.history.verdicts.last().unwrap().as_ref()
        );
        let rig = self.rig.as_ref().unwrap();
        assert_eq!(check(rig, &self.history), Ok(()));
        assert_eq!(check_history(rig, &self.history), Ok(()));
        verdicts[0].clone()
    }
}

#[test]
fn a_prepared_transaction_does_not_pin_its_entry() {
    let mut checked = CheckedHistory::new();
    let prepared = write((0, 0), 0, prepare(txn([place(keys().0)]), 6, 7));
    let batch = Batch {
        first_revision: 10,
        writes: vec![prepared, vec![0; 64 << 10].into()],
        ..Batch::default()
    };
    let entries = [TestLogEntry {
        index: checked.history.entries.last().unwrap().index + 1,
        command: command(CommandBody::Batch(batch)),
    }];
    let applied = checked.rig().round(&entries).remove(0).unwrap();
    assert!(matches!(applied.verdicts[0], WriteVerdict::Prepared { .. }));
    assert!(entries[0].command.is_unique());
}

/// Format level 11 converts nothing: a transaction that was prepared with a revision commits without one, and the next
/// transaction takes none.
#[test]
fn steps_without_revisions_continue_an_earlier_log() {
    let prepared = |attempt| write((0, 0), 0, prepare(txn([place(keys().0)]), 6, attempt));
    let commit = |attempt, revision| {
        let commit = Commit {
            attempt,
            revision,
            path: vec![true],
        };
        write((0, 0), 0, WriteAction::Commit(commit))
    };
    let mut scenario = CheckedHistory::new();
    scenario.one(5, prepared(3));
    scenario.restart();
    scenario.batch(Batch {
        first_revision: NO_REVISION,
        writes: vec![commit(3, 7), prepared(4)],
        ..Batch::default()
    });
    scenario.restart();
    let published = scenario.rig().published.clone();
    assert_eq!(published.view().highest, 7);
    assert_eq!(published.prepared().get(4).map(|it| it.floor), Some(7));
    scenario.one(NO_REVISION, commit(4, 9));
    // Delayed duplicates change nothing.
    scenario.one(NO_REVISION, prepared(3));
    let repeated = scenario.one(NO_REVISION, commit(3, 7));
    assert!(matches!(
        repeated,
        WriteVerdict::Committed {
            responses: None,
            ..
        }
    ));
    assert_eq!(published.view().highest, 9);
    // All other writes need a revision.
    let tree = || txn([place(keys().0)]);
    for action in [WriteAction::Own(tree()), prepare(tree(), 5, 0)] {
        let verdict = scenario.one(NO_REVISION, write((1, 1), 0, action));
        assert_eq!(verdict, WriteVerdict::Refused(WriteRejection::Overtaken));
    }
}

/// The storage id is local to a node, so the state hash must not depend on it.
#[test]
fn leases_have_the_same_hash_on_every_node() {
    let step = |kind: LeaseStepKind| {
        let step = LeaseStep {
            kind: kind as i32,
            id: 2,
            ttl_s: 10,
            ..LeaseStep::default()
        };
        WriteAction::Own(txn([TxnOp::Lease(step)]))
    };
    let mut scenario = CheckedHistory::new();
    let empty = scenario.rig().published.view().applied.hash;
    scenario.one(5, write((0, 0), 0, step(LeaseStepKind::Grant)));
    let granted = scenario.rig().published.view().applied;
    assert_ne!(granted.hash, empty);
    // The restored replica uses a different storage id.
    let mut other = scenario.rig().restore();
    assert_eq!(other.published.view().applied, granted);
    let mut fresh = scenario.rig().fresh(7);
    fresh.one_by_one(&scenario.history.entries);
    assert_eq!(fresh.published.view().applied, granted);
    scenario.one(6, write((0, 0), 0, step(LeaseStepKind::Drop)));
    let last = scenario.history.entries.last().cloned().unwrap();
    other.round(&[last]);
    assert_eq!(other.published.view().applied.hash, empty);
    assert_eq!(scenario.rig().published.view().applied.hash, empty);
}

/// The transaction's own writes count, both attaches and removals.
#[test]
fn lease_is_dropped_only_without_keys() {
    let key = keys().0;
    let step = |kind: LeaseStepKind| {
        TxnOp::Lease(LeaseStep {
            kind: kind as i32,
            id: 2,
            ttl_s: 10,
            ..LeaseStep::default()
        })
    };
    let attach = TxnOp::Place(Place {
        key: Bytes::from_static(key),
        put: Some(Put {
            lease: 2,
            ..Put::default()
        }),
        ..Place::default()
    });
    let remove = TxnOp::Remove(Remove {
        span: Some(Span {
            start: Bytes::from_static(key),
            ..Span::default()
        }),
        ..Remove::default()
    });
    let own = |operations: Vec<TxnOp>| write((0, 0), 0, WriteAction::Own(txn(operations)));
    let refused = |verdict| {
        let WriteVerdict::Refused(WriteRejection::Problem(problem)) = verdict else {
            panic!("{verdict:?}");
        };
        assert_eq!(problem.kind(), ProblemKind::LeaseHasKeys);
    };
    let mut scenario = CheckedHistory::new();
    scenario.one(5, own(vec![step(LeaseStepKind::Grant)]));
    refused(scenario.one(6, own(vec![attach.clone(), step(LeaseStepKind::Drop)])));
    scenario.one(7, own(vec![attach]));
    refused(scenario.one(8, own(vec![step(LeaseStepKind::Drop)])));
    refused(scenario.one(9, own(vec![step(LeaseStepKind::Drop), remove.clone()])));
    let gone = scenario.one(10, own(vec![remove, step(LeaseStepKind::Drop)]));
    assert!(matches!(gone, WriteVerdict::Txn(_)), "{gone:?}");
    assert!(scenario.history.model.leases.is_empty());
}

/// A router reports an abandoned request as finished while its transaction is still prepared.
#[test]
fn transaction_abandoned_by_its_session_is_not_decided() {
    let mut scenario = CheckedHistory::new();
    let id = (1, 1);
    let tree = txn([place(keys().0)]);
    scenario.one(5, write(id, 0, prepare(tree.clone(), 5, 0)));
    let decided = Batch {
        first_revision: 7,
        progress: vec![SessionProgress {
            session: 1,
            finished_below: 2,
            stamp: 5,
        }],
        writes: vec![write(
            id,
            0,
            WriteAction::Decide(Decide {
                attempt: 5,
                path: vec![true],
            }),
        )],
        ..Batch::default()
    };
    let aborted = WriteVerdict::Refused(WriteRejection::Aborted);
    assert_eq!(scenario.batch(decided), aborted);
    // The result is the same before and after a restart.
    let again = write(id, 0, prepare(tree, 5, 0));
    let expired = WriteVerdict::Refused(WriteRejection::Expired);
    assert_eq!(scenario.one(8, again.clone()), expired);
    scenario.restart();
    assert_eq!(scenario.one(9, again), expired);
}

/// A client reuses an idempotency key while its first request is prepared.
#[test]
fn idempotency_key_executes_once_for_the_first_request_decided() {
    let (first, second) = keys();
    let mut scenario = CheckedHistory::new();
    let id = (1000, 7);
    let tree = txn([place(first)]);
    let decide = write(
        id,
        1,
        WriteAction::Decide(Decide {
            attempt: 5,
            path: vec![true],
        }),
    );
    scenario.one(5, write(id, 1, prepare(tree.clone(), 5, 0)));
    let other = write(id, 2, WriteAction::Txn(txn([place(second)])));
    assert!(matches!(scenario.one(6, other), WriteVerdict::Txn(_)));
    assert_eq!(
        scenario.one(7, decide),
        WriteVerdict::Refused(WriteRejection::Aborted)
    );
    assert!(!scenario.history.model.keys.contains_key(first));
    let again = write(id, 1, prepare(tree, 5, 0));
    assert_eq!(
        scenario.one(8, again),
        WriteVerdict::Refused(WriteRejection::IdempotencyKeyReused)
    );
}

/// A decided transaction executes completely, even if the history that it reads was compacted.
#[test]
fn compaction_does_not_prevent_a_prepared_commit() {
    let (first, second) = keys();
    let mut scenario = CheckedHistory::new();
    for revision in 5..8 {
        scenario.one(
            revision,
            write((1, revision), 0, WriteAction::Txn(txn([place(first)]))),
        );
    }
    let tree = txn([read(first, 5), place(second)]);
    scenario.one(10, write((1, 20), 0, prepare(tree, 6, 9)));
    let revision = 7;
    scenario.history.model.compact(revision);
    let compact = TestLogEntry {
        index: 100,
        command: command(CommandBody::Compact(Compact {
            revision,
            keeps_history: false,
            breaks_pins: false,
        })),
    };
    scenario.rig().round(&[compact]);
    let commit = Commit {
        attempt: 9,
        revision: 11,
        path: vec![true],
    };
    let committed = scenario.one(12, write((1, 20), 0, WriteAction::Commit(commit)));
    let WriteVerdict::Committed { responses, .. } = committed else {
        panic!("{committed:?}");
    };
    assert_eq!(
        responses, None,
        "the history is compacted, so the response is unavailable"
    );
    assert_eq!(scenario.history.model.keys[second].mod_revision, 11);
}

/// A duplicate Prepare that arrives after its transaction has committed does not execute it again.
#[test]
fn late_duplicate_prepare_executes_nothing() {
    let (first, _) = keys();
    let mut scenario = CheckedHistory::new();
    let add = TxnOp::Change(Change {
        key: Bytes::from_static(first),
        by: Some(By::Add(1)),
        previous: false,
    });
    let prepared = write((1, 1), 0, prepare(txn([add]), 6, 4));
    let commit = WriteAction::Commit(Commit {
        attempt: 4,
        revision: 7,
        path: vec![true],
    });
    let commit = write((1, 1), 0, commit);
    scenario.one(5, prepared.clone());
    scenario.one(8, commit.clone());
    let again = scenario.one(9, prepared);
    assert!(matches!(again, WriteVerdict::Prepared { .. }), "{again:?}");
    // The coordinator still has the decision and sends the commit again.
    let WriteVerdict::Committed { responses, .. } = scenario.one(10, commit) else {
        panic!("expected a committed verdict");
    };
    assert_eq!(responses, None);
    let record = &scenario.history.model.keys[first];
    assert_eq!((&record.value[..], record.version), (&b"1"[..], 1));
    assert!(scenario.history.model.attempts.is_empty());
}

/// A small request can replace a lot of data, so entries and transactions have a limit, which the leader can lower.
#[test]
fn entry_limits_the_bytes_it_replaces() {
    let (first, second) = keys();
    let mut rig = StateHarness::memory(10);
    let history = GeneratedHistory::new(10);
    rig.round(&history.entries);
    let mut index = 1;
    let mut batch = |replace_max: u64, writes: Vec<WriteAction>| {
        index += 1;
        let named = writes.into_iter().enumerate();
        let batch = Batch {
            first_revision: 10 * index,
            writes: named
                .map(|(n, action)| write((1, 10 * index + n as u64), 0, action))
                .collect(),
            replace_max,
            ..Batch::default()
        };
        let command = command(CommandBody::Batch(batch));
        let responses = rig.round(&[TestLogEntry { index, command }]);
        responses[0].clone().unwrap().verdicts
    };
    let large = |key| {
        let put = Put {
            value: vec![7; 1000].into(),
            ..Put::default()
        };
        TxnOp::Place(Place {
            key: Bytes::from_static(key),
            put: Some(put),
            ..Place::default()
        })
    };
    let both = || WriteAction::Txn(txn([large(first), large(second)]));
    let one = || WriteAction::Txn(txn([large(first)]));
    assert!(matches!(batch(0, vec![both()])[0], WriteVerdict::Txn(_)));
    let WriteVerdict::Refused(WriteRejection::Problem(problem)) = &batch(1500, vec![both()])[0]
    else {
        panic!("replacing 2000 bytes must be rejected");
    };
    assert_eq!(
        (problem.operation, problem.kind()),
        (1, ProblemKind::TooManyBytes)
    );
    let prepared = &batch(
        1500,
        vec![prepare(txn([large(first), large(second)]), 5, 0)],
    )[0];
    let WriteVerdict::Prepared { part, attempt, .. } = prepared else {
        panic!("{prepared:?}");
    };
    assert_eq!(part.problems[..], [*problem]);
    let abort = WriteAction::Abort(Abort { attempt: *attempt });
    batch(0, vec![abort]);
    // Each transaction fits, but not all three in one entry.
    let verdicts = batch(1500, vec![one(), one(), one()]);
    assert!(matches!(
        verdicts[..2],
        [WriteVerdict::Txn(_), WriteVerdict::Txn(_)]
    ));
    assert_eq!(verdicts[2], WriteVerdict::Refused(WriteRejection::Later));
}

/// A prepared transaction may commit below the current revision, so historical reads must wait for it.
#[test]
fn historical_read_is_blocked_by_a_prepared_transaction() {
    let (first, second) = keys();
    let mut scenario = CheckedHistory::new();
    scenario.one(5, write((1, 1), 0, prepare(txn([place(first)]), 6, 4)));
    // The coordinator has decided at revision 7, which this group does not know yet.
    scenario.one(9, write((1, 2), 0, WriteAction::Txn(txn([place(second)]))));
    let reader = write((1, 3), 0, WriteAction::Txn(txn([read(first, 8)])));
    let holder = Holder {
        attempt: 4,
        priority: 4,
    };
    let locked = WriteVerdict::Refused(WriteRejection::Locked(holder));
    assert_eq!(scenario.one(10, reader.clone()), locked);
    let commit = Commit {
        attempt: 4,
        revision: 7,
        path: vec![true],
    };
    scenario.one(11, write((1, 1), 0, WriteAction::Commit(commit)));
    let WriteVerdict::Txn(done) = scenario.one(12, reader) else {
        panic!("expected the read to succeed");
    };
    let response = format!("{:?}", done.responses);
    assert!(response.contains("mod_revision: 7"), "{response}");
}

/// The reported lock holder does not depend on the order in which the locks were taken.
#[test]
fn lowest_lock_holder_is_reported_before_and_after_a_restart() {
    let (first, second) = keys();
    let mut scenario = CheckedHistory::new();
    let everything = TxnOp::Range(RangeRead {
        span: Some(Span {
            range: true,
            vnodes: VnodeSet::full(VNODES).to_packed().into(),
            ..Span::default()
        }),
        ..RangeRead::default()
    });
    for (revision, attempt, tree) in [
        (5, 4, txn([read(first, 0)])),
        (6, 3, txn([read(first, 0)])),
        (7, 2, txn([everything])),
    ] {
        scenario.one(revision, write((1, revision), 0, prepare(tree, 6, attempt)));
    }
    let put = |n: u64, key| {
        let bytes = write((1, n), 0, WriteAction::Put(Put::default()));
        let mut write = Write::decode(bytes).unwrap();
        write.key = Bytes::from_static(key);
        Bytes::from(write.encode_to_vec())
    };
    let of = |attempt: u64| {
        WriteVerdict::Refused(WriteRejection::Locked(Holder {
            attempt,
            priority: attempt,
        }))
    };
    assert_eq!(scenario.one(10, put(20, first)), of(2));
    assert_eq!(scenario.one(11, put(21, second)), of(2));
    let abort = WriteAction::Abort(Abort { attempt: 2 });
    scenario.one(12, write((1, 30), 0, abort));
    let both = write(
        (1, 22),
        0,
        WriteAction::Txn(txn([place(first), place(second)])),
    );
    for turn in 0..2 {
        assert_eq!(scenario.one(13 + turn, put(20, first)), of(3));
        assert_eq!(scenario.one(15 + turn, both.clone()), of(3));
        scenario.restart();
    }
}
