//! Tests of idempotency keys.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{
    CopiedRequests, Ingest, MovedRequest, Put, Request, RequestCursor, RequestId, RequestPage,
    Unit, Write,
};
use caucus_api::txn::TxnBuilder;
use caucus_api::{Failure, IngestStep, ReplyBody, RequestBody, WriteAction};
use caucus_engine::SpaceState;
use prost::Message;

use super::support::{TestShardCluster, failure, outcome, until, value, without_oracle_timeout};
use crate::Options;

const WINDOW: Duration = Duration::from_secs(60);
const NAMES_MAX: usize = 3;

async fn cluster() -> TestShardCluster {
    cluster_with(WINDOW).await
}

async fn cluster_with(window: Duration) -> TestShardCluster {
    let options = Options {
        idempotency_window: window,
        idempotency_keys_max: Some(NAMES_MAX),
        ..without_oracle_timeout()
    };
    TestShardCluster::start(1, options).await
}

/// Builds a put with an idempotency key, from an unknown router session.
fn named(
    cluster: &TestShardCluster,
    key: &Bytes,
    text: &'static str,
    (name, print): (u64, u64),
) -> Request {
    let put = Put {
        value: Bytes::from_static(text.as_bytes()),
        ..Put::default()
    };
    let write = Write {
        id: Some(RequestId {
            session: 77,
            sequence: name,
            stamp: 0,
        }),
        fingerprint: print,
        ..cluster.write(key, WriteAction::Put(put))
    };
    cluster.request(RequestBody::Write(write.encode_to_vec().into()))
}

#[tokio::test]
async fn idempotency_key_is_retained_for_its_window_and_across_a_restart() {
    let mut cluster = cluster().await;
    let key = cluster.key(1, 0);
    let first = outcome(cluster.call(named(&cluster, &key, "one", (1, 5))).await);
    outcome(cluster.call(cluster.put(&key, "other")).await);
    let again = outcome(cluster.call(named(&cluster, &key, "one", (1, 5))).await);
    assert_eq!(again, first);
    let clash = failure(cluster.call(named(&cluster, &key, "two", (1, 6))).await);
    assert_eq!(clash, Failure::IdempotencyKeyReused);

    let engine = cluster.stop_node(1).await;
    cluster.start_node(1, engine).await;
    let again = outcome(cluster.call(named(&cluster, &key, "one", (1, 5))).await);
    assert_eq!(again, first);
    let stands = cluster.call(cluster.get(&key)).await;
    assert_eq!(value(stands), Some(Bytes::from_static(b"other")));

    cluster.pass(WINDOW + Duration::from_millis(1));
    let repeated = outcome(cluster.call(named(&cluster, &key, "two", (1, 6))).await);
    assert!(repeated.revision > first.revision);
    let stands = cluster.call(cluster.get(&key)).await;
    assert_eq!(value(stands), Some(Bytes::from_static(b"two")));
    cluster.end().await;
}

#[tokio::test]
async fn full_table_rejects_new_keys_and_evicts_none() {
    let cluster = cluster().await;
    let key = cluster.key(1, 0);
    let mut first = Vec::new();
    for name in 0..NAMES_MAX as u64 {
        first.push(outcome(
            cluster.call(named(&cluster, &key, "v", (name, 9))).await,
        ));
    }
    let refused = failure(cluster.call(named(&cluster, &key, "v", (99, 9))).await);
    assert!(matches!(refused, Failure::Busy(_)), "{refused:?}");
    // Writes without an idempotency key still succeed, and advance the group's time.
    outcome(cluster.call(cluster.put(&key, "plain")).await);
    cluster.pass(WINDOW + Duration::from_millis(1));
    outcome(cluster.call(cluster.put(&key, "plain")).await);
    let taken = outcome(cluster.call(named(&cluster, &key, "v", (99, 9))).await);
    assert!(taken.revision > first[0].revision);
    cluster.end().await;
}

/// If all writes have idempotency keys, no other write expires the old keys.
#[tokio::test]
async fn full_table_accepts_a_key_once_its_oldest_has_expired() {
    let cluster = cluster().await;
    let key = cluster.key(1, 0);
    for name in 0..NAMES_MAX as u64 {
        outcome(cluster.call(named(&cluster, &key, "v", (name, 9))).await);
    }
    cluster.pass(WINDOW);
    let refused = failure(cluster.call(named(&cluster, &key, "v", (99, 9))).await);
    assert!(matches!(refused, Failure::Busy(_)), "{refused:?}");
    cluster.pass(Duration::from_millis(1));
    outcome(cluster.call(named(&cluster, &key, "v", (99, 9))).await);
    cluster.end().await;
}

#[tokio::test]
async fn full_table_admits_retries_and_releases() {
    let cluster = cluster().await;
    let key = cluster.key(1, 0);
    let put = |name| cluster.call(named(&cluster, &key, "v", (name, 9)));
    let first = outcome(put(0).await);
    for name in 1..NAMES_MAX as u64 {
        outcome(put(name).await);
    }
    assert!(matches!(failure(put(99).await), Failure::Busy(_)));
    assert_eq!(outcome(put(0).await), first);
    let release = TxnBuilder::new()
        .if_created(&key, first.revision)
        .remove(&key)
        .build();
    let release = Write {
        fingerprint: 9,
        ..cluster.write(&key, WriteAction::Txn(release))
    };
    cluster
        .call(cluster.request(RequestBody::Write(release.encode_to_vec().into())))
        .await;
    assert_eq!(value(cluster.call(cluster.get(&key)).await), None);

    let limit = cluster.nodes[&1].shard.idempotency_limit();
    assert_eq!(limit.unwrap().nearly_full_groups, [1]);
    assert_eq!(outcome(put(0).await), first);
    cluster.end().await;
}

#[tokio::test]
async fn an_idle_group_expires_its_records_across_a_restart_and_on_a_full_disk() {
    let window = Duration::from_millis(400);
    let mut cluster = cluster_with(window).await;
    let key = cluster.key(1, 0);
    let first = outcome(cluster.call(named(&cluster, &key, "v", (1, 9))).await);
    cluster.pass(window);
    let age_ms = async || page(&cluster, RequestCursor::default()).await.requests[0].age_ms;
    super::support::within("a tick", async { while age_ms().await < 400 {} }).await;
    let engine = cluster.stop_node(1).await;
    cluster.start_node(1, engine).await;
    assert_eq!(
        outcome(cluster.call(named(&cluster, &key, "v", (1, 9))).await),
        first
    );
    cluster.nodes[&1].engine.set_space(SpaceState::Full);
    cluster.pass(window / 10);
    until("the expiry", || {
        cluster.nodes[&1].shard.idempotency_records(1) == 0
    })
    .await;
    cluster.end().await;
}

async fn page(cluster: &TestShardCluster, cursor: RequestCursor) -> RequestPage {
    let request = cluster.request(RequestBody::ListRequests(cursor));
    match cluster.call(request).await.body {
        Some(ReplyBody::RequestPage(page)) => *page,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_successor_recognizes_the_retries_of_its_primary() {
    let (primary, standby) = (cluster().await, cluster().await);
    let (key, start) = (primary.key(1, 0), RequestCursor::default());
    outcome(primary.call(named(&primary, &key, "one", (2, 5))).await);
    let cursor = page(&primary, start).await.next.unwrap();
    let late = outcome(primary.call(named(&primary, &key, "two", (1, 5))).await);
    let requests = page(&primary, cursor).await.requests;
    primary.pass(2 * WINDOW);
    assert!(page(&primary, start).await.requests.is_empty());

    // The standby's own record of the ID belongs to a discarded history.
    outcome(standby.call(named(&standby, &key, "own", (1, 6))).await);
    let copied = CopiedRequests {
        requests,
        replaces: true,
        time_ms: 0,
    };
    let steps = [
        IngestStep::Begin(Unit {}),
        IngestStep::Requests(copied),
        IngestStep::End(Unit {}),
    ];
    for (number, step) in (1..).zip(steps) {
        super::ingest::ingest(&standby, number, 0, Some(step)).await;
    }
    let retried = outcome(standby.call(named(&standby, &key, "two", (1, 5))).await);
    assert_eq!(retried, late);
    assert_eq!(value(standby.call(standby.get(&key)).await).unwrap(), "own");
}

#[tokio::test]
async fn a_standby_stores_a_repeated_record_once_and_keeps_its_disk_reserve() {
    let standby = cluster().await;
    let record = MovedRequest {
        session: 1,
        fingerprint: 5,
        vnode: caucus_api::standby::ANY_VNODE,
        ..MovedRequest::default()
    };
    let step = Some(IngestStep::Requests(CopiedRequests {
        requests: vec![record; 2],
        ..CopiedRequests::default()
    }));
    super::ingest::ingest(&standby, 1, 0, Some(IngestStep::Begin(Unit {}))).await;
    for number in [2, 3] {
        super::ingest::ingest(&standby, number, 0, step.clone()).await;
    }
    let stored = page(&standby, RequestCursor::default()).await;
    assert_eq!(stored.requests.len(), 1);

    standby.nodes[&1].engine.set_space(SpaceState::Low);
    let body = RequestBody::Ingest(Ingest {
        driver: 1,
        number: 4,
        step,
        ..Ingest::default()
    });
    let refusal = failure(standby.call(standby.request(body)).await);
    assert!(matches!(refusal, Failure::NoSpace(_)), "{refusal}");
    standby.end().await;
}
