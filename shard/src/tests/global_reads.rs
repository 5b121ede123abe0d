//! Tests of global reads on a follower, which skips the ReadIndex round at a resolved revision.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{Ingest, ReadMode, Reply, Request, Unit};
use caucus_api::{IngestStep, ReplyBody, RequestBody};
use caucus_sync::atomic::{AtomicU64, Ordering};

use super::support::{TestShardCluster, failure, until, value, within, without_oracle_timeout};
use super::transactions::text;

/// A follower of group 2, whose log lacks the revisions of the writes to group 1.
struct GlobalReader {
    cluster: TestShardCluster,
    node: u32,
    key: Bytes,
}

impl GlobalReader {
    async fn start() -> GlobalReader {
        let cluster = TestShardCluster::start(3, without_oracle_timeout()).await;
        let (node, key) = (cluster.leader(2).await % 3 + 1, cluster.key(2, 0));
        GlobalReader { cluster, node, key }
    }

    async fn write_elsewhere(&self) -> u64 {
        let put = self.cluster.put(&self.cluster.key(1, 0), "other");
        self.cluster.call(put).await.revision
    }

    async fn read(&self, granted: u64) -> Reply {
        let mut request = Request {
            at_least: granted,
            ..self.cluster.get_of(2, &self.key, 0)
        };
        request.set_read_mode(ReadMode::Global);
        self.cluster.send(self.node, request).reply().await
    }

    /// Repeats a read until it succeeds, because a slow follower rejects its rounds for a while.
    async fn served(&self, granted: u64) -> Reply {
        within("a successful read", async {
            loop {
                let reply = self.read(granted).await;
                if matches!(reply.body, Some(ReplyBody::Found(_))) {
                    return reply;
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        })
        .await
    }

    async fn read_until_resolved(&self, granted: u64) {
        let reading = self.cluster.nodes[&self.node].shard.reading(2);
        within("a resolution", async {
            while reading.replica.published.view().resolved < granted {
                assert_eq!(value(self.served(granted).await), None);
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        })
        .await;
    }
}

#[tokio::test]
async fn only_a_resolved_revision_is_read_without_the_leader() {
    let reader = GlobalReader::start().await;
    let granted = reader.write_elsewhere().await;
    reader.read_until_resolved(granted).await;
    reader.cluster.reach.gate(|_, _| false);
    // Only the throttle's samples join a round, and fail.
    let reply = reader.served(granted).await;
    assert_eq!((reply.revision, value(reply)), (granted, None));
    failure(reader.read(reader.write_elsewhere().await).await);
    reader.cluster.end().await;
}

#[tokio::test]
async fn a_read_after_a_pause_joins_a_round_for_the_throttle() {
    let reader = GlobalReader::start().await;
    let granted = reader.write_elsewhere().await;
    reader.read_until_resolved(granted).await;
    reader.cluster.reach.gate(|_, _| false);
    tokio::time::sleep(Duration::from_millis(150)).await;
    failure(reader.read(granted).await);
    reader.cluster.end().await;
}

#[tokio::test]
async fn a_standby_joins_a_round_at_a_resolved_revision() {
    let reader = GlobalReader::start().await;
    let (cluster, granted) = (&reader.cluster, reader.write_elsewhere().await);
    reader.read_until_resolved(granted).await;
    let begin = Request {
        group: 2,
        ..cluster.request(RequestBody::Ingest(Ingest {
            driver: 1,
            number: 1,
            frontier: granted,
            step: Some(IngestStep::Begin(Unit {})),
            ..Ingest::default()
        }))
    };
    cluster.send(cluster.leader(2).await, begin).reply().await;
    let replica = cluster.nodes[&reader.node].shard.reading(2).replica.clone();
    until("follower mode", || replica.published.view().is_following).await;
    cluster.reach.gate(|_, _| false);
    // Only the first read can be the throttle's sample.
    for _ in 0..2 {
        failure(reader.read(granted).await);
    }
    reader.cluster.end().await;
}

#[tokio::test]
async fn a_write_after_a_resolution_is_read() {
    let reader = GlobalReader::start().await;
    let (cluster, granted) = (&reader.cluster, reader.write_elsewhere().await);
    reader.read_until_resolved(granted).await;
    let put = Request {
        group: 2,
        ..cluster.put(&reader.key, "a")
    };
    let written = cluster.send(cluster.leader(2).await, put).reply().await;
    assert_eq!(value(reader.served(written.revision).await), text("a"));
    reader.cluster.end().await;
}

#[tokio::test]
async fn a_revision_that_is_read_once_is_not_resolved() {
    let reader = GlobalReader::start().await;
    let resolutions = Arc::new(AtomicU64::new(0));
    let counted = resolutions.clone();
    reader.cluster.reach.gate(move |_, body| {
        let is_resolution = matches!(body, RequestBody::Resolve(_));
        counted.fetch_add(is_resolution.into(), Ordering::Relaxed);
        true
    });
    for _ in 0..10 {
        let granted = reader.write_elsewhere().await;
        reader.read(granted).await;
        tokio::time::sleep(Duration::from_millis(15)).await;
    }
    assert_eq!(resolutions.load(Ordering::Relaxed), 0);
    reader.cluster.end().await;
}

#[tokio::test]
async fn the_leader_reports_the_reads_that_skip_the_round() {
    const READS: u32 = 500;
    let reader = GlobalReader::start().await;
    let granted = reader.write_elsewhere().await;
    reader.read_until_resolved(granted).await;
    let leader = &reader.cluster.nodes[&reader.cluster.leader(2).await].shard;
    let take_count = async || {
        let load = leader.load(Duration::from_secs(1)).await;
        load.vnodes.iter().map(|it| it.reads as u32).sum::<u32>()
    };
    for _ in 0..2 {
        take_count().await;
        for _ in 0..READS {
            reader.served(granted).await;
        }
        let mut reported = 0;
        within("the follower's report", async {
            while reported < READS {
                tokio::time::sleep(Duration::from_millis(10)).await;
                reported += take_count().await;
            }
        })
        .await;
        assert!(reported < 2 * READS, "{reported}");
    }
    reader.cluster.end().await;
}
