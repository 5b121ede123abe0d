//! Tests of the responses to transactions whose history is compacted.

use caucus_api::shard::{Compact, Place, Put, Request, Txn, TxnDone};
use caucus_api::{ReplyBody, RequestBody, TxnOp, WriteAction};
use caucus_ring::FormatLevel;
use prost::Message;

use super::support::{TestShardCluster, without_oracle_timeout};
use super::transactions::{add, done, operation, place, read, version_is};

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
    });
    let compacted = cluster.call(cluster.request(compact)).await;
    assert!(matches!(compacted.body, Some(ReplyBody::Outcome(_))));
    (original, done(cluster.call(again).await))
}

#[tokio::test]
async fn a_retry_after_a_compaction_gets_the_true_response_or_none() {
    for level in [FormatLevel::HoldsAndFollowing, FormatLevel::Release0_5] {
        let cluster = TestShardCluster::start_at(level.number(), 1, without_oracle_timeout()).await;
        let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
        let expected = |original: TxnDone, path: Vec<bool>| match level == FormatLevel::Release0_5 {
            true => original,
            false => TxnDone {
                path,
                answers: Vec::new(),
                forgotten: true,
                ..original
            },
        };
        let txn = Txn {
            compares: vec![version_is(&theirs, 0)],
            then: vec![place(&mine, "a"), add(&theirs, 7), read(&theirs)],
            otherwise: vec![read(&mine), add(&theirs, 1)],
        };
        for succeeded in [true, false] {
            let (original, again) = repeat(&cluster, cluster.over_both(&mine, txn.clone())).await;
            assert_eq!(original.path, [succeeded]);
            assert_eq!(again, expected(original, Vec::new()));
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
        assert_eq!(again, expected(original, vec![true]));
        cluster.end().await;
    }
}
