//! A refused request of a recipe leaves no key and no lease. Each check follows its response without a wait.

use std::time::Duration;

use caucus_tests::http::{Client, Connection};
use caucus_tests::json::count;
use caucus_tests::wait::{LIMIT, Stopwatch, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

#[test]
fn refused_requests_leave_no_key_or_lease() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    caucus_tests::parts!(
        locks_and_elections(&mut client),
        a_retry_inherits_the_cleanup(&cluster, &mut client),
        a_barrier_party_with_an_idempotency_key(&mut client),
        a_departure_is_not_reported_as_not_applied(&cluster, &mut client),
        etcd_locks_and_elections(&mut client),
        a_refusal_does_not_deny_an_earlier_step(&mut client),
    );
}

/// Returns the number of keys with a prefix, and the number of all leases.
fn keys_and_leases(client: &mut Client, prefix: &str) -> (usize, usize) {
    let keys = kv::list(client, prefix).len();
    (keys, count(&client.get("/v1/leases").done()["leases"]))
}

fn locks_and_elections(client: &mut Client) {
    let (lock, election) = ("/v1/locks/a/acquire", "/v1/elections/a/campaign");
    client
        .post(lock, &json!({"ttl": 600, "kind": "write"}))
        .done();
    client.post(election, &json!({"ttl": 600})).done();
    for wait in [0.0, 0.05] {
        for (target, mut body, code) in [
            (lock, json!({"kind": "read"}), "not_acquired"),
            (lock, json!({"kind": "mutex"}), "other_kind"),
            (election, json!({}), "not_acquired"),
        ] {
            body["wait"] = wait.into();
            let stopwatch = Stopwatch::start();
            assert_eq!(client.post(target, &body).problem_code(), code);
            let waited = stopwatch.elapsed().as_secs_f64();
            let prefix = if target == lock {
                "/@lock/"
            } else {
                "/@election/"
            };
            assert_eq!(keys_and_leases(client, prefix), (1, 2), "{body}");
            assert!(code == "other_kind" || waited >= wait, "{body}: {waited}");
        }
    }
}

/// Two requests wait under one lease. The first one no longer removes the entry, so the second one must.
fn a_retry_inherits_the_cleanup(cluster: &DevCluster, client: &mut Client) {
    let target = "/v1/locks/b/acquire";
    client.post(target, &json!({"ttl": 600})).done();
    let lease = client.post("/v1/leases", &json!({"ttl": 600})).done()["lease"].clone();
    let body = |wait: f64| json!({"lease": lease, "wait": wait});
    let mut first = Connection::open(&cluster.address(1)).expect("a connection");
    let sent = first.send("POST", target, &[], body(60.0).to_string().as_bytes());
    sent.expect("failed to send the request");
    let waiters = |client: &mut Client| count(&client.get("/v1/locks/b").done()["waiters"]);
    wait_until("the waiter", LIMIT, || waiters(client) == 1);
    let before = kv::list(client, "/@lock/b/");
    assert_eq!(
        client.post(target, &body(0.0)).problem_code(),
        "not_acquired"
    );
    let after = kv::list(client, "/@lock/b/");
    assert_eq!(before, after, "a request without a wait changes nothing");
    assert_eq!(
        client.post(target, &body(0.05)).problem_code(),
        "not_acquired"
    );
    assert_eq!(waiters(client), 0);
}

fn a_barrier_party_with_an_idempotency_key(client: &mut Client) {
    let before = keys_and_leases(client, "/@barrier/a/");
    let request = ("POST", "/v1/barriers/a/enter");
    let late = client.send_as("a", request, &json!({"parties": 2, "wait": 0.05}));
    assert_eq!(late.problem_code(), "not_acquired");
    assert_eq!(keys_and_leases(client, "/@barrier/a/"), before);
    // A party that starts the round is never refused, however short its wait.
    let last = json!({"parties": 1, "wait": 0, "ttl": 600});
    client.post(request.1, &last).done();
}

fn a_departure_is_not_reported_as_not_applied(cluster: &DevCluster, client: &mut Client) {
    let (target, body) = ("/v1/barriers/b/enter", json!({"parties": 2, "ttl": 600}));
    let other = cluster.client(1).post_in_background(target, body.clone());
    let party = client.post(target, &body).done();
    other.recv_timeout(LIMIT).expect("a response").done();
    let leave = json!({"key": party["key"], "token": party["token"], "wait": 0});
    let late = client.post("/v1/barriers/b/leave", &leave);
    assert_eq!(late.problem_code(), "not_acquired");
    assert_eq!(late.json()["outcome"], "unknown");
    assert_eq!(late.json()["title"], "the wait timed out");
    assert_eq!(client.get("/v1/barriers/b").done()["parties"], 1);
}

/// Only the first request advances the revision before its body is refused.
fn a_refusal_does_not_deny_an_earlier_step(client: &mut Client) {
    for has_changed in [true, false] {
        let refused = client.post("/v1/restore?zxids_up_to=5000000", &json!({}));
        assert_eq!(refused.problem_code(), "invalid_request");
        assert_eq!(refused.json()["outcome"] == "unknown", has_changed);
    }
}

/// The requests name no lease, so the server grants one for each.
fn etcd_locks_and_elections(client: &mut Client) {
    const TIMEOUT: Duration = Duration::from_millis(300);
    let timeout = format!("{}m", TIMEOUT.as_millis());
    let headers = [("grpc-metadata-grpc-timeout", &timeout[..])];
    // The name is `/etcd/a`.
    let name = json!({"name": "L2V0Y2QvYQ=="});
    client.post("/v3/lock/lock", &name).done();
    let before = keys_and_leases(client, "/etcd/a/");
    for target in ["/v3/lock/lock", "/v3/election/campaign"] {
        let stopwatch = Stopwatch::start();
        let late = client.request("POST", target, &headers, name.to_string().as_bytes());
        let late: Value = late.expect("the node responds").json();
        assert!(stopwatch.elapsed() >= TIMEOUT);
        assert_eq!(late["message"], "context deadline exceeded", "{late}");
        assert_eq!(keys_and_leases(client, "/etcd/a/"), before, "{target}");
    }
    let stranger = json!({"leader": {"key": "eA==", "rev": "1"}});
    let refused = client.post("/v3/election/proclaim", &stranger).json();
    assert_eq!(refused["message"], "election: not leader", "{refused}");
    assert_eq!(keys_and_leases(client, "/etcd/a/"), before);
}
