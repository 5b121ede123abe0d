//! Tests of the responses to transactions whose history is compacted.

use bytes::Bytes;
use caucus_api::shard::compare::Target;
use caucus_api::shard::{Compact, Compare, Place, Put, RangeRead, Request, Txn, TxnDone};
use caucus_api::txn::only;
use caucus_api::{ReplyBody, RequestBody, TxnOp, WriteAction};
use prost::Message;

use super::support::{TestShardCluster, outcome, until};
use super::transactions::{add, done, is, operation, place, read, text, values, version_is};

/// Sends a request before and after a compaction, and returns both responses.
async fn repeat(cluster: &TestShardCluster, request: Request) -> (TxnDone, TxnDone) {
    let again = cluster.request(request.body.clone().unwrap());
    let original = done(cluster.call(request).await);
    assert!(original.problem.is_none() && !original.forgotten);
    cluster.wait_for_transactions().await;
    let later = cluster.call(cluster.put(&cluster.key(1, 9), "later")).await;
    let compact = RequestBody::Compact(Compact {
        revision: later.revision,
        keeps_history: false,
        breaks_pins: false,
    });
    let compacted = cluster.call(cluster.request(compact)).await;
    assert!(matches!(compacted.body, Some(ReplyBody::Outcome(_))));
    (original, done(cluster.call(again).await))
}

#[tokio::test]
async fn a_retry_after_a_compaction_gets_the_original_response() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let txn = Txn {
        compares: vec![version_is(&theirs, 0)],
        then: vec![place(&mine, "a"), add(&theirs, 7), read(&theirs)],
        otherwise: vec![read(&mine), add(&theirs, 1)],
    };
    for succeeded in [true, false] {
        let (original, again) = repeat(&cluster, cluster.over_both(&mine, txn.clone())).await;
        assert_eq!(original.path, [succeeded]);
        assert_eq!(again, original);
    }
    let swap = Place {
        key: mine.clone(),
        put: Some(Put::default()),
        previous: true,
        ..Place::default()
    };
    let txn = Txn {
        then: vec![operation(TxnOp::Place(swap))],
        ..Txn::default()
    };
    let write = cluster.write(&mine, WriteAction::Txn(txn)).encode_to_vec();
    let (original, again) =
        repeat(&cluster, cluster.request(RequestBody::Write(write.into()))).await;
    assert_eq!(again, original);
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_vote_preserves_a_read_that_is_compacted_before_the_commit() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let node = cluster.leader(2).await;
    let put = |value| cluster.send(node, cluster.put_of(2, &theirs, value));
    let old = outcome(put("1").reply().await).revision;
    let new = outcome(put("2").reply().await).revision;
    cluster.reach.gate(|_, body| {
        let is_commit = is(body, |action| matches!(action, WriteAction::Commit(_)));
        !is_commit && !matches!(body, RequestBody::CheckTxn(_))
    });
    let past = operation(TxnOp::Range(RangeRead {
        span: Some(only(&theirs)),
        revision: old as i64,
        ..RangeRead::default()
    }));
    let txn = Txn {
        compares: vec![version_is(&theirs, 2)],
        then: vec![place(&mine, "a"), add(&theirs, 1), past, read(&theirs)],
        otherwise: Vec::new(),
    };
    let request = cluster.over_both(&mine, txn);
    let pending = cluster.send(cluster.leader(1).await, request.clone());
    let holds = |group| !cluster.nodes[&node].shard.prepared(group).is_empty();
    until("a decision", || holds(1)).await;
    let mut compact = cluster.request(RequestBody::Compact(Compact {
        revision: new,
        keeps_history: false,
        breaks_pins: false,
    }));
    compact.group = 2;
    outcome(cluster.send(node, compact).reply().await);
    assert!(holds(2), "the participant must still be prepared");
    cluster.reach.open();

    let first = done(pending.reply().await);
    assert_eq!(first.path, [true]);
    assert!(!first.forgotten);
    assert_eq!(cluster.read_of(2, &theirs).await, text("3"));
    cluster.wait_for_transactions().await;
    assert_eq!(values(&first), [[Bytes::from("1")], [Bytes::from("3")]]);
    assert_eq!(done(cluster.call(request).await), first);
    cluster.end().await;
}

#[tokio::test]
async fn a_retry_gets_its_outcome_although_a_participant_now_refuses() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let compare = Compare {
        target: Some(Target::Value(Bytes::new())),
        ..version_is(&theirs, 0)
    };
    let large = operation(TxnOp::Place(Place {
        key: theirs.clone(),
        put: Some(Put {
            value: vec![b'v'; 1 << 20].into(),
            ..Put::default()
        }),
        ..Place::default()
    }));
    // The compares exceed the byte limit once the value exists.
    let txn = Txn {
        compares: vec![compare; 70],
        then: Vec::new(),
        otherwise: vec![add(&mine, 1), large],
    };
    let request = cluster.over_both(&mine, txn.clone());
    let original = done(cluster.call(request.clone()).await);
    assert_eq!(original.path, [false]);
    cluster.wait_for_transactions().await;
    assert_eq!(done(cluster.call(request).await), original);
    let fresh = done(cluster.call(cluster.over_both(&mine, txn)).await);
    assert!(fresh.problem.is_some());
    assert_eq!(cluster.read_of(1, &mine).await, text("1"));
    cluster.wait_for_transactions().await;
    cluster.end().await;
}
