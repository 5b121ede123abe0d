//! Watches and reads at the compacted revision, which is retained.

use std::time::Duration;

use caucus_etcd_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use caucus_etcd_wire::etcdserverpb::{HashKvRequest, RangeRequest};
use caucus_etcd_wire::mvccpb::event::EventType;
use caucus_tests::metrics::Scrape;
use caucus_tests::stream::ResponseLines;
use caucus_tests::wait::wait_until;
use serde_json::json;
use tonic::Code;

use super::*;

const LIMIT: Duration = Duration::from_secs(60);

/// Many clients read the store and then watch from the revision of the response. A compaction up to the latest revision
/// does not cancel such a watch, which receives the events of that revision even after older history is removed.
#[test]
fn watch_can_start_at_the_compacted_revision() {
    let cluster = DevCluster::start(Options::nodes(3));
    let revisions = run(async {
        let mut exchange = WatchExchange::begin(node(&cluster, 1)).await;
        for value in ["1", "2", "3"] {
            exchange.put("/c/a", value).await;
        }
        exchange.delete("/c/a").await;
        compact(&mut exchange, 3).await;
        watch_from_the_compacted_revision(&mut exchange).await;
        reads(&mut exchange, node(&cluster, 2)).await;
        exchange.revisions
    });
    let removed = |node| {
        let scrape = Scrape::of(&mut cluster.client(node));
        scrape.sum("caucus_shard_compacted_records_total", &[]) >= 2.0
    };
    wait_until("older history to be removed", LIMIT, || {
        cluster.nodes().into_iter().all(removed)
    });
    run(async {
        let mut exchange = WatchExchange::begin(node(&cluster, 2)).await;
        exchange.revisions.clone_from(&revisions);
        watch_from_the_compacted_revision(&mut exchange).await;
        below_zero(&mut exchange).await;
    });
    through_the_gateway(&cluster, revisions[3]);
}

/// A range that names no revision never fails as compacted, although Caucus reads it at one revision in all groups.
#[test]
fn range_without_a_revision_succeeds_beside_compactions() {
    let cluster = DevCluster::start(Options::nodes(3));
    run(async {
        let mut exchange = WatchExchange::begin(node(&cluster, 1)).await;
        for directory in 0..8 {
            exchange.put(&format!("/r/{directory}/key"), "0").await;
        }
        let is_compacting = std::cell::Cell::new(true);
        let compactions = async {
            for _ in 0..40 {
                exchange.put("/r/0/key", "1").await;
                let last = exchange.revisions.len() - 1;
                compact(&mut exchange, last).await;
            }
            is_compacting.set(false);
        };
        let ranges = [false, false, false, true].map(|serializable| {
            let (mut kv, is_compacting) = (KvClient::new(node(&cluster, 2)), &is_compacting);
            async move {
                while is_compacting.get() {
                    let request = RangeRequest {
                        key: "/r/".into(),
                        range_end: "/r0".into(),
                        serializable,
                        ..RangeRequest::default()
                    };
                    let found = kv.range(request).await.expect("a range").into_inner();
                    assert!(serializable || found.count == 8, "{found:?}");
                }
            }
        });
        futures::future::join(futures::future::join_all(ranges), compactions).await;
    });
}

/// Compacts up to the revision of the write with this index.
async fn compact(exchange: &mut WatchExchange, write: usize) {
    let request = CompactionRequest {
        revision: exchange.revisions[write],
        ..CompactionRequest::default()
    };
    exchange.kv.compact(request).await.expect("a compaction");
}

fn from(start_revision: i64) -> RequestUnion {
    RequestUnion::CreateRequest(WatchCreateRequest {
        key: "/c/a".into(),
        start_revision,
        prev_kv: true,
        ..WatchCreateRequest::default()
    })
}

async fn watch_from_the_compacted_revision(exchange: &mut WatchExchange) {
    let compacted = exchange.revisions[3];
    exchange.send_request(from(compacted));
    assert!(exchange.next().await.created);
    let message = exchange.next().await;
    assert!(!message.canceled, "{message:?}");
    assert_eq!(message.events.len(), 1, "{message:?}");
    let event = &message.events[0];
    assert_eq!(event.r#type(), EventType::Delete);
    assert_eq!(event.kv.as_ref().expect("a key").mod_revision, compacted);
    assert_eq!(
        event
            .prev_kv
            .as_ref()
            .expect("the event has a previous value")
            .value,
        "3"
    );

    exchange.send_request(from(compacted - 1));
    let created = exchange.next().await;
    assert!(created.created && !created.canceled, "{created:?}");
    let ended = exchange.next().await;
    assert!(ended.canceled && ended.events.is_empty(), "{ended:?}");
    assert_eq!(ended.watch_id, created.watch_id);
    assert_eq!(
        ended.compact_revision, compacted,
        "the earliest revision that can be watched"
    );
}

/// A negative revision is reported as compacted.
async fn below_zero(exchange: &mut WatchExchange) {
    exchange.send_request(from(-1));
    let refused = exchange.next().await;
    assert!(refused.created && refused.canceled, "{refused:?}");
    assert_eq!(refused.watch_id, NO_WATCH);
    let why = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(refused.cancel_reason, why);
}

/// Reads and hashes follow the same rule.
async fn reads(exchange: &mut WatchExchange, other: Channel) {
    let compacted = exchange.revisions[3];
    let range = |revision| RangeRequest {
        key: "/c/a".into(),
        revision,
        ..RangeRequest::default()
    };
    let found = exchange.kv.range(range(compacted)).await.expect("a read");
    assert_eq!(found.into_inner().count, 0);
    let refused = exchange
        .kv
        .range(range(compacted - 1))
        .await
        .expect_err("gone");
    assert_eq!(refused.code(), Code::OutOfRange);
    let mut maintenance = MaintenanceClient::new(other);
    let mut hash = async |revision| {
        let hashed = maintenance.hash_kv(HashKvRequest { revision }).await;
        hashed.map(|hashed| hashed.into_inner().compact_revision)
    };
    assert_eq!(hash(compacted).await.expect("a hash"), compacted);
    let refused = hash(compacted - 1).await.expect_err("gone");
    assert_eq!(refused.code(), Code::OutOfRange);
}

fn through_the_gateway(cluster: &DevCluster, compacted: i64) {
    let create = json!({"create_request": {"key": "L2MvYQ==", "start_revision": compacted}});
    let opened = ResponseLines::open(
        &cluster.address(3),
        ("POST", "/v3/watch"),
        &[],
        create.to_string().as_bytes(),
    );
    let mut stream = opened.expect("the node responds").expect("a stream");
    let mut next = || -> serde_json::Value {
        let line = stream
            .line()
            .expect("a line")
            .expect("the stream ended unexpectedly");
        serde_json::from_slice(&line).expect("JSON")
    };
    assert_eq!(next()["result"]["created"], json!(true));
    let message = next();
    assert_eq!(
        message["result"]["events"][0]["type"], "DELETE",
        "{message}"
    );
}
