//! Tests of no-op writes: they take no revision, and a write that changes something is never treated as a no-op.

use bytes::Bytes;
use caucus_api::shard::{NoOpMode, Remove, Request, Txn, Write};
use caucus_api::txn::only;
use caucus_api::{ReplyBody, RequestBody, TxnOp, TxnOpResponse, WriteAction};
use prost::Message;

use super::support::{TestShardCluster, without_oracle_timeout};
use super::transactions::{done, operation, place, text, version_is};

/// Builds a transaction that puts `key` if it is absent, and otherwise deletes `other`.
fn either(key: &Bytes, other: &Bytes) -> Txn {
    Txn {
        compares: vec![version_is(key, 0)],
        then: vec![place(key, "new")],
        otherwise: vec![operation(TxnOp::Remove(Remove {
            span: Some(only(other)),
            ..Remove::default()
        }))],
    }
}

impl TestShardCluster {
    fn no_op_mode(
        &self,
        key: &Bytes,
        action: WriteAction,
        no_op_mode: NoOpMode,
        at_least: u64,
    ) -> Request {
        let write: Write = self.write(key, action);
        Request {
            at_least,
            no_op_mode: no_op_mode as i32,
            ..self.request(RequestBody::Write(write.encode_to_vec().into()))
        }
    }
}

#[tokio::test]
async fn no_op_writes_are_not_executed() {
    let cluster = TestShardCluster::one().await;
    let (key, other) = (cluster.key(1, 0), cluster.key(1, 1));
    let txn = || WriteAction::Txn(either(&key, &other));
    let delete = || WriteAction::Delete(Default::default());
    let guess = |action| cluster.no_op_mode(&key, action, NoOpMode::Skip, 0);

    let absent = cluster.call(guess(delete())).await;
    assert!(
        matches!(absent.body, Some(ReplyBody::Skipped(_))),
        "{absent:?}"
    );
    let created = cluster.call(guess(txn())).await;
    let last = created.revision;
    assert!(done(created).path[0], "the transaction must create the key");
    let lost = cluster.call(guess(txn())).await;
    assert!(matches!(lost.body, Some(ReplyBody::Skipped(_))), "{lost:?}");

    let look = |at| cluster.no_op_mode(&key, txn(), NoOpMode::Evaluate, at);
    let looked = done(cluster.call(look(last)).await);
    assert_eq!((looked.revision, looked.path[0]), (last, false));
    let removed = looked.responses.into_iter().next();
    let removed = removed.and_then(|response| response.response);
    assert!(matches!(removed, Some(TxnOpResponse::Removed(removed)) if removed.count == 0));

    let put = cluster.call(cluster.put(&other, "there")).await;
    let changes = cluster.call(look(put.revision)).await;
    assert!(
        matches!(changes.body, Some(ReplyBody::Skipped(_))),
        "{changes:?}"
    );
    assert_eq!(cluster.read_of(1, &other).await, text("there"));
    let executed = cluster.call(guess(txn())).await;
    assert!(executed.revision > put.revision);
    assert_eq!(cluster.read_of(1, &other).await, None);
    let deleted = cluster.call(guess(delete())).await;
    assert!(matches!(deleted.body, Some(ReplyBody::Outcome(_))));
    assert_eq!(cluster.read_of(1, &key).await, None);
    cluster.end().await;
}

#[tokio::test]
async fn cross_group_no_op_writes_are_not_executed() {
    let cluster = TestShardCluster::start(3, without_oracle_timeout()).await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    // Puts both keys if the first is absent, and otherwise deletes the second.
    let create = || Txn {
        compares: vec![version_is(&mine, 0)],
        then: vec![place(&mine, "a"), place(&theirs, "b")],
        otherwise: vec![operation(TxnOp::Remove(Remove {
            span: Some(only(&theirs)),
            ..Remove::default()
        }))],
    };
    let guess = || Request {
        no_op_mode: NoOpMode::Skip as i32,
        ..cluster.over_both(&mine, create())
    };
    assert!(
        done(cluster.call(guess()).await).path[0],
        "the transaction must write both keys"
    );
    // Neither the reply nor a no-op check waits for the second group's commit, so wait with a read.
    assert_eq!(cluster.read_of(2, &theirs).await, text("b"));
    let removed = done(cluster.call(guess()).await);
    assert!(
        !removed.path[0],
        "the transaction must delete the second key"
    );
    assert_eq!(cluster.read_of(2, &theirs).await, None);
    // Wait until the decisions are forgotten, because Forget takes revisions too.
    cluster.wait_for_transactions().await;
    let last = cluster.oracle.last();
    let nothing = cluster.call(guess()).await;
    assert!(
        matches!(nothing.body, Some(ReplyBody::Skipped(_))),
        "{nothing:?}"
    );
    let look = Request {
        no_op_mode: NoOpMode::Evaluate as i32,
        at_least: last,
        ..guess()
    };
    let looked = done(cluster.call(look).await);
    assert_eq!((looked.revision, looked.path[0]), (last, false));
    assert_eq!(
        cluster.oracle.last(),
        last,
        "a no-op must not take a revision"
    );
    cluster.end().await;
}
