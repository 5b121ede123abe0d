//! End-to-end tests of services, members, barriers and counters over HTTP.

mod options;

use caucus_tests::http::Client;
use caucus_tests::json::{assert_fields, count, fields};
use caucus_tests::process::run_at;
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

#[test]
fn service_instance_lifecycle() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    let mut seen = NdjsonMessages::open(&cluster.address(2), "/v1/services/web/watch");
    assert_eq!(seen.expect_next()["instances"], json!([]));
    let one = json!({
        "address": "10.0.0.1", "port": 80, "tags": ["blue"], "metadata": {"zone": "a"},
        "ttl": 3, "critical_after": 2,
    });
    client.put("/v1/services/web/one", &one).done();
    let two = json!({"address": "10.0.0.2", "port": 80, "ttl": 600});
    client.put("/v1/services/web/two", &two).done();
    let listed = client.get("/v1/services/web").done();
    assert_eq!(listed["instances"][0]["status"], "passing", "{listed}");
    assert_eq!(listed["instances"][1]["id"], "two");
    let tagged = client.get("/v1/services/web?tag=blue").done();
    assert_eq!(count(&tagged["instances"]), 1);
    let beat =
        |client: &mut Client, body: Value| client.post("/v1/services/web/one/heartbeat", &body);
    for _ in 0..20 {
        beat(&mut client, json!({})).done();
    }
    beat(&mut client, json!({"status": "warning", "note": "slow"})).done();
    let found = client.get("/v1/services/web/one").done();
    assert_fields(&found, &json!({"status": "warning", "note": "slow"}));
    beat(
        &mut client,
        json!({"status": "critical", "note": "disk full"}),
    )
    .done();
    let found = client.get("/v1/services/web/one").done();
    assert_fields(&found, &json!({"status": "critical", "note": "disk full"}));
    let healthy = client.get("/v1/services/web?healthy").done();
    assert_eq!(count(&healthy["instances"]), 1, "{healthy}");
    beat(&mut client, json!({"status": "passing"})).done();
    turns_critical_then_expires(&mut seen);
    assert_eq!(
        beat(&mut client, json!({})).problem_code(),
        "instance_not_found"
    );
    let two = "/v1/services/web/two";
    client.delete(two).done();
    let again = client.delete(two);
    assert_eq!(again.problem_code(), "instance_not_found");
    assert_eq!(
        client.get("/v1/services/web").done()["instances"],
        json!([])
    );
    bad_instances(&mut client);
    undiscoverable_instances(&cluster, &mut client);
}

/// The HTTP API serves any name and address, so a registration that DNS cannot serve succeeds with warnings.
fn undiscoverable_instances(cluster: &DevCluster, client: &mut Client) {
    let register = |arguments: &str| {
        let command = format!("service register {arguments} --port 8080");
        run_at(&cluster.endpoints(), &command[..])
    };
    let warned = register("billing.eu one --address 127.0.0.7:8080");
    let name = "warning: DNS omits this service: its name contains a dot";
    let address = "warning: DNS and Prometheus omit this instance: its address includes a port";
    warned.assert_stderr(0, &[name, address]);
    let plain = register("billing one --address 127.0.0.7");
    assert_eq!((plain.stdout, &plain.stderr[..]), (warned.stdout, ""));
    let found = client.get("/v1/services/billing.eu/one").done();
    assert_eq!(found["address"], "127.0.0.7:8080");

    let body = json!({"address": "127.0.0.7", "port": 80, "tags": ["é\n"]});
    let response = client.put("/v1/services/billing/two", &body);
    let warning = response.header("caucus-warning").expect("a warning");
    assert!(warning.starts_with(r"DNS cannot select the tag `\u{e9}\n`"));
    assert_eq!(response.status, 204);

    let hidden = register("billing watch --address 127.0.0.7");
    hidden.assert_stderr(0, &["cannot be read alone"]);

    // The retry receives the recorded response, with both warnings.
    for _ in 0..2 {
        let response = client.send_as("warned", ("PUT", "/v1/services/billing.eu/two"), &body);
        let headers = response.headers.iter();
        assert_eq!(headers.filter(|it| it.0 == "caucus-warning").count(), 2);
    }
}

#[test]
fn a_watch_of_changes_sends_only_the_changed_instances() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    let mut send = |method: &str, path: &str, body: &serde_json::Value| {
        let path = format!("/v1/services/web/{path}");
        assert_eq!(client.send(method, &path, body).status, 204);
    };
    let instance = json!({"address": "127.0.0.1", "port": 80, "ttl": 600});
    send("PUT", "one", &instance);
    let mut seen = NdjsonMessages::open(&cluster.address(1), "/v1/services/web/watch?changes");
    assert_eq!(seen.expect_next()["event"], "instances");
    send("PUT", "two", &instance);
    send("POST", "one/heartbeat", &json!({"status": "warning"}));
    for (id, status) in [("two", "passing"), ("one", "warning")] {
        let message = seen.expect_next();
        assert_eq!(message["event"], "changed");
        assert_eq!(count(&message["instances"]), 1);
        assert_eq!(message["instances"][0]["id"], id);
        assert_eq!(message["instances"][0]["status"], status);
    }
    assert_eq!(client.delete("/v1/services/web/one").status, 204);
    let message = seen.expect_next();
    assert_eq!(message["instances"], json!([]));
    assert_eq!(message["removed"], json!(["one"]));
}

/// Without heartbeats, an instance first becomes critical and is then removed.
fn turns_critical_then_expires(seen: &mut NdjsonMessages) {
    let statuses = |seen: &mut NdjsonMessages| {
        let message = seen.expect_next();
        let instances = message["instances"].as_array().expect("instances").clone();
        let one = instances
            .into_iter()
            .find(|instance| instance["id"] == "one");
        one.map(|one| one["status"].as_str().expect("a status").to_owned())
    };
    let mut last = Some(String::new());
    let mut order = Vec::new();
    while last.is_some() {
        let next = statuses(seen);
        if next != last {
            order.push(next.clone().unwrap_or("gone".to_owned()));
        }
        last = next;
        if order.len() == 1 && last.is_none() {
            // This message predates the registration.
            order.clear();
            last = Some(String::new());
        }
    }
    assert_eq!(
        order,
        [
            "passing", "warning", "critical", "passing", "critical", "gone"
        ]
    );
}

fn bad_instances(client: &mut Client) {
    for bad in [
        json!({"address": "a"}),
        json!({"address": "", "port": 1}),
        json!({"address": "a", "port": 70000}),
        json!({"address": "a", "port": 1, "ttl": 0}),
        json!({"address": "a", "port": 1, "ttl": 1, "check": {"tcp": 1, "interval": 1}}),
        json!({"address": "a", "port": 1, "check": {"interval": 1}}),
        json!({"address": "a", "port": 1, "check": {"http": "x", "interval": 1}}),
        json!({"address": "a", "port": 1, "check": {"tcp": 1, "interval": 0}}),
        json!({"address": "http://a", "port": 1, "check": {"tcp": 1, "interval": 1}}),
        json!({"address": "127.0.0.1:80", "port": 1, "check": {"tcp": 1, "interval": 1}}),
        json!({"address": " a", "port": 1, "check": {"tcp": 1, "interval": 1}}),
    ] {
        let refused = client.put("/v1/services/web/bad", &bad);
        assert_eq!(refused.status, 400, "{bad}: {}", refused.text());
    }
}

/// Responds to every request with the current `status` until the process exits. Returns the port.
fn serve(status: Arc<AtomicU16>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { continue };
            _ = stream.read(&mut [0; 1024]);
            let status = status.load(Ordering::Relaxed);
            _ = write!(stream, "HTTP/1.1 {status} \r\ncontent-length: 0\r\n\r\n");
        }
    });
    port
}

/// The nodes run health checks, and the checks continue after the checking node is killed.
#[test]
fn health_checks_survive_node_failure() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(3);
    let responses = Arc::new(AtomicU16::new(200));
    let port = serve(responses.clone());
    let closed = {
        let unused = TcpListener::bind("127.0.0.1:0").expect("a port");
        unused.local_addr().expect("an address").port()
    };
    let check = |check: Value| json!({"address": "127.0.0.1", "port": port, "check": check});
    let checks = [
        ("http", check(json!({"http": "/health", "interval": 1}))),
        ("tcp", check(json!({"tcp": port, "interval": 1}))),
        ("closed", check(json!({"tcp": closed, "interval": 1}))),
    ];
    for (id, body) in &checks {
        client
            .put(&format!("/v1/services/checked/{id}"), body)
            .done();
    }
    // `why` is the text that the instance's note must contain.
    let mut becomes = |id: &str, status: &str, why: &str| {
        wait_until(&format!("{id} is {status}: {why}"), LIMIT, || {
            let target = format!("/v1/services/checked/{id}");
            let found = client.get(&target);
            let note = |found: &Value| found["note"].as_str().is_some_and(|n| n.contains(why));
            found.status == 200 && found.json()["status"] == status && note(&found.json())
        });
    };
    becomes("http", "passing", "HTTP 200");
    becomes("tcp", "passing", "connected");
    becomes("closed", "critical", "refused");
    responses.store(429, Ordering::Relaxed);
    becomes("http", "warning", "HTTP 429");
    responses.store(302, Ordering::Relaxed);
    becomes("http", "critical", "HTTP 302");
    responses.store(503, Ordering::Relaxed);
    becomes("http", "critical", "HTTP 503");
    for (node, status, name) in [(1, 200, "passing"), (2, 429, "warning")] {
        cluster.kill(node);
        responses.store(status, Ordering::Relaxed);
        becomes("http", name, "HTTP");
        cluster.revive(node);
    }
}

#[test]
fn a_new_registration_does_not_wait_for_the_interval_of_the_previous_one() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    let port = serve(Arc::new(AtomicU16::new(200)));
    let check = json!({"tcp": port, "interval": 3600});
    let body = json!({"address": "127.0.0.1", "port": port, "check": check, "status": "critical"});
    for _ in 0..2 {
        client.put("/v1/services/web/one", &body).done();
        wait_until("the registration to be checked", LIMIT, || {
            client.get("/v1/services/web/one").done()["status"] == "passing"
        });
    }
}

#[test]
fn members_join_in_order() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    let mut seen = NdjsonMessages::open(&cluster.address(3), "/v1/members/db/watch");
    assert_eq!(seen.expect_next()["members"], json!([]));
    let mut joined = Vec::new();
    for n in 0..3 {
        let body = json!({"ttl": 30, "id": format!("m{n}"), "metadata": {"n": n}});
        let response = cluster.client(n % 3 + 1).post("/v1/members/db", &body);
        assert_eq!(response.status, 201, "{}", response.text());
        joined.push(response.json());
        let message = seen.expect_next();
        assert_eq!(
            (&message["event"], &message["metadata"]["n"]),
            (&json!("joined"), &json!(n))
        );
    }
    let twice = json!({"id": "m0"});
    let twice = client.post("/v1/members/db", &twice);
    assert_eq!(twice.problem_code(), "exists");
    let listed = client.get("/v1/members/db").done();
    let ids = fields(&listed["members"], "id");
    assert_eq!(ids, [&json!("m0"), &json!("m1"), &json!("m2")]);
    client
        .put("/v1/members/db/m1", &json!({"metadata": "new"}))
        .done();
    let message = seen.expect_next();
    assert_fields(&message, &json!({"event": "changed", "metadata": "new"}));
    // The join revision belongs to a different member.
    let stale = format!("/v1/members/db/m1?joined={}", joined[0]["joined"]);
    let stale = client.delete(&stale);
    assert_eq!(stale.problem_code(), "member_not_found");
    client.delete("/v1/members/db/m1").done();
    assert_eq!(seen.expect_next()["event"], "left");
    member_expires(&mut client, &mut seen);
}

/// A member leaves when its TTL expires.
fn member_expires(client: &mut Client, seen: &mut NdjsonMessages) {
    let brief = client.post("/v1/members/db", &json!({"ttl": 1}));
    let brief = brief.json();
    assert_eq!(brief["id"], brief["lease"]);
    assert_eq!(seen.expect_next()["event"], "joined");
    let message = seen.expect_next();
    assert_fields(&message, &json!({"event": "left", "id": brief["id"]}));
    assert_eq!(client.get("/v1/members").done()["groups"], json!(["db"]));
    for bad in [
        json!({"ttl": 0}),
        json!({"id": ""}),
        json!({"lease": "1", "ttl": 1}),
        json!({"x": 1}),
    ] {
        let refused = client.post("/v1/members/db", &bad);
        assert_eq!(refused.status, 400, "{bad}: {}", refused.text());
    }
}

#[test]
fn barriers_and_counters() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    caucus_tests::parts!(
        single(&cluster, &mut client),
        double(&cluster, &mut client),
        counters(&cluster, &mut client),
    );
}

fn single(cluster: &DevCluster, client: &mut Client) {
    client.post("/v1/barriers/b/wait", &json!({})).done();
    client.put("/v1/barriers/b", &Value::Null).done();
    assert_eq!(client.get("/v1/barriers/b").done()["closed"], json!(true));
    let late = client.post("/v1/barriers/b/wait", &json!({"wait": 0.1}));
    assert_eq!(late.problem_code(), "not_acquired");
    let waiting: Vec<_> = (1..=3)
        .map(|node| {
            cluster
                .client(node)
                .post_in_background("/v1/barriers/b/wait", json!({"wait": 60}))
        })
        .collect();
    assert!(
        waiting
            .iter()
            .all(|responses| responses.try_recv().is_err())
    );
    client.delete("/v1/barriers/b").done();
    for responses in waiting {
        responses
            .recv_timeout(LIMIT)
            .expect("the waiter is released")
            .done();
    }
}

fn double(cluster: &DevCluster, client: &mut Client) {
    for _round in 0..2 {
        let body = json!({"parties": 3, "ttl": 30, "wait": 60});
        let target = "/v1/barriers/d/enter";
        let first: Vec<_> = (1..=2)
            .map(|node| {
                cluster
                    .client(node)
                    .post_in_background(target, body.clone())
            })
            .collect();
        wait_until("two parties to enter", LIMIT, || {
            client.get("/v1/barriers/d").done()["parties"] == json!(2)
        });
        assert!(first.iter().all(|responses| responses.try_recv().is_err()));
        let third = cluster.client(3).post_in_background(target, body.clone());
        let mut parties = Vec::new();
        for responses in first.iter().chain([&third]) {
            let entered = responses.recv_timeout(LIMIT).expect("the party enters");
            entered.done();
            parties.push(entered.json());
        }
        let begun = client.post(target, &body);
        assert_eq!(begun.problem_code(), "begun");
        let leave = "/v1/barriers/d/leave";
        let leaving: Vec<_> = parties[..2]
            .iter()
            .map(|party| cluster.client(1).post_in_background(leave, party.clone()))
            .collect();
        wait_until("one party to remain", LIMIT, || {
            client.get("/v1/barriers/d").done()["parties"] == json!(1)
        });
        assert!(
            leaving
                .iter()
                .all(|responses| responses.try_recv().is_err())
        );
        client.post(leave, &parties[2]).done();
        for responses in leaving {
            responses
                .recv_timeout(LIMIT)
                .expect("the party leaves")
                .done();
        }
        let again = client.post(leave, &parties[2]);
        assert_eq!(again.problem_code(), "not_held");
    }
    // A party that times out is not counted.
    let few = json!({"parties": 2, "wait": 0.2});
    let late = client.post("/v1/barriers/d/enter", &few);
    assert_eq!(late.problem_code(), "not_acquired");
    assert_eq!(client.get("/v1/barriers/d").done()["parties"], json!(0));
    let bad = client.post("/v1/barriers/d/enter", &json!({"parties": 0}));
    assert_eq!(bad.status, 400);
}

fn counters(cluster: &DevCluster, client: &mut Client) {
    // The numbers have no gaps, whichever client takes them.
    let takers: Vec<_> = (0..4)
        .map(|n| {
            let mut client = cluster.client(n % 3 + 1);
            std::thread::spawn(move || {
                let take = |_| {
                    let taken = client.post("/v1/counters/ids/next", &json!({}));
                    taken.done();
                    taken.json()["first"].as_u64().expect("a number")
                };
                (0..50).map(take).collect::<Vec<u64>>()
            })
        })
        .collect();
    let mut taken: Vec<u64> = takers
        .into_iter()
        .flat_map(|t| t.join().expect("a taker"))
        .collect();
    taken.sort_unstable();
    assert_eq!(taken, (1..=200).collect::<Vec<u64>>());
    let block = client
        .post("/v1/counters/ids/next", &json!({"count": 1000}))
        .json();
    assert_fields(&block, &json!({"first": 201, "last": 1200}));
    let added = client
        .post("/v1/counters/ids/add", &json!({"by": -200}))
        .json();
    assert_eq!(added["value"], json!(1000));
    let add = ("POST", "/v1/counters/ids/add");
    let mut once = || client.send_as("once", add, &json!({"by": 5})).json();
    assert_eq!(once()["value"], json!(1005));
    assert_eq!(once()["value"], json!(1005));
    client
        .put("/v1/counters/ids", &json!({"value": i64::MAX}))
        .done();
    let over = client.post("/v1/counters/ids/add", &json!({}));
    assert_eq!(over.problem_code(), "impossible");
    client.delete("/v1/counters/ids").done();
    let gone = wait_for("the counter", LIMIT, || {
        Some(client.get("/v1/counters/ids").done())
    });
    assert_eq!(gone["value"], json!(0));
    let bad = client.post("/v1/counters/ids/next", &json!({"count": 0}));
    assert_eq!(bad.status, 400);
}
