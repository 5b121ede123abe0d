//! An audit log that cannot be written, in every protocol.

use std::fs;

use caucus_etcd_wire::etcdserverpb::PutRequest;
use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Acl, Create, Request};
use serde_json::json;

use crate::etcd::{node, run};

/// Returns whether a ZooKeeper client has created the znode.
fn create_znode(cluster: &DevCluster, path: &str) -> bool {
    let address = caucus_tests::ports::zookeeper_address(&cluster.address(1)).to_string();
    let request = Request::Create(Create {
        path: path.to_owned(),
        data: None,
        acl: vec![Acl {
            permissions: 31,
            scheme: "world".to_owned(),
            id: "anyone".to_owned(),
        }],
        flags: 0,
    });
    run(async {
        let client = Client::open(&address, 30_000).await;
        let reply = client.expect("a session").call(request).await;
        reply.is_ok_and(|reply| reply.response.is_ok())
    })
}

fn assert_changes_are_refused(cluster: &DevCluster) {
    let mut client = cluster.client(1);
    let put = json!({"put": {"key": "/refused/a", "value": 1}});
    for (method, target, body) in [
        ("PUT", "/v1/kv/%2Frefused%2Fa", json!(1)),
        ("DELETE", "/v1/kv/kept", json!(null)),
        ("POST", "/v1/txn", json!({"then": [put]})),
        ("PUT", "/v1/config/refused/a", json!(1)),
        ("PUT", "/v1/roles/refused", json!({})),
        ("POST", "/v1/rebalance/pause", json!(null)),
        ("POST", "/v1/groups/1/transfer-leader", json!({"to": 1})),
    ] {
        let response = client.send(method, target, &body);
        response.assert_problem(503, "unavailable");
        assert!(
            response.text().contains("audit log"),
            "{target}: {}",
            response.text()
        );
    }
    let batch = json!({"operations": [put, {"get": {"key": "kept"}}]});
    let results = client.post("/v1/batch", &batch).done()["results"].take();
    assert_eq!(results[0]["error"]["outcome"], "not_applied", "{results}");
    assert!(results[1]["error"].is_null(), "{results}");
    let put = PutRequest {
        key: "/refused/etcd".into(),
        ..PutRequest::default()
    };
    let status =
        run(async { KvClient::new(node(cluster, 1)).put(put).await }).expect_err("a refusal");
    assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
    assert!(!create_znode(cluster, "/refused"));
}

#[test]
fn changes_are_refused_while_the_audit_log_is_unwritable() {
    let cluster = DevCluster::prepare(Options::nodes(1));
    let (audit, full) = (
        cluster.dir().join("audit.jsonl"),
        cluster.dir().join("full"),
    );
    let mut cluster = cluster.with(&format!("audit.file={}", audit.display()));
    cluster.up();
    let mut client = cluster.client(1);
    kv::put(&mut client, "kept", &json!(1));

    std::os::unix::fs::symlink("/dev/full", &full).expect("the directory is writable");
    fs::rename(&full, &audit).expect("the directory is writable");
    assert_changes_are_refused(&cluster);
    let readiness = client.get("/readyz");
    assert!(readiness.status == 503 && readiness.text().contains("audit log"));
    wait_until("the health problem", LIMIT, || {
        let status = client.get("/v1/cluster").done();
        status["status"] == "degraded" && status["problems"][0]["kind"] == "audit_failing"
    });

    fs::remove_file(&audit).expect("the directory is writable");
    cluster.await_ready(1);
    let keys = client
        .get("/v1/kv?keys_only=true&consistency=global")
        .text();
    assert!(keys.contains("kept") && !keys.contains("refused"), "{keys}");
    assert_eq!(client.get("/v1/roles/refused").status, 404);
    assert_eq!(client.get("/v1/rebalance").done()["paused"], false);
    assert!(create_znode(&cluster, "/accepted"));
    wait_until("the audit line and a healthy cluster", LIMIT, || {
        fs::read_to_string(&audit).is_ok_and(|text| text.contains("accepted"))
            && client.get("/v1/cluster").done()["status"] == "healthy"
    });

    // The task of a lock's waiter outlives the client port, and must not delay the flush.
    let (acquire, body) = ("/v1/locks/l/acquire", json!({"ttl": 600, "wait": 600}));
    client.post(acquire, &body).done();
    let _waiter = cluster.client(1).post_in_background(acquire, body);
    wait_until("the waiter", LIMIT, || {
        kv::list(&mut client, "/@lock/l/").len() == 2
    });
    cluster.down();
    let log = cluster.log_output(1);
    assert!(!log.contains("last lines may be missing"), "{log}");
}
