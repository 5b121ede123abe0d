//! A recreated object is a new object, and a reader of a topic learns of every gap.

use std::io::Write as _;
use std::net::TcpListener;

use caucus_tests::http::{Client, HttpResponse};
use caucus_tests::json::assert_fields;
use caucus_tests::stream::{NdjsonMessages, ResponseLines};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

fn publish(client: &mut Client, topic: &str, publications: usize, bytes: usize) {
    let (target, body) = (format!("/v1/topics/{topic}/message"), vec![b'a'; bytes]);
    for _ in 0..publications {
        send_text(client, "POST", &target, &body).done();
    }
}

fn send_text(client: &mut Client, method: &str, target: &str, body: &[u8]) -> HttpResponse {
    let headers = [("content-type", "text/plain"), ("caucus-timeout", "30")];
    client
        .request(method, target, &headers, body)
        .expect("the node responds")
}

#[test]
fn gaps_and_recreated_objects_are_reported() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    caucus_tests::parts!(
        retention_overtakes_readers(&cluster, &mut client),
        offsets_belong_to_a_generation(&cluster, &mut client),
        the_retention_state_of_a_deleted_topic_hides_nothing(&mut client),
        a_removed_party_joins_no_later_round(&cluster, &mut client),
        a_probe_applies_only_to_its_registration(&mut client),
    );
}

fn retention_overtakes_readers(cluster: &DevCluster, client: &mut Client) {
    let (one, pool) = ("/v1/topics/r/consumers/one", "/v1/topics/r/consumers/pool");
    client.put(one, &json!({})).done();
    client.put(pool, &json!({"shared": true})).done();
    // One transaction removes at most 256 publications.
    publish(client, "r", 270, 1);
    let fetch = format!("{pool}/fetch");
    client.post(&fetch, &json!({"member": "m"})).done();
    let policy = json!({"retention": {"messages_max": 10}});
    assert_eq!(
        client.put("/v1/topics/r?timeout=30", &policy).done()["first"],
        260
    );

    assert_eq!(
        client.get(&format!("{one}/messages")).done()["skipped"],
        260
    );
    let listed = client.get("/v1/topics/r/consumers").done();
    let position = json!({"acked": 260, "lag": 10, "skipped": 260});
    assert_fields(&listed["consumers"][0], &position);
    for (base, last, from) in [(one, None, 0), ("/v1/topics/r", Some(4), 5)] {
        let target = format!("{base}/subscribe");
        let mut stream = NdjsonMessages::open_after(&cluster.address(1), &target, last);
        let gone = json!({"event": "gone", "from": from, "first": 260, "recreated": false});
        assert_fields(&stream.expect_next(), &gone);
        assert_eq!(stream.expect_next()["offset"], 260);
    }
    // Neither an acknowledgement nor a lost response consumes the report.
    client
        .post(&format!("{pool}/ack"), &json!({"offset": 0}))
        .done();
    for wait in [2, 1] {
        let body = json!({"member": "m", "wait": wait});
        assert_eq!(
            client
                .send_as("once", ("POST", fetch.as_str()), &body)
                .done()["skipped"],
            259
        );
    }
    let next = client.post(&fetch, &json!({"member": "m"})).done();
    assert!(next["skipped"].is_null(), "{next}");
    assert_eq!(next["messages"][0]["offset"], 261);
}

fn offsets_belong_to_a_generation(cluster: &DevCluster, client: &mut Client) {
    let (address, subscribe) = (cluster.address(1), "/v1/topics/g/subscribe");
    let mut live = NdjsonMessages::open(&address, subscribe);
    publish(client, "g", 1, 1);
    let old = live.expect_next()["generation"].to_string();
    // The retry deletes nothing.
    for _ in 0..2 {
        client
            .send_as("once", ("DELETE", "/v1/topics/g"), &Value::Null)
            .done();
        publish(client, "g", 1, 1);
    }
    let new = client.get("/v1/topics/g").done();
    assert_eq!(new["next"], 2);
    let gone = json!({"from": 1, "first": 0, "recreated": true, "generation": new["generation"]});
    assert_fields(&live.expect_next(), &gone);

    let stale = ("caucus-generation", old.as_str());
    let headers = [
        stale,
        ("last-event-id", "0"),
        ("accept", "application/x-ndjson"),
    ];
    let Ok(Ok(mut resumed)) = ResponseLines::open(&address, ("GET", subscribe), &headers, b"")
    else {
        panic!("the stream did not resume");
    };
    for expected in [gone, json!({"offset": 0})] {
        let event: Value = serde_json::from_str(&resumed.expect_line()).expect("JSON");
        assert_fields(&event, &expected);
    }
    client.put("/v1/topics/g/consumers/c", &json!({})).done();
    for (method, path, body) in [
        ("POST", "consumers/c/ack", r#"{"offset": 0}"#),
        ("POST", "consumers/c/seek", r#"{"offset": 1}"#),
        ("GET", "messages?from=1", ""),
        ("GET", "messages?from=9", ""),
    ] {
        let sent = client.request(
            method,
            &format!("/v1/topics/g/{path}"),
            &[stale],
            body.as_bytes(),
        );
        sent.expect("the node responds")
            .assert_problem(410, "offset_gone");
    }
}

/// A late trim of release 0.4.0 leaves these records, before or after the topic is created again.
fn the_retention_state_of_a_deleted_topic_hides_nothing(client: &mut Client) {
    for (topic, before, after) in [("early", 0, 5), ("late", 1, 0)] {
        let (key, path) = (format!("/@topic/{topic}"), format!("/v1/topics/{topic}"));
        publish(client, topic, before, 1);
        let stale = json!({"first": 3, "bytes": 900, "first_time_ms": 1});
        kv::put(client, &format!("{key}/r"), &stale);
        let consumer = json!({"acked": 3, "shared": false});
        kv::put(client, &format!("{key}/c/c"), &consumer);
        assert_eq!(
            client.get(&format!("{path}/consumers/c")).done()["acked"],
            0
        );
        publish(client, topic, after, 1);
        let page = client.get(&format!("{path}/messages")).done();
        assert_eq!(page["messages"][0]["offset"], 0, "{page}");
        publish(client, topic, 1, 1);
        wait_until("the repair", LIMIT, || {
            kv::list(client, &format!("{key}/r"))[0]["value"]["first"] == 0
        });
    }
}

fn a_removed_party_joins_no_later_round(cluster: &DevCluster, client: &mut Client) {
    let (enter, body) = ("/v1/barriers/b/enter", json!({"parties": 2, "wait": 60}));
    let waiting = cluster.client(1).post_in_background(enter, body);
    wait_until("the party", LIMIT, || {
        !kv::list(client, "/@barrier/b/").is_empty()
    });
    let party = kv::list(client, "/@barrier/b/").remove(0);
    client
        .delete(&kv::path(party["key"].as_str().expect("a key")))
        .done();
    client
        .post(enter, &json!({"parties": 1, "wait": 60}))
        .done();
    assert_eq!(
        waiting.recv().expect("a response").problem_code(),
        "session_expired"
    );
}

fn a_probe_applies_only_to_its_registration(client: &mut Client) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    let register = |client: &mut Client, path: &str, tag: &str| {
        let check = json!({"http": path, "interval": 5, "timeout": 5});
        let body = json!({"address": "127.0.0.1", "port": port, "check": check, "tags": [tag]});
        client.put("/v1/services/s/one", &body).done();
    };
    register(client, "/old", "a");
    let (mut old, _) = listener.accept().expect("the first probe");
    register(client, "/new", "a");
    old.write_all(b"HTTP/1.1 200 OK\r\n\r\n")
        .expect("the probe waits");
    let (mut new, _) = listener.accept().expect("the second probe");
    assert_ne!(client.get("/v1/services/s/one").done()["note"], "HTTP 200");
    // The registration of a critical instance can cancel its probe, so the instance first leaves that status.
    new.write_all(b"HTTP/1.1 429 Too Many Requests\r\n\r\n")
        .expect("the probe waits");
    wait_until("the result for the new target", LIMIT, || {
        client.get("/v1/services/s/one").done()["note"] == "HTTP 429"
    });
    register(client, "/new", "b");
    let (mut third, _) = listener.accept().expect("the third probe");
    register(client, "/new", "c");
    third
        .write_all(b"HTTP/1.1 200 OK\r\n\r\n")
        .expect("the probe waits");
    wait_until("the result for an unchanged target", LIMIT, || {
        client.get("/v1/services/s/one").done()["note"] == "HTTP 200"
    });
}

#[test]
fn a_large_topic_is_deleted_at_one_revision() {
    let mut cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    publish(&mut client, "large", 45, 1_500_000);
    let deleted = client.delete("/v1/topics/large?timeout=30");
    let revision = deleted.header("caucus-revision").expect("a revision");
    let entry = format!("/v1/kv//@trash/topics/large?revision={revision}");
    assert_eq!(client.get(&entry).status, 200);
    publish(&mut client, "large", 1, 1);
    assert_eq!(kv::list(&mut client, "/@topic/large/m/").len(), 1);

    // A crash after the deletion's transaction leaves this state.
    for topic in ["consumed", "limited", "published", "swept"] {
        publish(&mut client, topic, 2, 1);
        let consumer = format!("/v1/topics/{topic}/consumers/c");
        client.put(&consumer, &json!({})).done();
        for key in [
            format!("/@topic/{topic}/n"),
            format!("/@trash/topics/{topic}"),
        ] {
            send_text(&mut client, "PUT", &kv::path(&key), b"deleted").done();
        }
        assert_eq!(client.get(&consumer).problem_code(), "no_consumer");
        let page = client.get(&format!("/v1/topics/{topic}/messages")).done();
        assert_fields(&page, &json!({"messages": [], "next": 0}));
    }
    let listed = client.get("/v1/topics?limit=1").done();
    assert_fields(&listed, &json!({"topics": ["large"], "more": false}));
    client
        .put("/v1/topics/consumed/consumers/c", &json!({}))
        .done();
    client.put("/v1/topics/limited", &json!({})).done();
    let sent = client.send_as("once", ("POST", "/v1/topics/published/message"), &json!(1));
    assert_eq!(sent.done()["first"], 0);

    cluster.kill(1);
    cluster.revive(1);
    let mut client = cluster.client(1);
    wait_until("the sweep", LIMIT, || {
        kv::list(&mut client, "/@trash/").is_empty()
    });
    for (topic, keys) in [
        ("consumed", 1),
        ("limited", 1),
        ("published", 3),
        ("swept", 0),
    ] {
        let found = kv::list(&mut client, &format!("/@topic/{topic}/"));
        assert_eq!(found.len(), keys, "{topic}");
    }
}
