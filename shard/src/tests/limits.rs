//! Tests of full queues and full disks.

use caucus_api::Failure;
use caucus_engine::SpaceState;

use crate::Options;

use super::oracle::OracleMode;
use super::support::{TestShardCluster, failure, outcome, value, within, without_oracle_timeout};

#[tokio::test]
async fn a_full_write_queue_returns_busy() {
    let options = Options {
        queue_writes_max: 2,
        ..without_oracle_timeout()
    };
    let mut cluster = TestShardCluster::start(1, options).await;
    cluster.oracle.set(OracleMode::Hold);
    let first = cluster.send(1, cluster.put(&cluster.key(1, 0), "x"));
    let request = within("an oracle request", cluster.oracle_requests.recv())
        .await
        .unwrap();
    // The sequencer is waiting for the grant, so exactly two writes fit into the queue.
    let [second, third, fourth] =
        [1, 2, 3].map(|n| cluster.send(1, cluster.put(&cluster.key(1, n), "x")));
    let busy = failure(fourth.reply().await);
    assert_eq!(
        busy,
        Failure::Busy("the group's queue of writes".to_owned())
    );
    assert!(!busy.is_unknown());
    cluster.oracle.set(OracleMode::Grant);
    request.grant();
    for write in [first, second, third] {
        outcome(write.reply().await);
    }
    assert_eq!(
        value(cluster.call(cluster.get(&cluster.key(1, 3))).await),
        None
    );
    cluster.end().await;
}

// Single-threaded, so the read task does not run between the three requests.
#[tokio::test]
async fn full_read_queue_returns_busy() {
    let options = Options {
        queue_reads_max: 2,
        ..without_oracle_timeout()
    };
    let cluster = TestShardCluster::start(1, options).await;
    let key = cluster.key(1, 0);
    let [first, second, third] = [0, 1, 2].map(|_| cluster.send(1, cluster.get(&key)));
    let busy = failure(third.reply().await);
    assert_eq!(busy, Failure::Busy("the group's queue of reads".to_owned()));
    for read in [first, second] {
        assert_eq!(value(read.reply().await), None);
    }
    cluster.end().await;
}

#[tokio::test]
async fn filling_disk_rejects_puts_and_then_deletes() {
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    outcome(cluster.call(cluster.put(&key, "x")).await);
    let engine = cluster.nodes[&1].engine.clone();
    engine.set_space(SpaceState::Low);
    let refused = cluster.call(cluster.put(&key, "y")).await;
    assert_eq!(
        failure(refused),
        Failure::NoSpace(caucus_api::FullNodes(vec![1]))
    );
    let read = cluster.call(cluster.get(&key)).await;
    assert_eq!(value(read).as_deref(), Some(&b"x"[..]));
    outcome(cluster.call(cluster.delete(&key)).await);
    assert_eq!(value(cluster.call(cluster.get(&key)).await), None);
    // A delete needs space before it frees any.
    engine.set_space(SpaceState::Full);
    let refused = cluster.call(cluster.delete(&key)).await;
    assert_eq!(
        failure(refused),
        Failure::NoSpace(caucus_api::FullNodes(vec![1]))
    );
    engine.set_space(SpaceState::Ok);
    outcome(cluster.call(cluster.put(&key, "z")).await);
    cluster.end().await;
}
