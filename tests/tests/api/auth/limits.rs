//! Per-user limits and per-prefix quotas.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, wait_for};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

use super::{enable_auth, request_as};

const WATCH: &str =
    "GET /v1/watch?prefix=/ HTTP/1.0\r\nhost: a\r\nauthorization: Basic YW5uOnB3\r\n\r\n";

#[test]
fn clients_can_recognize_limits() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    enable_auth(&endpoints);
    for args in [
        "quota set /app/ --bytes 1",
        "role set few --readwrite / --watches 1 --leases 1",
        "user set ann --roles few --new-password pw",
    ] {
        run_at(&endpoints, &format!("{args} --user root:secret")[..]).succeeds();
    }
    let node = &mut cluster.client(1);
    for (user, is_unlimited) in [("ann:pw", false), ("root:secret", true)] {
        let auth = request_as(node, user, ("GET", "/v1/auth"), &Value::Null).done();
        assert_eq!(auth["unlimited_watches"], is_unlimited);
    }
    let (grant, body) = (("POST", "/v1/leases"), json!({ "ttl": 1000 }));
    request_as(node, "ann:pw", grant, &body).done();
    for (route, text) in [
        (grant, "leases per node"),
        (("PUT", "/v1/kv/%2Fapp%2Fa"), "the quota allows at most"),
    ] {
        let problem = request_as(node, "ann:pw", route, &body).json();
        assert!(problem["detail"].to_string().contains(text), "{problem}");
    }
}

#[test]
fn role_limits_are_enforced() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    enable_auth(&endpoints);
    let as_root = |args: &str| run_at(&endpoints, &format!("{args} --user root:secret")[..]);
    as_root("role set few --readwrite / --watches 1 --leases 1").succeeds();
    as_root("user set ann --roles few --new-password pw").succeeds();
    let node = &mut cluster.client(1);

    let lease = json!({ "ttl": 1000 });
    let mut grant = |user| request_as(node, user, ("POST", "/v1/leases"), &lease);
    let first = grant("ann:pw").done();
    let second = grant("ann:pw");
    second.assert_problem(429, "limit_reached");
    assert_eq!(second.header("retry-after"), Some("1"));
    // Limits are per user.
    grant("root:secret").done();
    let id = first["lease"]
        .as_str()
        .expect("the response contains the lease id");
    as_root(&format!("lease revoke {id}")).succeeds();
    wait_for("the revoked lease to free its slot", LIMIT, || {
        (grant("ann:pw").status < 300).then_some(())
    });

    let watch = || {
        let mut stream =
            TcpStream::connect(cluster.address(1)).expect("failed to connect to the node");
        stream
            .write_all(WATCH.as_bytes())
            .expect("failed to send the request");
        let mut head = String::new();
        let mut stream = BufReader::new(stream);
        stream.read_line(&mut head).expect("the node responds");
        (stream, head)
    };
    let (first, head) = watch();
    assert!(head.contains("200"), "{head}");
    assert!(watch().1.contains("429"));
    let initial = ("GET", "/v1/watch?prefix=/&initial");
    request_as(node, "ann:pw", initial, &Value::Null).assert_problem(429, "limit_reached");
    drop(first);
    wait_for("the closed watch to free its slot", LIMIT, || {
        watch().1.contains("200").then_some(())
    });

    as_root("role set few --readwrite / --requests-per-s 1").succeeds();
    let node = &mut cluster.client(1);
    wait_for("the rate limit to reject a request", LIMIT, || {
        let read = request_as(node, "ann:pw", ("GET", "/v1/kv?prefix=/"), &Value::Null);
        (read.status == 429).then_some(())
    });
    let read = request_as(
        node,
        "root:secret",
        ("GET", "/v1/kv?prefix=/"),
        &Value::Null,
    );
    assert_eq!(read.status, 200, "{}", read.text());
    let shown = node.get("/metrics").text();
    for limit in ["requests", "watches", "leases"] {
        let line = format!("caucus_limits_refusals_total{{limit=\"{limit}\"}}");
        assert!(shown.contains(&line), "{line}");
    }
}

#[test]
fn prefix_quota_is_enforced() {
    let cluster = DevCluster::start(Options::nodes(3));
    let endpoints = cluster.endpoints();
    run_at(&endpoints, "quota set /app/ --keys 2 --bytes 1000").succeeds();
    let node = &mut cluster.client(2);
    let mut put = |key: &str, bytes: usize| {
        let value = "x".repeat(bytes);
        node.put(&format!("/v1/kv/%2Fapp%2F{key}"), &json!(value))
    };
    put("a", 10).done();
    // Nodes measure usage periodically, so the quota may be exceeded at first.
    let mut keys = 0;
    wait_for("the quota to reject a write", LIMIT, || {
        keys += 1;
        let response = put(&keys.to_string(), 10);
        (response.status == 429).then(|| response.assert_problem(429, "limit_reached"))
    });
    put("a", 9).done();
    put("a", 2000).assert_problem(429, "limit_reached");
    let text = [("content-type", "text/plain")];
    let append = "/v1/kv/%2Fapp%2Fa/append";
    let appended = cluster
        .client(1)
        .request("POST", append, &text, &[b'x'; 2000]);
    let appended = appended.expect("the node responds");
    appended.assert_problem(429, "limit_reached");
    run_at(&endpoints, "kv put /other/a 1").succeeds();

    // Each node caches its own count, and node 1 may still have the one from `quota set`.
    let shown = wait_for("node 1 to count the keys", LIMIT, || {
        let shown = run_at(&endpoints, "quota list -o json").json();
        (shown[0]["used"]["keys"].as_u64() >= Some(2)).then_some(shown)
    });
    let used = &shown[0]["used"];
    assert!(used["bytes"].as_u64() > Some(20), "{shown}");
    let delete = json!({ "then": [{ "delete": { "prefix": "/app/" } }] });
    cluster.client(1).post("/v1/txn", &delete).done();
    wait_for("the deletion to free quota", LIMIT, || {
        (put("b", 10).status < 300).then_some(())
    });
    run_at(&endpoints, "quota remove /app/").succeeds();
    for key in 0..5 {
        put(&key.to_string(), 1000).done();
    }
    run_at(&endpoints, "quota set /app/ --keys 0").fails(1, &["greater than 0"]);
}

#[test]
fn cost_limits_survive_a_rewrite_and_member_leases_count() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    enable_auth(&endpoints);
    let as_root = |args: &str| run_at(&endpoints, &format!("{args} --user root:secret")[..]);
    as_root("role set few --bytes-per-s 9000 --expensive-requests 2 --watches 1").succeeds();
    as_root("role set few --readwrite / --expensive-requests 0 --leases 1").succeeds();
    as_root("user set ann --roles few --new-password pw").succeeds();
    let node = &mut cluster.client(1);
    let role = request_as(node, "ann:pw", ("GET", "/v1/roles/few"), &Value::Null).done();
    assert_eq!(role["limits"], json!({ "leases": 1, "bytes_per_s": 9000 }));

    let (join, body) = (("POST", "/v1/members/a"), json!({ "id": "m", "ttl": 1000 }));
    let headers = [
        ("authorization", "Basic YW5uOnB3"),
        ("idempotency-key", "leave"),
    ];
    // The second removal is a retry, which leaves the new member and its lease in place.
    for _ in 0..2 {
        request_as(node, "ann:pw", join, &body).done();
        let left = node.request("DELETE", "/v1/members/a/m", &headers, b"");
        left.expect("the node responds").done();
    }
    request_as(node, "ann:pw", join, &body).assert_problem(429, "limit_reached");
}
