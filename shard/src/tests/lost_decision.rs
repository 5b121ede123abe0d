//! The status of a cross-group transaction whose Settle entry has an unknown outcome.

use caucus_api::ReplyBody;
use caucus_api::shard::{CheckTxn, Txn};

use super::oracle::OracleMode;
use super::support::{TestShardCluster, failure, until, within};
use super::transactions::place;

/// The query is confirmed before the Raft core stops, and served afterwards.
#[tokio::test]
async fn a_lost_decision_is_not_reported_as_aborted() {
    let mut cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    cluster.oracle.set(OracleMode::Hold);
    let txn = Txn {
        then: vec![place(&mine, "a"), place(&theirs, "b")],
        ..Txn::default()
    };
    let pending = cluster.send(1, cluster.over_both(&mine, txn));
    let attempt_id = within("an oracle request", cluster.oracle_requests.recv());
    attempt_id.await.unwrap().grant();
    let revision = within("the last oracle request", cluster.oracle_requests.recv());
    let revision = revision.await.unwrap();

    let (node, group) = (&cluster.nodes[&1], cluster.group(1, 1));
    let (reading, attempt) = (node.shard.reading(1), node.shard.prepared(2)[0].attempt);
    let term = group.confirm().await.unwrap().term;
    let last = group.progress().last;
    node.engine.hold_syncs();
    revision.grant();
    until("the Settle entry", || group.progress().last > last).await;
    let lost = async {
        assert!(failure(pending.reply().await).is_unknown());
        node.engine.release_syncs();
    };
    tokio::join!(node.host.stop(1, group.replica()), lost);
    until("the end of the driver", || !reading.driven.has(attempt)).await;

    let is_aborted = |term| match reading.txn_status(&CheckTxn { attempt }, term) {
        ReplyBody::TxnStatus(status) => status.aborted,
        other => panic!("{other:?}"),
    };
    assert!(!is_aborted(term));
    assert!(is_aborted(term + 1), "a later leader would have the record");
    cluster.end().await;
}
