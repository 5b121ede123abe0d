//! Tests that a cross-group transaction with a failing operation or compare changes no group.

use bytes::Bytes;
use caucus_api::shard::compare::{Relation, Target};
use caucus_api::shard::{Compare, Put, Remove, Request, Span, Txn};
use caucus_api::txn::only;
use caucus_api::{ProblemKind, RequestBody, TxnOp, WriteAction};
use caucus_engine::SpaceState;
use caucus_ring::VnodeSet;
use prost::Message;

use super::support::{TestShardCluster, outcome};
use super::transactions::{add, done, operation, place, text, version_is};

#[tokio::test]
async fn failing_operation_changes_no_group() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let leader = cluster.leader(2).await;
    cluster
        .send(leader, cluster.put_of(2, &theirs, "no number"))
        .reply()
        .await;
    let txn = Txn {
        then: vec![place(&mine, "a"), add(&theirs, 1)],
        ..Txn::default()
    };
    let refused = done(cluster.call(cluster.over_both(&mine, txn)).await);
    let problem = refused.problem.unwrap();
    assert_eq!(problem.operation, 1);
    assert_eq!(problem.kind(), ProblemKind::NotAnInteger);
    assert_eq!(cluster.read_of(1, &mine).await, None);
    assert_eq!(cluster.read_of(2, &theirs).await, text("no number"));
    cluster.end().await;
}

/// Otherwise a cross-group transaction would be half executed. Each operation sees the effects of its predecessors,
/// whichever group they are in.
#[tokio::test]
async fn an_invalid_operation_aborts_its_transaction_in_every_group() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let inner = |operations| {
        operation(TxnOp::Txn(Txn {
            compares: vec![version_is(&mine, 0)],
            then: operations,
            ..Txn::default()
        }))
    };
    for (then, wrong) in [
        (
            vec![place(&mine, "a"), place(&theirs, "b"), add(&theirs, 1)],
            Some((2, ProblemKind::NotAnInteger)),
        ),
        (
            vec![add(&theirs, i64::MAX), add(&mine, 1), add(&theirs, 1)],
            Some((2, ProblemKind::Overflow)),
        ),
        (
            vec![
                place(&mine, "a"),
                inner(vec![place(&theirs, "5")]),
                add(&theirs, 1),
            ],
            Some((2, ProblemKind::DependsOnWay)),
        ),
        (
            vec![
                inner(vec![place(&theirs, "b")]),
                inner(vec![add(&theirs, 1)]),
            ],
            Some((1, ProblemKind::DependsOnWay)),
        ),
        (
            vec![place(&theirs, "5"), place(&mine, "a"), add(&theirs, 1)],
            None,
        ),
    ] {
        let txn = Txn {
            then,
            ..Txn::default()
        };
        let response = done(cluster.call(cluster.over_both(&mine, txn)).await);
        let problem = response
            .problem
            .map(|problem| (problem.operation, problem.kind()));
        assert_eq!(problem, wrong);
        let (first, second) = match wrong {
            Some(_) => (None, None),
            None => (text("a"), text("6")),
        };
        assert_eq!(cluster.read_of(1, &mine).await, first);
        assert_eq!(cluster.read_of(2, &theirs).await, second);
    }
    cluster.end().await;
}

/// A compare that a group cannot evaluate must not count as false.
#[tokio::test]
async fn compare_that_exceeds_a_group_limit_rejects_the_transaction() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    outcome(cluster.call(cluster.put(&mine, "a")).await);
    let leader = cluster.leader(2).await;
    for number in 0..5 {
        let large = Put {
            value: vec![7; 1 << 20].into(),
            ..Put::default()
        };
        let write = cluster.write(&cluster.key(2, number), WriteAction::Put(large));
        let put = Request {
            group: 2,
            ..cluster.request(RequestBody::Write(write.encode_to_vec().into()))
        };
        outcome(cluster.send(leader, put).reply().await);
    }
    let everything = Compare {
        span: Some(Span {
            range: true,
            vnodes: VnodeSet::full(16).to_packed().into(),
            ..Span::default()
        }),
        relation: Relation::Equal as i32,
        target: Some(Target::Value(Bytes::new())),
    };
    let remove = |key: &Bytes| {
        operation(TxnOp::Remove(Remove {
            span: Some(only(key)),
            ..Remove::default()
        }))
    };
    let txn = Txn {
        compares: vec![everything],
        otherwise: vec![remove(&mine), remove(&theirs)],
        ..Txn::default()
    };
    // Low disk space reduces the read limit below the size of the data.
    cluster.nodes[&1].engine.set_space(SpaceState::Low);
    let refused = done(cluster.call(cluster.over_both(&mine, txn)).await);
    assert_eq!(refused.problem.unwrap().kind(), ProblemKind::TooManyBytes);
    assert_eq!(cluster.read_of(1, &mine).await, text("a"));
    assert!(cluster.read_of(2, &theirs).await.is_some());
    cluster.end().await;
}
