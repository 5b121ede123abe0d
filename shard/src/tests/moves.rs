//! Tests that lock holders and short leases cannot starve a vnode move.

use bytes::Bytes;
use caucus_api::shard::{Put, Remove};
use caucus_api::txn::{TxnBuilder, only};
use caucus_api::{Failure, TxnOp, WriteAction};

use super::lock_queue::assert_prepared;
use super::support::{TestShardCluster, failure, outcome, until, within};
use super::transactions::text;

#[tokio::test]
async fn after_a_failed_freeze_a_move_admits_no_new_holders_or_leases() {
    let cluster = TestShardCluster::one().await;
    cluster.block_status_queries();
    let (home, held) = (cluster.key(2, 0), cluster.key(1, 0));
    let sibling = Bytes::from([&held[..], b"-sibling"].concat());
    let [source, target] = [1, 2].map(|group| cluster.nodes[&1].shard.published(group));
    let prepare = |attempt, txn| cluster.prepare_step((1, &home), txn, [attempt; 2], true);
    let holder = prepare(1000, TxnBuilder::new().add(&held, 1));
    assert_prepared(cluster.call(holder).await);
    cluster.start_move(1, &held);
    until("the freeze", || !source.view().moves.frozen.is_empty()).await;
    until("the thaw", || source.view().moves.frozen.is_empty()).await;

    cluster.start_move(2, &held);
    let moved = Failure::Moved { epoch: 0 };
    let rejection = Some(caucus_api::ReplyBody::Error(moved.clone().into()));
    let leased = Put {
        lease: cluster.lease_id(2, 0),
        ..Put::default()
    };
    let attach = || cluster.step(1, &sibling, WriteAction::Put(leased.clone()));
    within("the gate", async {
        while cluster.call(attach()).await.body != rejection {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    })
    .await;
    let txn = TxnBuilder::new().put(&sibling, leased).build();
    for request in [
        prepare(1001, TxnBuilder::new().add(&sibling, 1)),
        cluster.step(1, &sibling, WriteAction::Txn(txn)),
    ] {
        assert_eq!(failure(cluster.call(request).await), moved);
    }
    outcome(cluster.call(cluster.put(&sibling, "served")).await);
    let remove = TxnOp::Remove(Remove {
        span: Some(only(&sibling)),
        previous: false,
        lease: 7,
        lease_grant: 1,
    });
    let deletion = prepare(1002, TxnBuilder::new().operation(remove));
    assert_prepared(cluster.call(deletion).await);
    for attempt in [1000, 1002] {
        cluster.unlock(1, &home, attempt).await;
    }
    until("the move", || target.view().taken == 2).await;
    assert_eq!(cluster.read_of(2, &sibling).await, text("served"));
    cluster.end().await;
}
