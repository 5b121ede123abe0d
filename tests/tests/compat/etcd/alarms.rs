//! Alarms that a client raises, and the size and hash of a new store.

use std::fmt::Debug;

use caucus_etcd_wire::etcdserverpb::alarm_request::AlarmAction::{self, Activate, Deactivate, Get};
use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::lease_client::LeaseClient;
use caucus_etcd_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use caucus_etcd_wire::etcdserverpb::request_op::Request as Op;
use caucus_etcd_wire::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, HashKvRequest, HashRequest,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, StatusRequest,
    TxnRequest,
};
use caucus_tests::http::Client;
use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::{Acl, Code, Create, Request, Versioned};
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::etcd::{node, real_etcd, run};

/// The member that the alarms name. No server has this ID.
const MEMBER: u64 = 77;

fn outcome<T: Debug>(call: &str, result: Result<Response<T>, Status>) -> String {
    match result {
        Ok(_) => format!("{call}: ok"),
        Err(status) => format!("{call}: {:?} {}", status.code(), status.message()),
    }
}

async fn alarm(channel: &Channel, action: AlarmAction, member_id: u64, kind: AlarmType) -> String {
    let request = AlarmRequest {
        action: action.into(),
        member_id,
        alarm: kind.into(),
    };
    let response = MaintenanceClient::new(channel.clone()).alarm(request).await;
    let alarms = response.expect("the call succeeds").into_inner().alarms;
    let mut alarms: Vec<_> = alarms.iter().map(|it| (it.member_id, it.alarm)).collect();
    alarms.sort_unstable();
    format!("{action:?} {member_id} {kind:?}: {alarms:?}")
}

/// Makes every kind of call that an alarm might reject. `lease` must exist.
async fn calls(channel: &Channel, lease: i64) -> Vec<String> {
    let mut kv = KvClient::new(channel.clone());
    let mut leases = LeaseClient::new(channel.clone());
    let put = PutRequest {
        key: "k".into(),
        ..PutRequest::default()
    };
    let delete = DeleteRangeRequest {
        key: "k".into(),
        ..DeleteRangeRequest::default()
    };
    let range = RangeRequest {
        key: "k".into(),
        ..RangeRequest::default()
    };
    // The transactions have no comparison, so the failure branch never runs.
    let txn = |success: Op, failure: Option<Op>| TxnRequest {
        compare: Vec::new(),
        success: vec![RequestOp {
            request: Some(success),
        }],
        failure: Vec::from_iter(failure.map(|op| RequestOp { request: Some(op) })),
    };
    let read = || Op::RequestRange(range.clone());
    let unused_put = txn(read(), Some(Op::RequestPut(put.clone())));
    let deletion = txn(Op::RequestDeleteRange(delete.clone()), None);
    let grant = LeaseGrantRequest { ttl: 600, id: 0 };
    let revoke = LeaseRevokeRequest { id: lease };
    let mut found = vec![
        outcome("put", kv.put(put).await),
        outcome("txn with an unused put", kv.txn(unused_put).await),
        outcome("txn that reads", kv.txn(txn(read(), None)).await),
        outcome("txn that deletes", kv.txn(deletion).await),
        outcome("delete", kv.delete_range(delete).await),
        outcome("grant", leases.lease_grant(grant).await),
        outcome("revoke", leases.lease_revoke(revoke).await),
    ];
    let header = kv.range(range).await.expect("a read").into_inner().header;
    let compaction = CompactionRequest {
        revision: header.expect("a header").revision,
        physical: false,
    };
    found.push(outcome("compact", kv.compact(compaction).await));
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let status = maintenance.status(StatusRequest {}).await;
    let errors = status.expect("a status").into_inner().errors;
    found.extend(errors.iter().map(|error| error.trim().to_owned()));
    found
}

/// Raises and clears both alarms through `operator`, and observes their effect through `client`.
async fn transcript(operator: Channel, client: Channel) -> Vec<String> {
    let mut found = Vec::new();
    let hashed = MaintenanceClient::new(client.clone())
        .hash_kv(HashKvRequest { revision: 0 })
        .await;
    found.push(format!("hash {}", hashed.expect("a hash").get_ref().hash));
    for (lease, kind) in (1..).zip([AlarmType::Nospace, AlarmType::Corrupt]) {
        let grant = LeaseGrantRequest {
            ttl: 600,
            id: lease,
        };
        let granted = LeaseClient::new(client.clone()).lease_grant(grant).await;
        found.push(outcome("grant", granted));
        found.push(alarm(&operator, Activate, MEMBER, kind).await);
        found.extend(calls(&client, lease).await);
        for (action, member, kind) in [
            (Activate, MEMBER, kind),
            (Activate, 0, kind),
            (Get, 5, AlarmType::None),
            (Get, 0, AlarmType::Corrupt),
            (Deactivate, 5, kind),
            (Deactivate, MEMBER, AlarmType::None),
            (Deactivate, 0, kind),
            (Deactivate, MEMBER, kind),
            (Deactivate, MEMBER, kind),
            (Get, 0, AlarmType::None),
        ] {
            found.push(alarm(&operator, action, member, kind).await);
        }
    }
    found.extend(calls(&client, 2).await);
    found
}

/// The steps share one cluster, and each leaves no alarm behind.
#[test]
fn alarms_reject_writes_until_they_are_disarmed() {
    let cluster = DevCluster::prepare(Options::nodes(3));
    let audit = cluster.dir().join("audit.jsonl");
    let mut cluster = cluster.with(&format!("audit.file={}", audit.display()));
    cluster.up();
    new_store_has_a_size_and_a_hash(&cluster);
    let ours = run(async { transcript(node(&cluster, 1), node(&cluster, 2)).await });
    let rejected = "put: ResourceExhausted etcdserver: mvcc: database space exceeded";
    assert!(ours.iter().any(|line| line == rejected), "{ours:#?}");
    if let Some(etcd) = real_etcd() {
        let theirs = run(async { transcript(etcd.channel(), etcd.channel()).await });
        assert_eq!(ours.len(), theirs.len(), "{ours:#?} {theirs:#?}");
        for (line, (ours, theirs)) in ours.iter().zip(&theirs).enumerate() {
            assert_eq!(ours, theirs, "line {line}");
        }
    }
    // etcd 3.4 stores an alarm without a type, whereas later releases ignore it.
    let untyped = run(async { alarm(&node(&cluster, 1), Activate, 0, AlarmType::None).await });
    assert_eq!(untyped, "Activate 0 None: []");
    alarms_reject_znode_writes(&cluster);
    alarm_survives_a_restart_and_is_reported(&mut cluster);
    wait_until("the audit lines", LIMIT, || {
        let text = std::fs::read_to_string(&audit).unwrap_or_default();
        text.contains("alarm_activate") && text.contains("alarm_deactivate")
    });
    only_administrators_change_alarms(&cluster);
}

fn new_store_has_a_size_and_a_hash(cluster: &DevCluster) {
    run(async {
        let mut maintenance = MaintenanceClient::new(node(cluster, 1));
        let status = maintenance.status(StatusRequest {}).await;
        let status = status.expect("a status").into_inner();
        let in_use = status.db_size_in_use;
        assert!(1 < in_use && in_use <= status.db_size, "{status:?}");
        let hashed = maintenance.hash(HashRequest {}).await;
        assert_ne!(hashed.expect("a hash").get_ref().hash, 0);
    });
}

/// Sessions open during an alarm, because a client needs one to read.
fn alarms_reject_znode_writes(cluster: &DevCluster) {
    let create = |path: &str| {
        Request::Create(Create {
            path: path.to_owned(),
            data: None,
            acl: vec![Acl {
                permissions: 31,
                scheme: "world".to_owned(),
                id: "anyone".to_owned(),
            }],
            flags: 0,
        })
    };
    let delete = |path: &str| {
        let path = path.to_owned();
        Request::Delete(Versioned { path, version: -1 })
    };
    let address = caucus_tests::ports::zookeeper_address(&cluster.address(3)).to_string();
    let error_of = async |request| {
        let client = caucus_zookeeper_wire::client::Client::open(&address, 30_000).await;
        let reply = client.expect("a session").call(request).await;
        reply.expect("the server responds").response.err()
    };
    run(async {
        let operator = node(cluster, 1);
        assert_eq!(error_of(create("/a")).await, None);
        alarm(&operator, Activate, MEMBER, AlarmType::Corrupt).await;
        alarm(&operator, Activate, MEMBER, AlarmType::Nospace).await;
        assert_eq!(error_of(delete("/a")).await, Some(Code::NotReadOnly));
        alarm(&operator, Deactivate, MEMBER, AlarmType::Corrupt).await;
        assert_eq!(error_of(create("/b")).await, Some(Code::QuotaExceeded));
        assert_eq!(error_of(delete("/a")).await, None);
        alarm(&operator, Deactivate, MEMBER, AlarmType::Nospace).await;
        assert_eq!(error_of(create("/b")).await, None);
    });
}

fn alarm_survives_a_restart_and_is_reported(cluster: &mut DevCluster) {
    let change = |client: &mut Client, action: &str| {
        let body = json!({"action": action, "alarm": "NOSPACE"});
        client.post("/v3/maintenance/alarm", &body).done();
    };
    let mut client = cluster.client(1);
    let lease = json!({"TTL": 2, "ID": 9});
    client.post("/v3/lease/grant", &lease).done();
    let leased = json!({"key": "bGVhc2Vk", "lease": 9});
    client.post("/v3/kv/put", &leased).done();
    client.put("/v1/kv/old", &json!(1)).done();
    change(&mut client, "ACTIVATE");
    await_alarm_metric(&mut client, 1);
    cluster.kill_all();
    cluster.up();

    let mut client = cluster.client(2);
    let put = client.put("/v1/kv/new", &json!(1));
    put.assert_problem(507, "alarm_active");
    let operations = json!([{"put": {"key": "new", "value": 1}}, {"delete": {"key": "old"}}]);
    let batch = client.post("/v1/batch", &json!({"operations": operations}));
    let results = &batch.done()["results"];
    assert_eq!(results[0]["error"]["code"], "alarm_active", "{results}");
    assert_eq!(results[1]["error"], Value::Null, "{results}");
    let lock = client.post("/v1/locks/l/acquire", &json!({}));
    lock.assert_problem(507, "alarm_active");
    wait_until("the lease to expire", LIMIT, || {
        client.get("/v1/kv/leased").status == 404
    });

    let health = client.get("/health");
    assert_eq!(health.status, 503);
    assert_eq!(health.json()["reason"], "ALARM NOSPACE");
    assert_eq!(client.get("/health?exclude=NOSPACE").status, 200);
    let doctor = run_at(&cluster.endpoints(), "doctor --watch 1 -o json").stdout;
    let expected = ["raised the alarm NOSPACE", "etcdctl alarm disarm"];
    assert!(expected.iter().all(|it| doctor.contains(it)), "{doctor}");
    await_alarm_metric(&mut client, 1);

    change(&mut cluster.client(3), "DEACTIVATE");
    client.put("/v1/kv/new", &json!(1)).done();
    assert_eq!(client.get("/health").status, 200);
    await_alarm_metric(&mut client, 0);
}

fn await_alarm_metric(client: &mut Client, value: u8) {
    let sample = format!(r#"caucus_cluster_problems{{kind="alarm"}} {value}"#);
    wait_until(&sample, LIMIT, || {
        client.get("/metrics").text().contains(&sample)
    });
}

fn only_administrators_change_alarms(cluster: &DevCluster) {
    for command in [
        "user set root --roles root --new-password secret",
        "user set ann --new-password secret",
        "auth enable",
    ] {
        run_at(&cluster.endpoints(), command).succeeds();
    }
    let mut client = cluster.client(1);
    let mut status_of = |name: &str, action: &str| {
        let user = json!({"name": name, "password": "secret"});
        let token = client.post("/v3/auth/authenticate", &user).done();
        let headers = [("authorization", token["token"].as_str().expect("a token"))];
        let body = json!({"action": action, "alarm": "NOSPACE"}).to_string();
        let response = client.request("POST", "/v3/maintenance/alarm", &headers, body.as_bytes());
        response.expect("the node responds").status
    };
    assert_eq!(status_of("ann", "GET"), 200);
    for action in ["ACTIVATE", "DEACTIVATE"] {
        assert_eq!(status_of("ann", action), 403);
        assert_eq!(status_of("root", action), 200);
    }
    assert_eq!(status_of("ann", "DEACTIVATE"), 200, "no alarm is active");
}
