//! Range deletions that exceed the amount of data that one transaction may replace, and large snapshots.

use std::time::Duration;

use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use caucus_etcd_wire::etcdserverpb::{DeleteRangeRequest, SnapshotRequest};
use caucus_tests::json::count;
use caucus_tests::wait::wait_until;
use caucus_tests::{DevCluster, Options};
use serde_json::json;

use crate::etcd::requests::{put, range};
use crate::etcd::{node, run};

/// The request timeout. A deletion of this size takes a while on a slow machine.
const LIMIT: Duration = Duration::from_secs(60);

/// The number of large values. Together they exceed what one transaction may replace.
const LARGE: usize = 60;
const LARGE_BYTES: usize = 1_200_000;

#[test]
fn a_range_of_any_size_is_deleted() {
    let cluster = DevCluster::start(Options::nodes(3));
    let fill = || {
        run(async {
            let mut client = KvClient::new(node(&cluster, 1));
            for n in 0..LARGE {
                let large = put(&format!("/large/one/{n:03}"), vec![b'x'; LARGE_BYTES]);
                client.put(large).await.expect("written");
            }
        });
    };
    fill();
    run(async {
        let client = KvClient::new(node(&cluster, 2));
        let mut client = client.max_decoding_message_size(256 << 20);
        let delete = DeleteRangeRequest {
            key: "/large/one/".into(),
            range_end: "/large/one0".into(),
            prev_kv: true,
        };
        let mut delete = tonic::Request::new(delete);
        delete.set_timeout(LIMIT);
        let deleted = client.delete_range(delete).await;
        let deleted = deleted.expect("the large deletion succeeds").into_inner();
        assert_eq!(deleted.deleted, LARGE as i64);
        assert_eq!(deleted.prev_kvs.len(), LARGE);
        let left = client.range(range("/large/", "/large0")).await;
        assert_eq!(
            left.expect("the range request failed").into_inner().count,
            0
        );
    });
    fill();
    let mut client = cluster.client(3);
    let removal = json!({"then": [{"delete": {"prefix": "/large/one/"}}]});
    let path = format!("/v1/txn?timeout={}", LIMIT.as_secs());
    let done = client.send_as("once", ("POST", &path), &removal).done();
    assert_eq!(done["results"][0]["delete"]["deleted"], LARGE);
    let later = "/v1/kv//large/one/000";
    client.put(later, &json!(1)).done();
    let repeated = cluster.client(1).send_as("once", ("POST", &path), &removal);
    assert_eq!(repeated.done(), done);
    assert_eq!(client.get(later).status, 200);
}

#[test]
fn only_a_complete_snapshot_counts_as_a_backup() {
    let cluster = DevCluster::start(Options::nodes(1));
    let revision = run(async {
        let mut kv = KvClient::new(node(&cluster, 1));
        // The snapshot exceeds the client's flow-control window and the server's buffers.
        for n in 0..6 {
            let large = put(&format!("/large/{n}"), vec![b'x'; LARGE_BYTES]);
            kv.put(large).await.expect("written");
        }
        let snapshot = async || {
            let mut client = MaintenanceClient::new(node(&cluster, 1));
            let started = client.snapshot(SnapshotRequest {}).await;
            started.expect("a stream").into_inner()
        };
        drop(snapshot().await);
        let written = kv.put(put("/later", vec![b'x'])).await.expect("written");
        let mut complete = snapshot().await;
        while complete.message().await.expect("a message").is_some() {}
        written.into_inner().header.expect("a header").revision
    });
    wait_until("the event of the complete snapshot", LIMIT, || {
        let events = cluster.client(1).get("/v1/events?kind=backup_completed");
        let events = events.done()["events"].take();
        assert!(count(&events) <= 1, "{events}");
        events
            .to_string()
            .contains(&format!("at revision {revision}"))
    });
}
