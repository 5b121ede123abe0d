//! Tests that transactions hold no lock longer than necessary when their steps are slow.

use caucus_api::shard::Abort;
use caucus_api::txn::TxnBuilder;
use caucus_api::{Failure, WriteAction};
use tokio::sync::mpsc;

use super::leaders::elect;
use super::lock_queue::assert_prepared;
use super::oracle::OracleMode;
use super::support::{TestShardCluster, failure, outcome, within, without_oracle_timeout};
use super::transactions::is;
use crate::sequencer::SLOW_ORACLE;

#[tokio::test]
async fn a_deposed_coordinator_aborts_without_waiting_for_votes() {
    let cluster = TestShardCluster::start(3, without_oracle_timeout()).await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let (sender, mut steps) = mpsc::unbounded_channel();
    cluster.reach.gate(move |_, body| {
        let is_abort = is(body, |action| matches!(action, WriteAction::Abort(_)));
        sender.send(is_abort).unwrap();
        is_abort
    });
    let txn = TxnBuilder::new().add(&mine, 1).add(&theirs, 1).build();
    let leader = cluster.leader(1).await;
    let pending = cluster.send(leader, cluster.over_both(&mine, txn));
    assert_eq!(within("the Prepare", steps.recv()).await, Some(false));
    elect(&cluster, leader % 3 + 1).await;
    let refused = failure(pending.reply().await);
    assert!(matches!(refused, Failure::NotLeader { .. }), "{refused:?}");
    assert_eq!(within("the Abort", steps.recv()).await, Some(true));
    cluster.end().await;
}

#[tokio::test]
async fn a_prepare_bypasses_a_slow_oracle_unless_it_conflicts_or_has_ended() {
    let mut cluster = TestShardCluster::one().await;
    let home = cluster.key(1, 0);
    let keys = [0, 1, 2].map(|number| cluster.key(2, number));
    cluster.block_status_queries();
    cluster.oracle.set(OracleMode::Hold);
    let _first = cluster.send(1, cluster.put_of(2, &keys[0], "first"));
    let held = within("an oracle request", cluster.oracle_requests.recv()).await;

    // These requests form the next batch.
    let put = cluster.send(1, cluster.put_of(2, &keys[0], "second"));
    let [mut conflicting, free, ended] = [0_usize, 1, 2].map(|index| {
        let (txn, attempt) = (TxnBuilder::new().read(&keys[index]), 1000 + index as u64);
        cluster.send(1, cluster.prepare_step((2, &home), txn, [attempt; 2], true))
    });
    let abort = WriteAction::Abort(Abort { attempt: 1002 });
    let _abort = cluster.send(1, cluster.step(2, &home, abort));
    tokio::time::sleep(SLOW_ORACLE).await;
    held.unwrap().grant();

    assert_eq!(failure(ended.reply().await), Failure::Conflict);
    assert_prepared(free.reply().await);
    assert!(conflicting.is_open());
    let held = within("an oracle request", cluster.oracle_requests.recv()).await;
    held.unwrap().grant();
    outcome(put.reply().await);
    assert_prepared(conflicting.reply().await);
    cluster.end().await;
}
