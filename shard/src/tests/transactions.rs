//! Tests of single-group and two-group transactions, with failures and conflicts between their steps.

use bytes::Bytes;
use caucus_api::shard::compare::{Relation, Target};
use caucus_api::shard::{
    Change, Compact, Compare, Get, Operation, Participant, Place, Prepare, Put, RangeRead, Ranged,
    Reply, Request, Span, Txn, TxnDone, Write, change,
};
use caucus_api::txn::only;
use caucus_api::{Failure, ReplyBody, RequestBody, TxnOp, TxnOpResponse, WriteAction};
use prost::Message;

use super::oracle::OracleMode;
use super::support::{TestShardCluster, failure, until, value, within, without_oracle_timeout};

pub(super) fn operation(operation: TxnOp) -> Operation {
    operation.into()
}

pub(super) fn place(key: &Bytes, value: &'static str) -> Operation {
    operation(TxnOp::Place(Place {
        key: key.clone(),
        put: Some(Put {
            value: Bytes::from_static(value.as_bytes()),
            ..Put::default()
        }),
        ..Place::default()
    }))
}

pub(super) fn add(key: &Bytes, number: i64) -> Operation {
    operation(TxnOp::Change(Change {
        key: key.clone(),
        by: Some(change::By::Add(number)),
        previous: false,
    }))
}

pub(super) fn read(key: &Bytes) -> Operation {
    operation(TxnOp::Range(RangeRead {
        span: Some(only(key)),
        ..RangeRead::default()
    }))
}

/// Builds a compare of a key's version.
pub(super) fn version_is(key: &Bytes, version: i64) -> Compare {
    Compare {
        span: Some(only(key)),
        relation: Relation::Equal as i32,
        target: Some(Target::Version(version)),
    }
}

impl TestShardCluster {
    /// Builds a transaction over groups 1 and 2, coordinated by group 1.
    pub(super) fn over_both(&self, home: &Bytes, txn: Txn) -> Request {
        self.prepared(
            self.write(home, WriteAction::Delete(Default::default())),
            txn,
        )
    }

    /// Builds such a transaction with the request id of an existing write.
    fn prepared(&self, write: Write, txn: Txn) -> Request {
        let participants = [1, 2].map(|group| Participant {
            group,
            vnodes: self.vnodes(group).to_packed().into(),
        });
        let prepare = Prepare {
            txn: Some(txn),
            coordinator: 1,
            participants: participants.into(),
            ..Prepare::default()
        };
        let write = Write {
            action: Some(WriteAction::Prepare(prepare)),
            ..write
        };
        self.request(RequestBody::Write(write.encode_to_vec().into()))
    }

    /// Waits until no node has a prepared or decided transaction.
    pub(super) async fn wait_for_transactions(&self) {
        until("the end of all transactions", || {
            let shards = self.nodes.values().map(|node| &node.shard);
            shards
                .flat_map(|shard| [shard.prepared(1), shard.prepared(2)])
                .all(|all| all.is_empty())
        })
        .await;
    }

    pub(super) async fn read_of(&self, group: u32, key: &Bytes) -> Option<Bytes> {
        let request = self.get_of(group, key, 0);
        value(self.send(self.leader(group).await, request).reply().await)
    }

    pub(super) fn get_of(&self, group: u32, key: &Bytes, revision: u64) -> Request {
        Request {
            group,
            ..self.request(RequestBody::Get(Get {
                key: key.clone(),
                revision,
                ..Get::default()
            }))
        }
    }

    pub(super) fn put_of(&self, group: u32, key: &Bytes, value: &'static str) -> Request {
        Request {
            group,
            ..self.put(key, value)
        }
    }
}

#[track_caller]
pub(super) fn done(reply: Reply) -> TxnDone {
    match reply.body {
        Some(ReplyBody::Txn(done)) => done,
        other => panic!("{other:?}"),
    }
}

pub(super) fn text(value: &'static str) -> Option<Bytes> {
    Some(Bytes::from_static(value.as_bytes()))
}

/// Returns the results of a transaction's range reads.
fn ranged(done: &TxnDone) -> impl Iterator<Item = &Ranged> {
    let responses = done.responses.iter();
    responses.filter_map(|response| match &response.response {
        Some(TxnOpResponse::Ranged(ranged)) => Some(ranged),
        _ => None,
    })
}

/// Returns the values that a transaction read.
pub(super) fn values(done: &TxnDone) -> Vec<Vec<Bytes>> {
    let records =
        ranged(done).map(|ranged| ranged.items.iter().filter_map(|item| item.record.clone()));
    records
        .map(|records| records.map(|record| record.value).collect())
        .collect()
}

#[tokio::test]
async fn compares_choose_the_branch_in_one_group() {
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    let txn = Txn {
        compares: vec![version_is(&key, 0)],
        then: vec![place(&key, "first"), read(&key)],
        otherwise: vec![read(&key), place(&key, "second")],
    };
    let send_request = || {
        let write = cluster.write(&key, WriteAction::Txn(txn.clone()));
        cluster.request(RequestBody::Write(write.encode_to_vec().into()))
    };
    let first = done(cluster.call(send_request()).await);
    assert_eq!(first.path, [true]);
    assert_eq!(
        values(&first),
        [[Bytes::from_static(b"first")]],
        "the transaction must see its own write"
    );
    let request = send_request();
    let second = done(cluster.call(request.clone()).await);
    assert_eq!(second.path, [false]);
    assert_eq!(values(&second), [[Bytes::from_static(b"first")]]);
    assert!(second.revision > first.revision);
    assert_eq!(value(cluster.call(cluster.get(&key)).await), text("second"));
    let again = done(cluster.call(request).await);
    assert_eq!(again, second, "a retry must get the same response");
    assert_eq!(value(cluster.call(cluster.get(&key)).await), text("second"));
    cluster.end().await;
}

/// A limited read skips the rest of its span, but includes the transaction's own writes.
#[tokio::test]
async fn limited_range_read_returns_the_first_keys() {
    let cluster = TestShardCluster::one().await;
    // A common prefix puts all keys in one group.
    let home = cluster.key(1, 0);
    let key = |n: u32| Bytes::from([&home[..], format!("{n:02}").as_bytes()].concat());
    let keys: Vec<Bytes> = (0..20).map(|n| key(n * 2)).collect();
    let fill = Txn {
        then: keys.iter().map(|key| place(key, "old")).collect(),
        ..Txn::default()
    };
    let send_request = |txn: Txn| {
        let write = cluster.write(&home, WriteAction::Txn(txn));
        cluster.request(RequestBody::Write(write.encode_to_vec().into()))
    };
    done(cluster.call(send_request(fill)).await);
    let first = |limit: u64, uncounted: bool| {
        let span = Span {
            start: key(0),
            end: key(99),
            range: true,
            vnodes: cluster.vnodes(1).to_packed().into(),
        };
        operation(TxnOp::Range(RangeRead {
            span: Some(span),
            limit,
            uncounted,
            ..RangeRead::default()
        }))
    };
    let remove = |n: u32| {
        operation(TxnOp::Remove(caucus_api::shard::Remove {
            span: Some(only(&key(n))),
            ..Default::default()
        }))
    };
    let txn = Txn {
        then: vec![
            first(3, true),
            remove(0),
            remove(2),
            place(&key(5), "new"),
            place(&key(39), "new"),
            first(3, true),
            first(3, false),
            first(30, true),
        ],
        ..Txn::default()
    };
    let response = done(cluster.call(send_request(txn)).await);
    let ranged: Vec<&Ranged> = ranged(&response).collect();
    let names = |at: usize| ranged[at].items.iter().map(|item| item.key.clone());
    assert!(names(0).eq([0, 2, 4].map(key)));
    assert!(names(1).eq([4, 5, 6].map(key)), "{:?}", ranged[1]);
    assert_eq!(ranged[1].items, ranged[2].items);
    assert_eq!(
        [ranged[1].more, ranged[2].more, ranged[3].more],
        [true, true, false]
    );
    assert_eq!([ranged[2].count, ranged[3].count], [20, 20]);
    assert!(ranged[1].count <= 4, "{}", ranged[1].count);
    cluster.end().await;
}

#[tokio::test]
async fn cross_group_transaction_commits_at_one_revision() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let txn = Txn {
        compares: vec![version_is(&mine, 0), version_is(&theirs, 0)],
        then: vec![place(&mine, "a"), place(&theirs, "b"), read(&theirs)],
        otherwise: vec![read(&mine), read(&theirs)],
    };
    let request = cluster.over_both(&mine, txn.clone());
    let first = done(cluster.call(request.clone()).await);
    assert_eq!(first.path, [true]);
    assert_eq!(values(&first), [[Bytes::from_static(b"b")]]);
    assert_eq!(cluster.read_of(1, &mine).await, text("a"));
    assert_eq!(cluster.read_of(2, &theirs).await, text("b"));
    for (group, key) in [(1, &mine), (2, &theirs)] {
        let before = cluster.get_of(group, key, first.revision - 1);
        let before = cluster.send(1, before).reply().await;
        assert_eq!(
            value(before),
            None,
            "the write must not be visible before its revision"
        );
        let at = cluster.get_of(group, key, first.revision);
        assert!(value(cluster.send(1, at).reply().await).is_some());
    }
    let again = done(cluster.call(request).await);
    assert_eq!(again, first, "a retry must get the same response");
    let other = done(cluster.call(cluster.over_both(&mine, txn)).await);
    assert_eq!(other.path, [false]);
    assert_eq!(
        values(&other),
        [[Bytes::from_static(b"a")], [Bytes::from_static(b"b")]]
    );
    cluster.end().await;
}

// On a real clock, the recovery of the participant could commit before the assertions.
#[tokio::test(start_paused = true)]
async fn requests_wait_for_the_end_of_a_prepared_transaction() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let other = cluster.key(2, 1);
    let leader = cluster.leader(2).await;
    let before = cluster
        .send(leader, cluster.put_of(2, &theirs, "old"))
        .reply()
        .await;
    cluster
        .reach
        .gate(|_, body| !is(body, |action| matches!(action, WriteAction::Commit(_))));
    let txn = Txn {
        then: vec![place(&mine, "a"), place(&theirs, "b")],
        ..Txn::default()
    };
    let txn = cluster.send(1, cluster.over_both(&mine, txn));
    let prepared = |group: u32| cluster.nodes[&1].shard.prepared(group);
    until("a decision", || {
        prepared(1).iter().any(|attempt| attempt.revision > 0)
    })
    .await;
    let mut read = cluster.send(1, cluster.get_of(2, &theirs, 0));
    let mut write = cluster.send(1, cluster.put_of(2, &theirs, "c"));
    // Reads of other keys and historical reads are not blocked.
    assert_eq!(cluster.read_of(2, &other).await, None);
    let past = cluster.get_of(2, &theirs, before.revision);
    assert_eq!(value(cluster.send(1, past).reply().await), text("old"));
    assert_eq!(
        cluster.read_of(1, &mine).await,
        text("a"),
        "the coordinator has committed"
    );
    assert!(read.is_open() && write.is_open());
    // The client gets its response as soon as the transaction is decided.
    assert!(done(txn.reply().await).problem.is_none());
    cluster.reach.open();
    // The participant queries the coordinator by itself.
    let read = value(read.reply().await);
    assert!([text("b"), text("c")].contains(&read), "{read:?}");
    write.reply().await;
    assert_eq!(cluster.read_of(2, &theirs).await, text("c"));
    cluster.wait_for_transactions().await;
    cluster.end().await;
}

pub(super) fn is(body: &RequestBody, matches: impl Fn(&WriteAction) -> bool) -> bool {
    let RequestBody::Write(write) = body else {
        return false;
    };
    Write::decode(write.clone())
        .unwrap()
        .action
        .as_ref()
        .is_some_and(matches)
}

/// The point at which the coordinator's leader fails.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FailurePoint {
    /// The participants have prepared, and the coordinator is requesting the commit revision.
    Deciding,
    /// The decision is logged, but the participants have not received it.
    Decided,
}

/// Checks the outcome of a transaction, and of its retry under the same id, when the coordinator's leader fails.
async fn fail_coordinator(moment: FailurePoint) {
    let mut cluster = TestShardCluster::start(3, without_oracle_timeout()).await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let txn = Txn {
        then: vec![add(&mine, 1), add(&theirs, 1)],
        ..Txn::default()
    };
    let write = cluster.write(&mine, WriteAction::Delete(Default::default()));
    let leader = cluster.leader(1).await;
    cluster.reach.gate(move |_, body| match moment {
        FailurePoint::Deciding => true,
        FailurePoint::Decided => !is(body, |action| matches!(action, WriteAction::Commit(_))),
    });
    if moment == FailurePoint::Deciding {
        cluster.oracle.set(OracleMode::Hold);
    }
    let pending = cluster.send(leader, cluster.prepared(write.clone(), txn.clone()));
    let mut held = None;
    if moment == FailurePoint::Deciding {
        let attempt_id = within("an oracle request", cluster.oracle_requests.recv());
        attempt_id.await.unwrap().grant();
        held = within("the last oracle request", cluster.oracle_requests.recv()).await;
    }
    let (group, decided) = match moment {
        FailurePoint::Deciding => (2, false),
        FailurePoint::Decided => (1, true),
    };
    until("the step", || {
        let shards = cluster.nodes.values().map(|node| &node.shard);
        let prepared = shards.flat_map(|shard| shard.prepared(group));
        prepared
            .into_iter()
            .any(|attempt| (attempt.revision > 0) == decided)
    })
    .await;
    let engine = cluster.stop_node(leader).await;
    drop((pending, held));
    cluster.oracle.set(OracleMode::Grant);
    cluster.reach.open();
    let successor = cluster.leader(1).await;
    cluster.wait_for_transactions().await;
    let expected = decided.then(|| Bytes::from_static(b"1"));
    assert_eq!(cluster.read_of(1, &mine).await, expected);
    assert_eq!(cluster.read_of(2, &theirs).await, expected);
    let again = done(
        cluster
            .send(successor, cluster.prepared(write, txn))
            .reply()
            .await,
    );
    assert!(again.problem.is_none() && !again.forgotten && again.responses.len() == 2);
    for (group, key) in [(1, &mine), (2, &theirs)] {
        let value = cluster.read_of(group, key).await;
        assert_eq!(value, text("1"), "the transaction must apply exactly once");
    }
    cluster.start_node(leader, engine).await;
    cluster.end().await;
}

#[tokio::test]
async fn coordinator_failure_before_the_decision_aborts() {
    fail_coordinator(FailurePoint::Deciding).await;
}

#[tokio::test]
async fn coordinator_failure_after_the_decision_commits() {
    fail_coordinator(FailurePoint::Decided).await;
}

/// The coordinator's state has no record of the attempt yet, so only the driver knows that it is not aborted.
#[tokio::test]
async fn participant_waits_while_the_coordinator_is_deciding() {
    let mut cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let (sender, mut oracle_requests) = tokio::sync::mpsc::unbounded_channel();
    cluster.reach.gate(move |_, body| {
        if matches!(body, RequestBody::CheckTxn(_)) {
            sender.send(()).unwrap();
        }
        true
    });
    cluster.oracle.set(OracleMode::Hold);
    let txn = Txn {
        then: vec![place(&mine, "a"), place(&theirs, "b")],
        ..Txn::default()
    };
    let pending = cluster.send(1, cluster.over_both(&mine, txn));
    let attempt_id = within("an oracle request", cluster.oracle_requests.recv());
    attempt_id.await.unwrap().grant();
    let last = within("the last oracle request", cluster.oracle_requests.recv())
        .await
        .unwrap();
    // The second status request follows the response to the first.
    for _ in 0..2 {
        within("an oracle request", oracle_requests.recv())
            .await
            .unwrap();
    }
    cluster.oracle.set(OracleMode::Grant);
    last.grant();
    assert!(done(pending.reply().await).problem.is_none());
    assert_eq!(cluster.read_of(1, &mine).await, text("a"));
    assert_eq!(cluster.read_of(2, &theirs).await, text("b"));
    cluster.end().await;
}

#[tokio::test]
async fn leaderless_participant_fails_the_transaction_definitely() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    cluster.reach.gate(|group, _| group != 2);
    let txn = Txn {
        then: vec![place(&mine, "a"), place(&theirs, "b")],
        ..Txn::default()
    };
    let request = Request {
        deadline_ms: 300,
        ..cluster.over_both(&mine, txn)
    };
    let refused = failure(cluster.call(request).await);
    assert!(!refused.is_unknown(), "{refused:?}");
    assert_eq!(cluster.read_of(1, &mine).await, None);
    cluster.reach.open();
    assert_eq!(cluster.read_of(2, &theirs).await, None);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conflicting_transactions_commit_once_and_atomically() {
    let cluster = TestShardCluster::start(3, without_oracle_timeout()).await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let txn = Txn {
        then: vec![add(&mine, 1), add(&theirs, 1)],
        ..Txn::default()
    };
    let leader = cluster.leader(1).await;
    let mut pending = Vec::new();
    for _ in 0..40 {
        pending.push(cluster.send(leader, cluster.over_both(&mine, txn.clone())));
    }
    let mut revisions = Vec::new();
    for pending in pending {
        let done = done(within("a transaction", pending.reply()).await);
        assert!(done.problem.is_none());
        revisions.push(done.revision);
    }
    assert_eq!(cluster.read_of(1, &mine).await, text("40"));
    assert_eq!(cluster.read_of(2, &theirs).await, text("40"));
    revisions.sort_unstable();
    let second_leader = cluster.leader(2).await;
    for (number, revision) in revisions.into_iter().enumerate() {
        let expected = Some(Bytes::from((number + 1).to_string()));
        let one = cluster
            .send(leader, cluster.get_of(1, &mine, revision))
            .reply()
            .await;
        assert_eq!(value(one), expected, "at {revision}");
        let other = cluster.get_of(2, &theirs, revision);
        let other = cluster.send(second_leader, other).reply().await;
        assert_eq!(value(other), expected, "at {revision}");
    }
    cluster.end().await;
}

#[tokio::test]
async fn compacted_revision_cannot_be_read() {
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    let first = cluster.call(cluster.put(&key, "one")).await.revision;
    let second = cluster.call(cluster.put(&key, "two")).await.revision;
    let compact = || {
        cluster.request(RequestBody::Compact(Compact {
            revision: second,
            keeps_history: false,
            breaks_pins: false,
        }))
    };
    let compacted = cluster.call(compact()).await;
    assert!(matches!(compacted.body, Some(ReplyBody::Outcome(_))));
    let again = failure(cluster.call(compact()).await);
    assert_eq!(again, Failure::Compacted { revision: second });
    let refused = failure(cluster.call(cluster.get_of(1, &key, first)).await);
    assert_eq!(refused, Failure::Compacted { revision: second });
    let kept = cluster.call(cluster.get_of(1, &key, second)).await;
    assert_eq!(value(kept), text("two"));
    cluster.end().await;
}
