//! Tests that reads wait for in-flight writes to their keys, and for no others.

use bytes::Bytes;
use caucus_api::Failure;

use super::oracle::OracleMode;
use super::support::{TestShardCluster, failure, keys, outcome, value, within};

#[tokio::test]
async fn a_read_waits_for_the_writes_of_its_keys() {
    let mut cluster = TestShardCluster::one().await;
    let (key, other) = (cluster.key(1, 0), cluster.key(1, 1));
    outcome(cluster.call(cluster.put(&other, "before")).await);
    cluster.oracle.set(OracleMode::Hold);
    let write = cluster.send(1, cluster.put(&key, "new"));
    let request = within("an oracle request", cluster.oracle_requests.recv())
        .await
        .unwrap();
    let after = [&key[..], b"\0"].concat();
    let mut get = cluster.send(1, cluster.get(&key));
    let mut list = cluster.send(1, cluster.list(b"", b""));
    let mut narrow = cluster.send(1, cluster.list(&key, &after));
    // These later reads have nothing to wait for. Unblocked reads complete in order, so the earlier reads would have
    // completed by now if they were not blocked.
    let beside = cluster.send(1, cluster.list(&after, b"\xff")).reply().await;
    let found = cluster.send(1, cluster.get(&other)).reply().await;
    assert_eq!(value(found).as_deref(), Some(&b"before"[..]));
    assert!(!keys(beside).contains(&key));
    assert!(get.is_open() && list.is_open() && narrow.is_open());

    let revision = request.grant();
    assert_eq!(outcome(write.reply().await).revision, revision);
    let read = get.reply().await;
    assert!(read.revision >= revision);
    assert_eq!(value(read).as_deref(), Some(&b"new"[..]));
    assert_eq!(keys(list.reply().await).len(), 2);
    assert_eq!(keys(narrow.reply().await), [key]);
    cluster.end().await;
}

/// A queued write has no revision yet, and may get a later one than any read.
#[tokio::test]
async fn read_does_not_wait_for_a_queued_write() {
    let mut cluster = TestShardCluster::one().await;
    let (key, queued) = (cluster.key(1, 0), cluster.key(1, 1));
    cluster.oracle.set(OracleMode::Hold);
    let first = cluster.send(1, cluster.put(&key, "a"));
    let request = within("an oracle request", cluster.oracle_requests.recv())
        .await
        .unwrap();
    let second = cluster.send(1, cluster.put(&queued, "b"));
    let read = cluster.send(1, cluster.get(&queued)).reply().await;
    assert_eq!(value(read), None);
    cluster.oracle.set(OracleMode::Grant);
    request.grant();
    outcome(first.reply().await);
    outcome(second.reply().await);
    let read = cluster.call(cluster.get(&queued)).await;
    assert_eq!(value(read).as_deref(), Some(&b"b"[..]));
    cluster.end().await;
}

/// A write that is granted and proposed but not committed is still in flight.
#[tokio::test]
async fn read_waits_for_a_proposed_write() {
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    let engine = cluster.nodes[&1].engine.clone();
    engine.hold_syncs();
    let write = cluster.send(1, cluster.put(&key, "x"));
    super::support::until("a sync", || engine.held_syncs() > 0).await;
    let mut read = cluster.send(1, cluster.get(&key));
    let other = cluster.key(1, 1);
    let beside = cluster.send(1, cluster.get(&other)).reply().await;
    assert_eq!(value(beside), None);
    assert!(read.is_open());
    engine.release_syncs();
    outcome(write.reply().await);
    assert_eq!(value(read.reply().await).as_deref(), Some(&b"x"[..]));
    cluster.end().await;
}

#[tokio::test]
async fn read_blocked_by_a_lost_write_is_redirected() {
    let cluster = TestShardCluster::one().await;
    let (key, other) = (cluster.key(1, 0), cluster.key(1, 1));
    let engine = cluster.nodes[&1].engine.clone();
    engine.hold_syncs();
    let write = cluster.send(1, cluster.put(&key, "x"));
    super::support::until("a sync", || engine.held_syncs() > 0).await;
    let mut read = cluster.send(1, cluster.get(&key));
    value(cluster.send(1, cluster.get(&other)).reply().await);
    assert!(read.is_open());
    // The replica stops with the write in flight, so its outcome is unknown on this node.
    let replica = cluster.group(1, 1).replica();
    cluster.nodes[&1].host.stop(1, replica).await;
    let lost = failure(write.reply().await);
    assert!(lost.is_unknown(), "{lost:?}");
    let read = failure(read.reply().await);
    assert_eq!(read, Failure::NotLeader { leader: None });
    engine.release_syncs();
    cluster.end().await;
}

#[tokio::test]
async fn reply_revision_is_at_least_the_requested_one() {
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    let revision = outcome(cluster.call(cluster.put(&key, "x")).await).revision;
    for (at_least, wanted) in [(0, revision), (revision, revision), (900, 900)] {
        for mut request in [cluster.get(&key), cluster.list(b"", b"")] {
            request.at_least = at_least;
            assert_eq!(cluster.call(request).await.revision, wanted);
        }
    }
    let mut put = cluster.put(&key, "y");
    put.at_least = 900;
    let reply = cluster.call(put).await;
    assert_eq!(reply.revision, 900);
    assert_eq!(outcome(reply).revision, revision + 1);
    cluster.end().await;
}

#[tokio::test]
async fn listings_reflect_puts_and_deletes() {
    let cluster = TestShardCluster::one().await;
    let mut all: Vec<Bytes> = (0..30).map(|n| cluster.key(1, n)).collect();
    for key in &all {
        outcome(cluster.call(cluster.put(key, "x")).await);
    }
    all.sort();
    assert_eq!(keys(cluster.call(cluster.list(b"", b"")).await), all);
    for key in all.drain(..15) {
        outcome(cluster.call(cluster.delete(&key)).await);
    }
    assert_eq!(keys(cluster.call(cluster.list(b"", b"")).await), all);
    let empty = cluster.call(cluster.list(b"z", b"a")).await;
    assert!(keys(empty).is_empty());
    cluster.end().await;
}
