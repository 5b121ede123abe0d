//! End-to-end tests of topics over HTTP, including node failures.

use caucus_tests::http::Client;
use caucus_tests::json::{assert_fields, count};
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};
use std::collections::BTreeMap;

fn batch(values: impl IntoIterator<Item = Value>) -> Value {
    let messages: Vec<Value> = values
        .into_iter()
        .map(|value| json!({ "value": value }))
        .collect();
    json!({ "messages": messages })
}

fn publish(client: &mut Client, topic: &str, values: impl IntoIterator<Item = Value>) -> Value {
    client
        .post(&format!("/v1/topics/{topic}/messages"), &batch(values))
        .done()
}

#[test]
fn topics_keep_messages_in_order() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    caucus_tests::parts!(
        pages(&cluster, &mut client),
        retention(&mut client),
        consumers(&mut client),
        shared(&cluster, &mut client),
        bad_input(&mut client),
    );
}

fn pages(cluster: &DevCluster, client: &mut Client) {
    let mut live = NdjsonMessages::open(&cluster.address(2), "/v1/topics/t/subscribe?from=last");
    let first = publish(client, "t", (0..5).map(|n| json!(n)));
    assert_fields(&first, &json!({"first": 0, "last": 4}));
    let headers = [("content-type", "text/plain")];
    let one = client.request("POST", "/v1/topics/t/message?key=k", &headers, b"hello");
    assert_eq!(one.expect("the node responds").done()["first"], json!(5));
    for n in 0..5 {
        let message = live.expect_next();
        assert_fields(&message, &json!({"offset": n, "value": n}));
    }
    let message = live.expect_next();
    assert_fields(&message, &json!({"key": "k", "value": "hello"}));
    let page = client.get("/v1/topics/t/messages?from=3&limit=2").done();
    assert_eq!(page["messages"][0]["offset"], json!(3));
    assert_fields(&page, &json!({"after": 5, "next": 6}));
    let keyed = client.get("/v1/topics/t/messages?key=k").done();
    assert_eq!(count(&keyed["messages"]), 1);
    // A subscriber that reconnects resumes after the last message that it received.
    let mut back = NdjsonMessages::open_after(
        &cluster.address(3),
        "/v1/topics/t/subscribe?from=first",
        Some(3),
    );
    assert_eq!(back.expect_next()["offset"], json!(4));
    let publish = ("POST", "/v1/topics/t/messages");
    let mut once = || {
        let sent = client.send_as("once", publish, &batch([json!("x")]));
        sent.done()["first"].clone()
    };
    assert_eq!((once(), once()), (json!(6), json!(6)));
    assert_eq!(client.get("/v1/topics/t").done()["next"], json!(7));
    assert_eq!(client.get("/v1/topics").done()["topics"], json!(["t"]));
}

fn retention(client: &mut Client) {
    let retention = json!({"retention": {"messages_max": 30}});
    client.put("/v1/topics/r", &retention).done();
    for _ in 0..20 {
        publish(client, "r", (0..10).map(|n| json!(n)));
    }
    publish(client, "r", [json!("more")]);
    // Retention runs in the background, and moves the first offset until the topic is within its limit.
    wait_until("retention to remove the excess messages", LIMIT, || {
        let shown = client.get("/v1/topics/r").done();
        let (first, next) = (shown["first"].as_u64(), shown["next"].as_u64());
        next.unwrap_or(0) - first.unwrap_or(0) <= 30
    });
    let gone = client.get("/v1/topics/r/messages?from=0");
    gone.assert_problem(410, "offset_gone");
    let page = client
        .get("/v1/topics/r/messages?from=first&limit=1")
        .done();
    let shown = client.get("/v1/topics/r").done();
    assert_eq!(page["messages"][0]["offset"], shown["first"]);
    client.delete("/v1/topics/r").done();
    assert_eq!(client.get("/v1/topics/r").done()["next"], json!(0));
}

fn consumers(client: &mut Client) {
    publish(client, "c", (0..10).map(|n| json!(n)));
    let base = "/v1/topics/c/consumers/app";
    let made = client.put(base, &json!({"from": "first"})).done();
    assert_eq!(made["lag"], json!(10));
    let twice = client.put(base, &json!({}));
    assert_eq!(twice.problem_code(), "exists");
    let page = client.get(&format!("{base}/messages?limit=4")).done();
    assert_eq!(count(&page["messages"]), 4);
    let acked = client
        .post(&format!("{base}/ack"), &json!({"offset": 3}))
        .done();
    assert_eq!(acked["acked"], json!(4));
    assert_eq!(
        client.get(&format!("{base}/messages")).done()["messages"][0]["offset"],
        json!(4)
    );
    assert_eq!(client.get(base).done()["lag"], json!(6));
    let beyond = client.post(&format!("{base}/ack"), &json!({"offset": 10}));
    beyond.assert_problem(400, "beyond_end");
    let behind = client.post(&format!("{base}/ack"), &json!({"offset": 1}));
    assert_eq!(behind.problem_code(), "acknowledged");
    client
        .post(&format!("{base}/seek"), &json!({"offset": 2}))
        .done();
    assert_eq!(client.get(base).done()["acked"], json!(2));
    client.delete(base).done();
    assert_eq!(client.get(base).problem_code(), "no_consumer");
}

/// Each message is delivered to one member. A message that is not acknowledged in time is redelivered to another
/// member.
fn shared(cluster: &DevCluster, client: &mut Client) {
    publish(client, "s", (0..40).map(|n| json!(n)));
    let base = "/v1/topics/s/consumers/workers";
    client.put(base, &json!({"shared": true})).done();
    let fetch = json!({"member": "lost", "count": 5, "visible": 0.5});
    let lost = client.post(&format!("{base}/fetch"), &fetch).done();
    assert_eq!(count(&lost["messages"]), 5);
    let members: Vec<_> = (0..3)
        .map(|n| {
            let mut client = cluster.client(n % 3 + 1);
            std::thread::spawn(move || {
                let mut seen = Vec::new();
                loop {
                    let request =
                        json!({"member": format!("m{n}"), "count": 4, "visible": 30, "wait": 2});
                    let got = client.post("/v1/topics/s/consumers/workers/fetch", &request);
                    if got.is_retryable() {
                        continue;
                    }
                    let got = got.done();
                    let messages = got["messages"].as_array().expect("messages").clone();
                    let (Some(first), Some(last)) = (messages.first(), messages.last()) else {
                        return seen;
                    };
                    let range = json!({"from": first["offset"], "to": last["offset"]});
                    let target = "/v1/topics/s/consumers/workers/ack";
                    wait_until("the acknowledgement to succeed", LIMIT, || {
                        client.post(target, &range).status == 200
                    });
                    seen.extend(messages.iter().map(|m| {
                        (
                            m["offset"].as_u64().expect("an offset"),
                            got["times"].as_u64(),
                        )
                    }));
                }
            })
        })
        .collect();
    let mut seen: Vec<(u64, Option<u64>)> = members
        .into_iter()
        .flat_map(|m| m.join().expect("a member"))
        .collect();
    seen.sort_unstable();
    let offsets: Vec<u64> = seen.iter().map(|(offset, _)| *offset).collect();
    assert_eq!(
        offsets,
        (0..40).collect::<Vec<u64>>(),
        "each message is delivered once"
    );
    assert!(
        seen[..5].iter().all(|(_, times)| *times == Some(2)),
        "{seen:?}"
    );
    let shown = client.get(base).done();
    assert_fields(&shown, &json!({"acked": 40, "pending": 0, "lag": 0}));
}

fn bad_input(client: &mut Client) {
    for (method, target, body) in [
        ("POST", "/v1/topics/b/messages", json!({"messages": []})),
        (
            "POST",
            "/v1/topics/b/messages",
            json!({"messages": [{"key": "k"}]}),
        ),
        (
            "POST",
            "/v1/topics/b/messages",
            json!({"messages": vec![json!({"value": 1}); 1001]}),
        ),
        ("GET", "/v1/topics/b/messages?from=x", Value::Null),
        ("GET", "/v1/topics/b/messages?from=7", Value::Null),
        ("PUT", "/v1/topics/b", json!({"retention": {"messages": 1}})),
        ("PUT", "/v1/topics/b/consumers/x", json!({"from": 9})),
    ] {
        let refused = client.send(method, target, &body);
        assert_eq!(refused.status, 400, "{target}: {}", refused.text());
    }
    client
        .put("/v1/topics/b/consumers/x", &json!({"shared": true}))
        .done();
    for (what, body) in [
        ("ack", json!({})),
        ("ack", json!({"offset": 1, "from": 1})),
        ("fetch", json!({"member": "m", "count": 0})),
        ("fetch", json!({"member": "m", "visible": 0})),
        ("fetch", json!({"member": ""})),
        ("seek", json!({"offset": 3})),
    ] {
        let target = format!("/v1/topics/b/consumers/x/{what}");
        let refused = client.post(&target, &body);
        assert_eq!(refused.status, 400, "{what}: {}", refused.text());
    }
    let none = client.get("/v1/topics/b/consumers/y/messages");
    assert_eq!(none.problem_code(), "no_consumer");
}

/// Publishes to one topic through all nodes while nodes are killed. Each acknowledged message is stored once, at its
/// reported offset, without gaps. A subscriber that reconnects receives each message once, in order.
#[test]
fn messages_survive_node_failures() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let publishers: Vec<_> = (0..4)
        .map(|n| {
            let mut clients: Vec<Client> =
                cluster.nodes().map(|node| cluster.client(node)).collect();
            std::thread::spawn(move || {
                let mut published = BTreeMap::new();
                for turn in 0..25 {
                    let values: Vec<Value> =
                        (0..3).map(|m| json!(format!("{n}-{turn}-{m}"))).collect();
                    let body = batch(values.clone());
                    let name = format!("{n}-{turn}");
                    let publish = ("POST", "/v1/topics/f/messages");
                    let first = wait_for("the publish to succeed", LIMIT, || {
                        let at = (n + turn) % clients.len();
                        clients.rotate_left(1);
                        let sent = clients[at].try_send_as(Some(&name), publish, &body);
                        let sent = sent.ok().filter(|sent| sent.status == 201)?;
                        sent.json()["first"].as_u64()
                    });
                    published.extend((first..).zip(values));
                }
                published
            })
        })
        .collect();
    let mut read = Vec::new();
    let mut last = None;
    for node in [1, 2] {
        cluster.kill(node);
        let mut stream = NdjsonMessages::open_after(
            &cluster.address(3),
            "/v1/topics/f/subscribe?from=first",
            last,
        );
        for _ in 0..30 {
            let message = stream.expect_next();
            last = message["offset"].as_u64();
            read.push(message);
        }
        cluster.revive(node);
    }
    let mut published: BTreeMap<u64, Value> = BTreeMap::new();
    for publisher in publishers {
        published.extend(publisher.join().expect("a publisher"));
    }
    assert_eq!(published.len(), 300, "each message has a unique offset");
    assert_eq!(
        published.keys().copied().collect::<Vec<u64>>(),
        (0..300).collect::<Vec<u64>>()
    );
    let mut stream = NdjsonMessages::open_after(
        &cluster.address(1),
        "/v1/topics/f/subscribe?from=first",
        last,
    );
    while read.len() < 300 {
        read.push(stream.expect_next());
    }
    for (at, message) in read.iter().enumerate() {
        assert_eq!(message["offset"], json!(at), "{message}");
        assert_eq!(message["value"], published[&(at as u64)], "{message}");
    }
}
