//! Tests of the pins that delay the removal of compacted history.

use bytes::Bytes;
use caucus_api::shard::{Compact, PinHistory, Reply, Request};
use caucus_api::{Failure, RequestBody};
use caucus_state::changes::removed_through;

use super::support::{
    TestShardCluster, failure, keys, outcome, until, value, without_oracle_timeout,
};
use crate::Options;

async fn write(cluster: &TestShardCluster, key: &Bytes) -> u64 {
    outcome(cluster.call(cluster.put(key, "value")).await).revision
}

async fn compact(cluster: &TestShardCluster, revision: u64) {
    let compact = RequestBody::Compact(Compact {
        revision,
        keeps_history: false,
        breaks_pins: false,
    });
    outcome(cluster.call(cluster.request(compact)).await);
}

/// Requests a physical compaction up to a revision that is already compacted.
async fn break_pins(cluster: &TestShardCluster, revision: u64) {
    let compact = RequestBody::Compact(Compact {
        revision,
        keeps_history: false,
        breaks_pins: true,
    });
    let refusal = failure(cluster.call(cluster.request(compact)).await);
    assert!(matches!(refusal, Failure::Compacted { .. }), "{refusal:?}");
}

async fn pin(cluster: &TestShardCluster, revision: u64) {
    let body = RequestBody::PinHistory(PinHistory {
        router: 1,
        revision,
    });
    let request = cluster.request(body);
    outcome(
        cluster
            .send(
                1,
                Request {
                    group: 0,
                    ..request
                },
            )
            .reply()
            .await,
    );
}

async fn list(cluster: &TestShardCluster, revision: u64, is_pinned: bool) -> Reply {
    let mut request = cluster.list(b"", b"");
    if let Some(RequestBody::List(list)) = &mut request.body {
        (list.revision, list.is_pinned) = (revision, is_pinned);
    }
    cluster.call(request).await
}

/// Returns the compaction marker of a node's replica of group 1.
fn removed(cluster: &TestShardCluster, node: u32) -> u64 {
    let view = cluster.nodes[&node].shard.published(1).view();
    removed_through(&*view.engine.snapshot(), view.storage).unwrap()
}

#[tokio::test]
async fn only_a_pinned_read_sees_compacted_history_until_its_pin_breaks() {
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    let first = write(&cluster, &key).await;
    let pinned = write(&cluster, &key).await;
    let deletion = outcome(cluster.call(cluster.delete(&key)).await).revision;
    let last = write(&cluster, &cluster.key(1, 1)).await;
    pin(&cluster, pinned).await;
    compact(&cluster, last).await;
    until("the removal", || removed(&cluster, 1) == first).await;
    let compacted = Failure::Compacted { revision: last };
    let mut get = cluster.get(&key);
    if let Some(RequestBody::Get(get)) = &mut get.body {
        (get.revision, get.is_pinned) = (pinned, true);
    }
    assert_eq!(value(cluster.call(get).await), Some(Bytes::from("value")));
    assert_eq!(keys(list(&cluster, pinned, true).await), [key]);
    assert_eq!(failure(list(&cluster, pinned, false).await), compacted);

    break_pins(&cluster, last).await;
    assert_eq!(failure(list(&cluster, pinned, true).await), compacted);
    until("the removal", || removed(&cluster, 1) == deletion).await;
    cluster.end().await;
}

#[tokio::test]
async fn every_replica_of_the_source_keeps_the_history_of_a_move() {
    // The copy stalls after its first part.
    let options = Options {
        move_bytes_per_second: 1,
        ..without_oracle_timeout()
    };
    let cluster = TestShardCluster::start(3, options).await;
    let key = cluster.key(1, 0);
    let large = &*"x".repeat(600_000).leak();
    for _ in 0..4 {
        outcome(cluster.call(cluster.put(&key, large)).await);
    }
    cluster.start_move(1, &key);
    let target = cluster.nodes[&1].shard.published(2);
    until("the copy", || !target.view().moves.arriving.is_empty()).await;
    let mut revisions = Vec::new();
    for _ in 0..4 {
        revisions.push(write(&cluster, &key).await);
    }
    compact(&cluster, revisions[3]).await;
    // The partial removal shows that a pass has run, and has stopped at the pin.
    break_pins(&cluster, revisions[1]).await;
    for node in 1..=3 {
        until("the removal", || removed(&cluster, node) > 0).await;
        assert_eq!(removed(&cluster, node), revisions[0]);
    }
    let mut content = cluster.map().content().clone();
    content.pending.moves.clear();
    cluster.publish_map(content);
    for node in 1..=3 {
        until("the release", || removed(&cluster, node) == revisions[2]).await;
    }
    cluster.end().await;
}
