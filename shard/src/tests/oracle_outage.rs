//! Tests the steps that continue while the oracle grants nothing.

use caucus_api::shard::{Commit, Request, Txn, TxnDone};
use caucus_api::{RequestBody, WriteAction};
use prost::Message;

use super::oracle::OracleMode;
use super::support::{TestShardCluster, within};
use super::transactions::{done, is, place, text};

#[tokio::test]
async fn a_commit_does_not_wait_for_the_revision_of_another_write() {
    let mut cluster = TestShardCluster::one().await;
    let (mine, theirs, other) = (cluster.key(1, 0), cluster.key(2, 0), cluster.key(2, 1));
    // Only the test tells the participant of the decision.
    let is_prepare = |action: &WriteAction| matches!(action, WriteAction::Prepare(_));
    cluster.reach.gate(move |_, body| is(body, is_prepare));
    let txn = Txn {
        then: vec![place(&mine, "a"), place(&theirs, "b")],
        ..Txn::default()
    };
    let TxnDone { revision, path, .. } = done(cluster.call(cluster.over_both(&mine, txn)).await);
    let commit = WriteAction::Commit(Commit {
        attempt: cluster.nodes[&1].shard.prepared(2)[0].attempt,
        revision,
        path,
    });
    let commit = RequestBody::Write(cluster.write(&mine, commit).encode_to_vec().into());
    let commit = Request {
        group: 2,
        ..cluster.request(commit)
    };

    // The Commit and the second write form the next batch while the first write waits for its revision.
    cluster.oracle.set(OracleMode::Hold);
    let _first = cluster.send(1, cluster.put_of(2, &other, "first"));
    let held = within("an oracle request", cluster.oracle_requests.recv()).await;
    let mut second = cluster.send(1, cluster.put_of(2, &other, "second"));
    let commit = cluster.send(1, commit);
    cluster.oracle.set(OracleMode::Refuse);
    held.unwrap().grant();

    assert_eq!(done(commit.reply().await).revision, revision);
    assert_eq!(cluster.read_of(2, &theirs).await, text("b"));
    assert!(second.is_open());
    cluster.end().await;
}
