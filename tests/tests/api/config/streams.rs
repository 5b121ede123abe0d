//! Configuration watches.

use caucus_tests::http::Client;
use caucus_tests::json::{assert_fields, count, fields};
use caucus_tests::kv;
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

#[test]
fn watch_follows_a_value_or_a_subtree() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    let mut put =
        |target: &str, value: u32| client.put(target, &json!(value)).done()["revision"].clone();
    put("/v1/config/app/a?author=ada", 1);
    put("/v1/config/app/a/b", 2);
    let mut one = NdjsonMessages::open(&cluster.address(2), "/v1/config/app/a?watch");
    let state = one.expect_next();
    let entry = &state["entries"][0];
    assert_fields(
        entry,
        &json!({"path": "app/a", "value": 1, "version": 1, "author": "ada"}),
    );
    assert_eq!(count(&state["entries"]), 1, "{state}");
    put("/v1/config/app/a/b", 3);
    put("/v1/config/app/ab", 3);
    let revision = put("/v1/config/app/a?comment=why", 4);
    let published = one.expect_next();
    assert_eq!(published["revision"], revision, "{published}");
    let change = &published["changes"][0];
    assert_fields(
        change,
        &json!({"path": "app/a", "value": 4, "version": 2, "comment": "why"}),
    );
    client.delete("/v1/config/app/a").done();
    let removed = one.expect_next();
    let change = &removed["changes"][0];
    assert_eq!(
        (&change["deleted"], &change["version"], change.get("value")),
        (&json!(true), &json!(3), None)
    );
    let published = below_a_path(&cluster, &mut client);
    resumes(&cluster, &published);
}

/// The initial state excludes deleted values. Values that are published together arrive in one message.
fn below_a_path(cluster: &DevCluster, client: &mut Client) -> Value {
    let mut below = NdjsonMessages::open(&cluster.address(3), "/v1/config/app/?watch");
    let state = below.expect_next();
    let paths = fields(&state["entries"], "path");
    assert_eq!(paths, [&json!("app/a/b"), &json!("app/ab")]);
    let both = json!({"set": [{"path": "app/x", "value": 1}, {"path": "app/y", "value": 2}]});
    client.post("/v1/config", &both).done();
    let published = below.expect_next();
    assert_eq!(count(&published["changes"]), 2, "{published}");
    published
}

/// A reader that resumes with an event id receives every change exactly once. If that revision is compacted, the reader
/// receives the full state again.
fn resumes(cluster: &DevCluster, last: &Value) {
    let mut client = cluster.client(1);
    let target = "/v1/config/app/?watch";
    let last = last["revision"].as_u64();
    let mut revisions = Vec::new();
    for value in 0..3 {
        let put = client.put("/v1/config/app/x", &json!(value));
        revisions.push(put.done()["revision"].clone());
    }
    let mut resumed = NdjsonMessages::open_after(&cluster.address(2), target, last);
    for (value, revision) in revisions.iter().enumerate() {
        let published = resumed.expect_next();
        assert_eq!(
            (&published["changes"][0]["value"], &published["revision"]),
            (&json!(value), revision)
        );
    }
    let body = json!({ "revision": revisions[2] });
    client.post("/v1/compact", &body).done();
    // Compacted history is removed after a delay, so that reads in progress can finish.
    wait_until("the compacted history to be removed", LIMIT, || {
        let message = NdjsonMessages::open_after(&cluster.address(2), target, last).expect_next();
        assert!(
            message["event"] == "state" || message["revision"] == revisions[0],
            "{message}"
        );
        message["event"] == "state"
    });
    // An event id from a different cluster.
    let state =
        NdjsonMessages::open_after(&cluster.address(2), target, Some(4_000_000_000_000_000))
            .expect_next();
    assert_eq!(state["event"], "state", "{state}");
    let headers = [("last-event-id", "x")];
    let refused = client
        .request("GET", target, &headers, b"")
        .expect("the node responds");
    assert_eq!(refused.problem_code(), "bad_query_value");
}

/// The initial state is split into messages of several values each.
#[test]
fn large_initial_state_is_split_into_messages() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    for batch in 0..40 {
        let path = |n: u32| json!({"path": format!("many/{batch:02}-{n:02}"), "value": n});
        let set: Vec<Value> = (0..60).map(path).collect();
        client.post("/v1/config", &json!({ "set": set })).done();
    }
    let mut stream = NdjsonMessages::open(&cluster.address(1), "/v1/config/many/?watch");
    let (mut paths, mut parts) = (Vec::new(), 0);
    loop {
        let message = stream.expect_next();
        assert_eq!(message["event"], "state");
        let entries = message["entries"].as_array().expect("entries").iter();
        paths.extend(entries.map(|entry| entry["path"].to_string()));
        parts += 1;
        if message["more"] != json!(true) {
            assert!(message["revision"].is_u64(), "{message}");
            break;
        }
    }
    assert!(parts > 1);
    assert_eq!(paths.len(), 2400);
    assert!(paths.is_sorted());
}

/// Concurrent publishers of one path wait for each other instead of failing. A watch of the subtree receives every
/// publication in order, even while nodes are killed.
#[test]
fn publications_stay_ordered_while_nodes_are_killed() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let mut stream = NdjsonMessages::open(&cluster.address(3), "/v1/config/busy/?watch");
    assert_eq!(stream.expect_next()["entries"], json!([]));
    // This stream's node will be killed.
    let mut cut = NdjsonMessages::open(&cluster.address(1), "/v1/config/busy/?watch");
    let last = cut.expect_next()["revision"].as_u64();
    let publishers: Vec<_> = (0..3)
        .map(|n| {
            let mut client = cluster.client(3);
            std::thread::spawn(move || {
                let mut published = Vec::new();
                for turn in 0..20 {
                    let key = format!("{n}-{turn}");
                    let version = wait_for("the publication to succeed", LIMIT, || {
                        let put = ("PUT", "/v1/config/busy/a");
                        let put = client.try_send_as(Some(&key), put, &json!(key));
                        let put = put.ok().filter(|put| put.status == 200)?;
                        put.json()["version"].as_u64()
                    });
                    published.push((version, key));
                }
                published
            })
        })
        .collect();
    for node in [1, 2] {
        cluster.kill(node);
        wait_until(
            "a publication to be readable with a node down",
            LIMIT,
            || kv::get(&mut cluster.client(3), "/@config/busy/v/a").is_some(),
        );
        cluster.revive(node);
    }
    let mut published: Vec<(u64, String)> = publishers
        .into_iter()
        .flat_map(|p| p.join().expect("a publisher"))
        .collect();
    published.sort_unstable();
    let versions: Vec<u64> = published.iter().map(|(version, _)| *version).collect();
    assert_eq!(
        versions,
        (1..=60).collect::<Vec<u64>>(),
        "versions are consecutive"
    );
    let (mut seen, last) = read_until_disconnected(&mut cut, last);
    let mut resumed =
        NdjsonMessages::open_after(&cluster.address(2), "/v1/config/busy/?watch", last);
    while seen.len() < published.len() {
        seen.push(resumed.expect_next()["changes"][0]["value"].clone());
    }
    let expected: Vec<Value> = published.iter().map(|(_, key)| json!(key)).collect();
    assert_eq!(seen, expected, "each publication is delivered exactly once");
    for (_, key) in &published {
        let message = stream.expect_next();
        assert_eq!(message["changes"][0]["value"], json!(key), "{message}");
    }
}

/// Returns the values that a stream delivers until its node is killed, and the id of its last message.
fn read_until_disconnected(
    cut: &mut NdjsonMessages,
    mut last: Option<u64>,
) -> (Vec<Value>, Option<u64>) {
    let mut seen = Vec::new();
    while let Ok(Some(message)) = cut.message() {
        if message["event"] == "published" {
            last = message["revision"].as_u64();
            seen.push(message["changes"][0]["value"].clone());
        }
    }
    (seen, last)
}
