//! The effects of failovers and of oversized keys on clients.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use caucus_etcd_wire::etcdserverpb::Compare;
use caucus_etcd_wire::etcdserverpb::compare::TargetUnion;
use caucus_tests::ports::zookeeper_address;
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use caucus_zookeeper_wire::{Request, Versioned};
use serde_json::json;

use super::etcd_cluster::plain_etcd;
use super::store::EtcdApi;
use super::{await_phase, await_promotable, follower_of, key, new_cluster, run};

fn follow_primary(standby: &DevCluster, primary: &DevCluster) {
    let follow = format!("follow caucus --wait --from {}", primary.endpoints());
    run(standby, &follow).succeeds();
}

/// Sends the same additions at each call, and checks that each has been executed once.
fn add_once(cluster: &DevCluster) {
    let mut client = cluster.client(1);
    for counter in 0..16 {
        let target = format!("/v1/counters/n{counter}/add");
        let added = client.send_as("once", ("POST", &target), &json!({"by": 1}));
        assert_eq!(added.done()["value"], 1);
    }
}

#[test]
fn a_round_trip_of_failovers_keeps_retries_and_history() {
    for setting in ["cluster.groups=3", "cluster.vnodes=1024"] {
        let (first, second) = (
            new_cluster(1),
            DevCluster::start(Options::nodes(1).set(setting)),
        );
        run(&second, "cluster status --wait --wait-timeout 60").succeeds();
        let api = EtcdApi::at(&first.address(1));
        let early = api.put(&key(0, "early"), "1");
        add_once(&first);
        follow_primary(&second, &first);
        for (next, former) in [(&second, &first), (&first, &second)] {
            run(next, "follow promote --yes").succeeds();
            add_once(next);
            await_promotable(former);
            // A poll copies the floor before the leases.
            let lease = EtcdApi::at(&next.address(1)).grant(600);
            wait_until("a poll of the new primary", LIMIT, || {
                former
                    .client(1)
                    .get(&format!("/v1/leases/{lease:x}"))
                    .status
                    == 200
            });
        }
        assert_eq!(api.try_keys(early).expect("the history is kept").len(), 1);
    }
}

/// One group's records exceed both a page and that group's even share of 100,000 records.
#[test]
fn a_failover_to_another_ring_keeps_the_oldest_idempotency_key() {
    let [first, second] = ["cluster.groups=32", "cluster.vnodes=1024"].map(|setting| {
        let cluster = DevCluster::start(Options::nodes(1).set(setting));
        run(&cluster, "cluster status --wait --wait-timeout 60").succeeds();
        cluster
    });
    let path = kv::path("/busy/key");
    let put = ("PUT", path.as_str());
    let send =
        |cluster: &DevCluster, name: &str| cluster.client(1).send_as(name, put, &json!(1)).done();
    let oldest = send(&first, "oldest");
    std::thread::scope(|scope| {
        for writer in 0..32 {
            let mut client = first.client(1);
            scope.spawn(move || {
                for number in 0..135 {
                    client
                        .send_as(&format!("{writer}-{number}"), put, &json!(2))
                        .done();
                }
            });
        }
    });
    let newest = send(&first, "newest");
    assert_ne!(oldest, newest);
    follow_primary(&second, &first);
    run(&second, "follow promote --yes").succeeds();
    assert_eq!(send(&second, "oldest"), oldest);
    assert_eq!(send(&second, "newest"), newest);
}

#[test]
fn a_deposed_primary_confirms_nothing_and_keeps_its_keys_readable() {
    let (first, second) = (new_cluster(1), new_cluster(1));
    let acquired = first
        .client(1)
        .post("/v1/locks/job/acquire", &json!({"ttl": 600}));
    let (lock, api) = (acquired.done(), EtcdApi::at(&first.address(1)));
    api.put(&key(0, "plain"), "1");
    follow_primary(&second, &first);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let address = zookeeper_address(&first.address(1)).to_string();
    let opened = runtime.block_on(caucus_zookeeper_wire::client::Client::open(
        &address, 30_000,
    ));
    let mut session = opened.expect("a session");
    run(&second, "follow promote --force --yes").succeeds();
    await_phase(&first, "deposed");

    let [held, lease] = ["key", "lease"].map(|it| lock[it].as_str().expect("a text"));
    let check = json!({"key": held, "token": lock["token"]});
    for (method, target, body) in [
        ("POST", "/v1/locks/job/check".to_owned(), check.to_string()),
        ("GET", "/v1/elections/job".to_owned(), String::new()),
        ("GET", format!("/v1/leases/{lease}"), String::new()),
        (
            "GET",
            format!("/v1/kv/{}", kv::encoded(held)),
            String::new(),
        ),
    ] {
        let headers = [("content-type", "application/json")];
        let response = first
            .client(1)
            .request(method, &target, &headers, body.as_bytes());
        response
            .expect("a response")
            .assert_problem(503, "following");
    }
    assert_eq!(api.keys().len(), 1);
    assert_etcd_confirms_nothing(&first, held);
    assert_only_stale_reads_return(&first, held);
    let delete = Request::Delete(Versioned {
        path: "/absent".to_owned(),
        version: -1,
    });
    assert!(runtime.block_on(session.call(delete)).is_err());
    wait_until("the cluster to be unhealthy", LIMIT, || {
        let response = first.client(1).request("GET", "/health", &[], b"");
        response.is_ok_and(|it| it.status == 503)
    });
    // Rollouts and the failback need ready nodes.
    first.client(1).get("/readyz").done();
}

fn assert_only_stale_reads_return(cluster: &DevCluster, held: &str) {
    let gets = json!([{"get": {"key": held}}]);
    let all = json!({"key": "AA==", "range_end": "AA=="});
    for (target, body) in [
        ("/v1/batch", json!({"operations": gets})),
        ("/v1/txn", json!({"then": gets})),
        ("/v3/kv/txn", json!({"success": [{"request_range": all}]})),
        ("/v3/kv/range", all),
    ] {
        let response = cluster.client(1).post(target, &body).text();
        assert!(response.contains("replaced"), "{target}: {response}");
    }
    for accept in ["application/json", "application/x-ndjson"] {
        let list = |target: &str| {
            let response = cluster
                .client(1)
                .request("GET", target, &[("accept", accept)], b"");
            response.expect("a response")
        };
        list("/v1/kv").assert_problem(503, "following");
        let snapshot = list("/v1/watch?initial").text();
        assert!(
            snapshot.contains("replaced") && !snapshot.contains(held),
            "{snapshot}"
        );
        let stale = list("/v1/kv?consistency=serializable").text();
        assert!(stale.contains(held), "{stale}");
    }
    assert!(run(cluster, "kv export").succeeds().contains("plain"));
    run(cluster, "follow lost-writes").succeeds();
}

fn assert_etcd_confirms_nothing(cluster: &DevCluster, held: &str) {
    let compare = Compare {
        key: held.to_owned().into(),
        target_union: Some(TargetUnion::Version(1)),
        ..Compare::default()
    };
    let compared = EtcdApi::at(&cluster.address(1)).try_txn(vec![compare], []);
    assert!(compared.is_err_and(|it| it.message().contains("replaced")));
    let range = json!({"key": BASE64_STANDARD.encode(held)});
    let txn = json!({"compare": [range], "success": [{"request_range": range}]});
    for (call, body) in [
        ("kv/range", range),
        ("kv/txn", txn),
        ("lease/timetolive", json!({"ID": 1})),
        ("lease/leases", json!({})),
    ] {
        let response = cluster.client(1).post(&format!("/v3/{call}"), &body).text();
        assert!(response.contains("replaced"), "{call}: {response}");
    }
}

/// Returns the body of a promotion step for attempt 1 of a standby that does not exist.
fn promotion_step(primary: &DevCluster) -> Vec<u8> {
    let head = primary
        .client(1)
        .get("/v1/standby/head?standby=0000000000000001")
        .body;
    // The first field is the ID, with its length.
    let id = &head[1..2 + usize::from(head[1])];
    let ticket = [&b"\x09\x01\0\0\0\0\0\0\0\x10\x01\x18\x01\x2a"[..], id].concat();
    [vec![0x0a, ticket.len() as u8], ticket].concat()
}

#[test]
fn reads_outlast_a_demotion_and_the_stop_of_a_standby() {
    let (first, second) = (new_cluster(1), new_cluster(1));
    let lock = first
        .client(1)
        .post("/v1/locks/job/acquire", &json!({"ttl": 600}))
        .done();
    let target = format!(
        "/v1/kv/{}",
        kv::encoded(lock["key"].as_str().expect("a text"))
    );
    follow_primary(&second, &first);
    run(&second, "follow stop").succeeds();
    second.client(1).get(&target).done();

    let body = promotion_step(&first);
    let step = |name: &str| {
        let response = first
            .client(1)
            .request("POST", &format!("/v1/standby/{name}"), &[], &body);
        assert_eq!(response.expect("a response").status, 200);
    };
    step("demote");
    let check = json!({"key": lock["key"], "token": lock["token"]});
    let waiting = first
        .client(1)
        .post_in_background("/v1/locks/job/check?timeout=60", check);
    first
        .client(1)
        .get(&format!("{target}?timeout=1"))
        .assert_problem(503, "following");
    step("reinstate");
    let checked = waiting.recv_timeout(LIMIT).expect("a response");
    assert_eq!(checked.done()["held"], true);
}

#[test]
fn a_planned_failover_keeps_the_retries_of_each_user() {
    let (first, second) = (new_cluster(1), new_cluster(1));
    for command in [
        "role set app --readwrite /",
        "user set root --roles root --new-password secret",
        "user set ann --roles app --new-password secret",
        "auth enable",
    ] {
        run(&first, command).succeeds();
    }
    let send = |cluster: &DevCluster, user: &str, method: &str, target: &str, body: &str| {
        let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:secret")));
        let headers = [
            ("authorization", basic.as_str()),
            ("idempotency-key", target),
            ("content-type", "application/json"),
        ];
        let response = cluster
            .client(1)
            .request(method, target, &headers, body.as_bytes());
        response.expect("a response")
    };
    let write_once = |cluster: &DevCluster| {
        for (user, expected) in [("ann", 1), ("root", 2)] {
            let added = send(cluster, user, "POST", "/v1/counters/n/add", r#"{"by": 1}"#);
            assert_eq!(added.done()["value"], expected);
        }
        // Only the recorded response lets this deletion succeed twice.
        assert!(send(cluster, "root", "DELETE", "/v1/roles/spare", "").status < 300);
    };
    let root = "--user root:secret";
    run(&first, &format!("role set spare --readwrite /spare {root}")).succeeds();
    write_once(&first);
    assert_eq!(
        send(&first, "ann", "GET", "/v1/standby/retries", "").status,
        403
    );
    let from = format!("--from {} --from-user root:secret", first.endpoints());
    run(&second, &format!("follow caucus --wait {from} {root}")).succeeds();
    run(&second, &format!("follow promote --yes {root}")).succeeds();
    write_once(&second);
}

#[test]
fn an_oversized_key_ends_the_watches_that_cover_it() {
    let Some(etcd) = plain_etcd(1) else { return };
    let (cluster, source) = (follower_of(&etcd, 1), etcd.api(0));
    let chained = new_cluster(1);
    follow_primary(&chained, &cluster);
    let watches = [&cluster, &chained]
        .map(|it| NdjsonMessages::open(&it.address(1), "/v1/watch?prefix=/app/"));
    let long = "k".repeat(5000);
    let revision = source.put(&key(0, &long), "1");
    for mut watch in watches {
        let end = watch.expect_next();
        assert_eq!(end["code"], "compacted", "{end}");
        assert_eq!(end["compact_revision"], revision + 1, "{end}");
    }
    let mut members = NdjsonMessages::open(&cluster.address(1), "/v1/members/g/watch");
    assert_eq!(members.expect_next()["event"], "members");
    source.put(&format!("/@member/g/{long}"), "1");
    assert_eq!(members.expect_next()["code"], "compacted");
}
