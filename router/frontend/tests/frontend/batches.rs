//! Tests of `POST /v1/batch`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::cancellations::{CallbackGroups, router};
use crate::disconnects::node::InProcessNode;
use crate::support;

use bytes::Bytes;
use caucus_api::shard::{Found, Record};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_frontend::Accessor;
use caucus_frontend::http::HttpOptions;
use caucus_node_client::AuthCache;
use caucus_router::{BatchOpResponse, Op};
use serde_json::{Value, json};
use support::FrontendServer;
use support::client::Client;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

#[tokio::test]
async fn operations_return_independent_results_in_order() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let body = json!({"operations": [
        {"put": {"key": "/a/1/x", "value": "text"}},
        {"put": {"key": "/a/2/x", "value": {"n": [1]}}},
        {"put": {"key": "/a/3/x", "value": null}},
        {"put": {"key": "/a/4/x", "value64": "/w=="}},
        {"put": {"key": "/a/5/x", "value": "a \"quoted\" text", "content_type": "application/json"}},
        {"put": {"key64": "/wA=", "value": 7, "content_type": "application/vnd.caucus.integer"}},
        {"get": {"key": "absent"}},
        {"put": {"key": "", "value": 1}},
        {"put": {"key": "/a/1/y", "value": 1, "if_revision": 99}},
        {"put": {"key": "/a/1/z", "value": 1, "if_absent": true}},
        {"delete": {"key": "absent"}},
        {"delete": {"key": "absent too", "if_revision": 5}},
        {"put": {"key": "k", "value": "x", "value64": "eA=="}},
        {"get": {}},
    ]});
    let response = client.batch(&body).await;
    assert_eq!(response.status, 200);
    let response = response.json();
    let results = response["results"].as_array().unwrap();
    let code = |at: usize| results[at]["error"]["code"].as_str().unwrap_or("none");
    for at in [0, 1, 2, 3, 4, 5, 9] {
        assert_eq!(results[at]["put"]["version"], 1, "{at}: {}", results[at]);
    }
    assert_eq!(results[0]["put"]["key"], "/a/1/x");
    assert_eq!(results[5]["put"]["key64"], "/wA=");
    assert_eq!(code(6), "key_not_found");
    assert_eq!(code(7), "key_empty");
    assert_eq!(code(8), "condition_failed");
    assert_eq!(results[8]["error"]["found_revision"], 0);
    assert_eq!(results[10]["delete"]["deleted"], 0);
    assert_eq!(code(11), "condition_failed");
    assert_eq!(code(12), "malformed_json");
    assert_eq!(code(13), "key_empty");
    assert!(response["revision"].as_u64().unwrap() >= 7);

    for (key, content_type, value) in [
        ("/a/1/x", "text/plain", json!("text")),
        ("/a/2/x", "application/json", json!({"n": [1]})),
        ("/a/3/x", "application/json", Value::Null),
        ("/a/5/x", "application/json", json!("a \"quoted\" text")),
    ] {
        let read = client.get(&format!("/v1/kv/{key}")).await.json();
        assert_eq!(read["content_type"], content_type);
        assert_eq!(read["value"], value);
    }
}

#[tokio::test]
async fn operations_on_one_key_keep_their_order() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let body = json!({"operations": [
        {"put": {"key": "k", "value": "1"}},
        {"put": {"key": "other", "value": "1"}},
        {"get": {"key": "k"}},
        {"put": {"key": "k", "value": "2"}},
        {"get": {"key": "k"}},
        {"delete": {"key": "k"}},
        {"get": {"key": "k"}},
    ]});
    let results = client.batch(&body).await.json()["results"].clone();
    assert_eq!(results[2]["get"]["value"], "1");
    assert_eq!(results[3]["put"]["version"], 2);
    assert_eq!(results[4]["get"]["value"], "2");
    assert_eq!(results[5]["delete"]["deleted"], 1);
    assert_eq!(results[6]["error"]["code"], "key_not_found");
}

#[tokio::test]
async fn transient_failures_are_retried_with_the_same_ids() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    server.groups.fail([
        Some(Failure::NotLeader { leader: None }),
        Some(Failure::Unavailable {
            reason: "lost".to_owned(),
            unknown: true,
        }),
        Some(Failure::NoSpace(Default::default())),
    ]);
    let operations: Vec<Value> = (0..20)
        .map(|n| json!({"put": {"key": format!("/d{n}/s/k"), "value": n}}))
        .collect();
    let response = client
        .batch(&json!({"operations": operations}))
        .await
        .json();
    let results = response["results"].as_array().unwrap();
    let failed: Vec<_> = results.iter().filter(|r| r.get("put").is_none()).collect();
    assert_eq!(failed.len(), 1, "{response}");
    assert_eq!(failed[0]["error"]["code"], "no_space");
    assert_eq!(failed[0]["error"]["outcome"], "not_applied");
    let put = |result: &&Value| result["put"]["version"] == 1;
    assert_eq!(results.iter().filter(put).count(), 19, "each applied once");

    let mut sequences: Vec<u64> = server.groups.ids().iter().map(|id| id.sequence).collect();
    assert_eq!(sequences.len(), 22);
    sequences.sort_unstable();
    sequences.dedup();
    assert_eq!(sequences, (1..=20).collect::<Vec<u64>>());
}

#[tokio::test]
async fn invalid_batch_requests_are_rejected() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    for body in [
        "",
        "{",
        "[]",
        r#"{"operations": [{"increment": {}}]}"#,
        r#"{"operations": [{"get": {"key": "k", "nope": 1}}]}"#,
        r#"{"operations": [], "nope": 1}"#,
        r#"{"operations": [{"get": {"key": 7}}]}"#,
    ] {
        let response = client.send("POST", "/v1/batch", &[], body).await;
        let problem = response.is_problem(400, "malformed_json");
        assert_eq!(problem["outcome"], "not_applied");
    }
    let empty = client.batch(&json!({"operations": []})).await.json();
    assert_eq!(empty, json!({"results": [], "revision": 0}));
    let many = vec![json!({"get": {"key": "k"}}); 1025];
    let response = client.batch(&json!({"operations": many})).await;
    response.is_problem(400, "too_many_operations");
    let large = vec![b' '; (3 << 19) + 1];
    let response = client.send("POST", "/v1/batch", &[], large).await;
    response.is_problem(413, "body_too_large");
    let response = client.get("/v1/batch").await;
    response.is_problem(405, "method_not_allowed");
    assert_eq!(response.header("allow"), Some("POST"));
}

#[tokio::test]
async fn a_large_response_is_encoded_in_chunks() {
    let server = FrontendServer::open().await;
    let value = "v".repeat(1 << 20);
    server.client().await.put("/v1/kv/big", &value).await;
    for mut client in [server.client().await, server.http2_client().await] {
        for count in [0, 4, 5] {
            let gets = vec![json!({"get": {"key": "big"}}); count];
            let response = client.batch(&json!({ "operations": gets })).await;
            assert_eq!(response.header("content-length").is_none(), count > 4);
            let body = response.json();
            let results = body["results"].as_array().unwrap();
            assert!(body["revision"].is_u64() && results.len() == count);
            assert!(results.iter().all(|it| it["get"]["value"] == value));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_reads_of_a_key_share_one_buffer() {
    let respond = |_: RequestBody| {
        Some(ReplyBody::Found(Found {
            record: Some(Record {
                value: vec![7_u8; 64].into(),
                ..Record::default()
            }),
            ..Found::default()
        }))
    };
    let open = Mutex::default();
    let router = router(Arc::new(CallbackGroups { respond, open }), || ());
    let gets = vec![Op::Get { key: "key".into() }; 3];
    let deadline = Instant::now() + Duration::from_secs(10);
    let results = router.batch(gets, deadline).await;
    let buffer = |at: usize| match &results[at] {
        Ok(BatchOpResponse::Read(read)) => read.record.as_ref().unwrap().value.as_ptr(),
        other => panic!("{other:?}"),
    };
    assert_eq!(buffer(1), buffer(2));
}

/// Sends a batch that reads 1,024 values of 1 MiB. Returns the number of values that the router has fetched when the
/// response begins.
async fn values_fetched_before_the_response() -> usize {
    let (value, fetched) = (
        Bytes::from(vec![b'v'; 1 << 20]),
        Arc::new(AtomicUsize::new(0)),
    );
    let count = fetched.clone();
    let respond = move |request: RequestBody| {
        let RequestBody::Get(get) = request else {
            return None;
        };
        let (mut found, mut record) = (Found::default(), Record::default());
        if (1..1 << 20).contains(&get.value_bytes_max) {
            found.omitted_bytes = 1 << 20;
        } else {
            record.value = value.clone();
            count.fetch_add(1, Ordering::SeqCst);
        }
        found.record = Some(record);
        Some(ReplyBody::Found(found))
    };
    let open = Mutex::default();
    let router = router(Arc::new(CallbackGroups { respond, open }), || ());
    let accessor = Accessor::new(router, AuthCache::without_users(), None);
    let (address, stop, _) = support::listen(&accessor, HttpOptions::default()).await;
    let gets = (0..1024).map(|key| json!({"get": {"key": key.to_string()}}));
    let body = json!({ "operations": Vec::from_iter(gets) }).to_string();
    let request = format!(
        "POST /v1/batch?timeout=60 HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let (mut socket, mut status) = (TcpStream::connect(address).await.unwrap(), [0; 12]);
    socket.write_all(request.as_bytes()).await.unwrap();
    socket.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    stop.cancel();
    fetched.load(Ordering::SeqCst)
}

#[tokio::test]
async fn large_values_are_fetched_as_the_client_reads() {
    let fetched = values_fetched_before_the_response().await;
    assert!((1..=64).contains(&fetched), "{fetched}");
}

#[tokio::test]
async fn a_partial_read_keeps_its_order_among_the_writes_of_its_key() {
    let node = InProcessNode::start(&Default::default()).await;
    let (address, stop, _) = support::listen(&node.accessor, HttpOptions::default()).await;
    let [old, new] = ["o", "n"].map(|it| it.repeat(40 << 10));
    let put = |key: &str, value: &str| json!({"put": {"key": key, "value": value}});
    let get = |key: &str| json!({"get": {"key": key}});
    let mut operations = vec![put("a", &old), get("a"), put("a", &new), get("a")];
    operations.extend([
        put("b", &old),
        get(""),
        get("b"),
        json!({"delete": {"key": "b"}}),
    ]);
    operations.extend((operations.len()..1024).map(|key| get(&key.to_string())));
    let body = json!({ "operations": operations });
    let response = Client::connect(&address).await.batch(&body).await.json();
    for (at, value) in [(1, &old), (3, &new), (6, &old)] {
        let result = &response["results"][at];
        assert!(
            result["get"]["value"] == **value,
            "{at}: {}",
            result["error"]
        );
    }
    assert_eq!(response["results"][5]["error"]["code"], "key_empty");

    let ops = [40 << 10, (40 << 10) - 1].map(|value_bytes_max| Op::GetUpTo {
        key: "a".into(),
        value_bytes_max,
    });
    let deadline = Instant::now() + Duration::from_secs(60);
    let results = node.accessor.batch(ops.into(), deadline).await;
    let [
        Ok(BatchOpResponse::Read(_)),
        Ok(BatchOpResponse::Partial(read)),
    ] = &results[..]
    else {
        panic!("only a value above the limit is omitted");
    };
    assert_eq!(read.value_bytes(), 40 << 10);
    assert!(read.head().record.as_ref().unwrap().value.is_empty());
    stop.cancel();
}
