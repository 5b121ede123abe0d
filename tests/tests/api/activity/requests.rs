//! Traffic, hot keys and slow requests, with failed nodes and with permissions.

use caucus_tests::json::{assert_fields, fields};
use caucus_tests::ports::zookeeper_address;
use caucus_tests::process::{freeze, run_at, send};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Request, SetData};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::rows;
use crate::auth::{enable_auth, request_as};

/// The key is `/etcd`.
fn etcd_put() -> Value {
    json!({ "key": "L2V0Y2Q=", "value": "c2VjcmV0" })
}

fn set_data(path: &str) -> Request {
    Request::SetData(SetData {
        path: path.to_owned(),
        ..SetData::default()
    })
}

fn zookeeper(cluster: &DevCluster, node: u32) -> (Runtime, Client) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().expect("a runtime");
    let address = zookeeper_address(&cluster.address(node)).to_string();
    let client = runtime.block_on(Client::open(&address, 40_000));
    (runtime, client.expect("a session"))
}

fn is_positive(value: &Value) -> bool {
    value.as_f64().is_some_and(|value| value > 0.0)
}

#[test]
fn traffic_and_hot_keys_cover_all_nodes_and_protocols() {
    let cluster = DevCluster::start(Options::nodes(3));
    let (mut http, mut etcd) = (cluster.client(1), cluster.client(2));
    let (runtime, mut session) = zookeeper(&cluster, 3);
    let protocols = ["http", "etcd", "zookeeper"];
    let traffic = wait_for("a history and a hot key", LIMIT, || {
        (0..20).for_each(|_| _ = http.get("/v1/kv/hot"));
        etcd.post("/v3/kv/put", &etcd_put());
        runtime
            .block_on(session.call(set_data("/a")))
            .expect("a response");
        let traffic = http.get("/v1/traffic?window=3600&step=10&per_node").done();
        let last = traffic["history"].as_array()?.last()?;
        let is_timed = protocols
            .iter()
            .all(|name| is_positive(&last[name]["p99_ms"]));
        let is_hot = etcd.get("/v1/hot-keys?limit=1").done()["keys"][0]["key"] == "hot";
        (is_timed && is_hot && last["nodes"] == 3).then_some(traffic)
    });
    for (index, protocol) in protocols.into_iter().enumerate() {
        let node = &traffic["nodes"][index];
        assert!(
            is_positive(&node["current"][protocol]["requests_per_s"]),
            "{node}"
        );
        assert_eq!(node["current"][protocol], traffic["current"][protocol]);
        assert_eq!(node["current"][protocol], node["current"]["total"]);
        assert!(is_positive(&node["history"][0]["time_ms"]), "{node}");
        assert!(node["cpu_cores"].is_number(), "{node}");
        assert!(node["memory_bytes"].as_u64() > Some(1 << 20), "{node}");
    }
    wait_until("the size of unflushed data", LIMIT, || {
        let groups = http.get("/v1/top").done();
        let mut groups = groups.as_array().into_iter().flatten();
        groups.any(|group| is_positive(&group["bytes"]))
    });
    assert_eq!(
        fields(&http.get("/v1/traffic?node=2").done()["nodes"], "node"),
        [2]
    );
    http.get("/v1/traffic?node=9")
        .assert_problem(404, "node_not_found");
    http.get("/v1/traffic?step=0")
        .assert_problem(400, "bad_query_value");
}

#[test]
fn slow_requests_and_missing_nodes_are_reported_without_a_quorum() {
    let options = Options::nodes(3)
        .set("log.slow_request_ms=300")
        .set("node.name=rack");
    let mut cluster = DevCluster::start(options);
    let mut node = cluster.client(1);
    node.post("/v1/locks/a/acquire", &json!({ "ttl": 600 }))
        .done();
    let waited = node.post("/v1/locks/a/acquire", &json!({ "ttl": 600, "wait": 2 }));
    waited.assert_problem(409, "not_acquired");
    let slow = rows(&cluster, 1, "/v1/slow-requests", "requests");
    assert!(
        slow.iter()
            .all(|request| request["took_ms"].as_u64() < Some(2000)),
        "{slow:?}"
    );

    let (runtime, mut session) = zookeeper(&cluster, 1);
    cluster.kill(3);
    freeze(cluster.pid(2));
    session.enqueue(set_data("/znode"));
    runtime
        .block_on(session.flush())
        .expect("the request is sent");
    let _pending = cluster
        .client(1)
        .post_in_background("/v3/kv/put", etcd_put());
    assert!(
        node.put("/v1/kv/%2Fhttp?timeout=1", &json!("secret"))
            .status
            >= 500
    );
    responses_are_partial(&cluster);
    send(cluster.pid(2), Signal::CONT);

    for (protocol, operation, key) in [
        ("http", "PUT /v1/kv/{key}", "/http"),
        ("etcd", "Put", "/etcd"),
        ("zookeeper", "setData", "/znode"),
    ] {
        let request = wait_for(operation, LIMIT, || {
            let slow = rows(&cluster, 2, "/v1/slow-requests", "requests");
            slow.into_iter()
                .find(|request| request["operation"] == operation)
        });
        assert_fields(&request, &json!({ "node": 1, "protocol": protocol }));
        assert!(
            request["key"]
                .as_str()
                .is_some_and(|shown| shown.ends_with(key)),
            "{request}"
        );
        assert!(!request.to_string().contains("secret"), "{request}");
        let detail = request["detail"].as_str().unwrap_or_default();
        let is_explained = detail.contains(" at node ") || detail.contains("backoff");
        assert!(is_explained || protocol != "zookeeper", "{request}");
    }
    wait_until("the event of the resumed node", LIMIT, || {
        !rows(&cluster, 1, "/v1/events?kind=node_up&node=2", "events").is_empty()
    });
    wait_until("the log line that names the etcd call", LIMIT, || {
        cluster.log_output(1).contains(r#"call="Put""#)
    });
    cluster.revive(3);
    permissions_hide_keys_and_users(&mut cluster);
}

/// Node 2 is frozen, node 3 is dead, and an HTTP request has just failed.
fn responses_are_partial(cluster: &DevCluster) {
    let missing = json!([
        { "node": 2, "name": "rack", "reason": "timeout" },
        { "node": 3, "name": "rack", "reason": "unreachable" },
    ]);
    let mut node = cluster.client(1);
    let responses = ["traffic", "hot-keys", "slow-requests", "events"]
        .map(|route| node.get(&format!("/v1/{route}")).done());
    for response in &responses {
        assert_eq!(response["missing"], missing);
    }
    for by in ["key", "directory"] {
        let top = run_at(
            &format!("http://{}", cluster.address(1)),
            &format!("top --by {by}"),
        );
        top.assert_stderr(0, &["node 2 did not report", "node 3 did not report"]);
    }
    assert!(is_positive(
        &responses[0]["current"]["http"]["errors_per_s"]
    ));
    assert_eq!(
        fields(&node.get("/v1/node-names").done()["nodes"], "name"),
        ["rack"; 3]
    );
    assert_eq!(node.get("/v1/auth/permissions").done()["duty"], "admin");
    wait_until("the event of the frozen node", LIMIT, || {
        !rows(cluster, 1, "/v1/events?kind=node_down&node=2", "events").is_empty()
    });
}

fn permissions_hide_keys_and_users(cluster: &mut DevCluster) {
    let endpoint = format!("http://{}", cluster.address(1));
    cluster.await_ready(1);
    run_at(&endpoint, "role set viewer --read /http --duty status").succeeds();
    run_at(&endpoint, "user set ann --roles viewer --new-password pw").succeeds();
    enable_auth(&endpoint);
    cluster.kill(3);
    // The placement leader waits for the dead node's acknowledgement, for longer than an ordinary attempt lasts.
    run_at(&endpoint, "role set unused --user root:secret --timeout 15").succeeds();
    let get = |user, target| {
        request_as(&mut cluster.client(1), user, ("GET", target), &Value::Null).done()
    };
    let expected = json!({
        "enabled": true, "user": "ann", "roles": ["viewer"], "duty": "status", "privileges": [],
        "permissions": [{ "access": "read", "prefix": "/http" }],
    });
    assert_eq!(get("ann:pw", "/v1/auth/permissions"), expected);
    assert_eq!(
        get("root:secret", "/v1/auth/permissions")["permissions"][0]["prefix"],
        ""
    );

    freeze(cluster.pid(2));
    let put = request_as(
        &mut cluster.client(1),
        "root:secret",
        ("PUT", "/v1/kv/private?timeout=1"),
        &json!(1),
    );
    assert!(put.status >= 500, "{}", put.text());
    let [of_root, of_ann] =
        ["root:secret", "ann:pw"].map(|user| get(user, "/v1/slow-requests?node=1"));
    send(cluster.pid(2), Signal::CONT);
    assert_fields(
        &of_root["requests"][0],
        &json!({ "key": "private", "user": "root", "failed": true }),
    );
    assert_eq!(of_ann["requests"][0]["key_hidden"], true);
    let text = of_ann.to_string();
    assert!(text.contains("/http"), "{text}");
    for hidden in ["private", "root", "/etcd", "/znode"] {
        assert!(!text.contains(hidden), "{text}");
    }
}
