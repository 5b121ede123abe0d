//! Tests of reads without a quorum: replicas serve revisions that they have fully applied.

use bytes::Bytes;
use caucus_api::shard::{Reply, Request, Resolve, Txn};
use caucus_api::{RequestBody, WriteAction};
use futures::future::join_all;

use super::support::{TestShardCluster, failure, value, without_oracle_timeout};
use super::transactions::{done, is, place, text};

impl TestShardCluster {
    /// Reads a key at a revision from the replica on each running node.
    async fn near(&self, group: u32, key: &Bytes, revision: u64) -> Vec<Reply> {
        let oracle_requests = self.nodes.keys().map(|node| {
            let request = Request {
                any_replica: true,
                deadline_ms: 500,
                ..self.get_of(group, key, revision)
            };
            self.send(*node, request).reply()
        });
        join_all(oracle_requests).await
    }

    /// Returns the resolved revision of the group's replica on node 1.
    async fn resolved_revision(&self, group: u32) -> u64 {
        let request = Request {
            group,
            any_replica: true,
            ..self.request(RequestBody::Resolve(Resolve { revision: 0 }))
        };
        self.send(1, request).reply().await.revision
    }
}

#[tokio::test]
async fn the_periodic_round_does_not_repeat_the_work_of_a_router() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let shard = cluster.nodes[&1].shard.clone();
    let first = cluster.call(cluster.put(&mine, "a")).await.revision;
    let due = shard.resolve_replicas(0).await;
    assert!(cluster.resolved_revision(2).await < first);

    // A router resolves the idle group between two rounds, and the writes continue.
    cluster.near(2, &theirs, first).await;
    let second = cluster.call(cluster.put(&mine, "b")).await.revision;
    let due = shard.resolve_replicas(due).await;
    assert_eq!(cluster.resolved_revision(2).await, first);

    // Without a router, the next round resolves the group.
    shard.resolve_replicas(due).await;
    assert_eq!(cluster.resolved_revision(2).await, second);
    drop(shard);
    cluster.end().await;
}

#[tokio::test]
async fn isolated_replica_serves_revisions_it_has_reached() {
    let mut cluster = TestShardCluster::start(3, without_oracle_timeout()).await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let revision = cluster.call(cluster.put(&mine, "a")).await.revision;
    // Group 2 has no writes, so its leader must resolve the revision.
    for (group, key, found) in [(1, &mine, text("a")), (2, &theirs, None)] {
        for reply in cluster.near(group, key, revision).await {
            assert_eq!(reply.revision, revision);
            assert_eq!(value(reply), found);
        }
    }
    for node in [2, 3] {
        cluster.stop_node(node).await;
    }
    let one = cluster.near(1, &mine, revision).await.remove(0);
    assert_eq!(value(one), text("a"));
    let other = cluster.near(2, &theirs, revision).await.remove(0);
    assert_eq!(value(other), None);
    let later = cluster.near(1, &mine, revision + 1).await.remove(0);
    failure(later);
    cluster.end().await;
}

#[tokio::test]
async fn no_replica_shows_half_of_a_transaction() {
    let cluster = TestShardCluster::start(3, without_oracle_timeout()).await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    cluster.reach.gate(|_, body| {
        let commits = is(body, |action| matches!(action, WriteAction::Commit(_)));
        !commits && !matches!(body, RequestBody::CheckTxn(_))
    });
    let txn = Txn {
        then: vec![place(&mine, "a"), place(&theirs, "b")],
        ..Txn::default()
    };
    let revision = done(cluster.call(cluster.over_both(&mine, txn)).await).revision;
    for reply in cluster.near(1, &mine, revision).await {
        assert_eq!(value(reply), text("a"));
    }
    for reply in cluster.near(2, &theirs, revision).await {
        failure(reply);
    }
    cluster.reach.open();
    assert_eq!(cluster.read_of(2, &theirs).await, text("b"));
    for reply in cluster.near(2, &theirs, revision).await {
        assert_eq!(value(reply), text("b"));
    }
    cluster.end().await;
}
