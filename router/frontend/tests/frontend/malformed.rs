//! Fuzzes the server with corrupted requests. The node must respond or close the connection, and keep serving.
//!
//! The seed corpus consists of valid requests: every operation in the OpenAPI document with its example and parameters,
//! and etcd calls over HTTP/1.1 and HTTP/2. `FUZZ_SECONDS=3600` runs for that long, with a new seed for each request. A
//! failure prints its seed, and `FUZZ_SEED` starts from it.

use std::panic::PanicHookInfo;
use std::sync::{Mutex, Once};
use std::time::Duration;

use bytes::BytesMut;
use caucus_api::backup::{Deleted, Entry, Kind, MEDIA_TYPE};
use caucus_api::shard::{Item, Record};
use caucus_etcd::etcdserverpb as pb;
use caucus_etcd::etcdserverpb::watch_request::RequestUnion;
use fastrand::Rng;
use prost::Message;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::support::FrontendServer;

/// The default seed, which makes runs reproducible.
const SEED: u64 = 1;
const CONNECTIONS: u64 = 300;
/// A generous timeout for the server to respond or disconnect after the client has sent everything.
const ANSWER_MAX: Duration = Duration::from_secs(60);
const ANSWER_BYTES_MAX: u64 = 1 << 20;
/// The time to keep reading once a response has started.
const REST_MAX: Duration = Duration::from_secs(2);

/// The panics that occurred outside test code.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Installs a hook that records panics. A panicking task only drops its connection and would otherwise go unnoticed.
fn note_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info: &PanicHookInfo<'_>| {
            let place = info.location().map(ToString::to_string);
            if let Some(place) = place.filter(|place| !place.contains("tests/")) {
                PANICS
                    .lock()
                    .expect("a list")
                    .push(format!("{place}: {info}"));
            }
            before(info);
        }));
    });
}

fn http1(method: &str, target: &str, content_type: &str, body: &[u8]) -> Vec<u8> {
    let mut request = format!("{method} {target} HTTP/1.1\r\nhost: a\r\n");
    if !content_type.is_empty() {
        request += &format!(
            "content-type: {content_type}\r\ncontent-length: {}\r\n",
            body.len()
        );
    }
    [request.as_bytes(), b"\r\n", body].concat()
}

/// Returns a valid value for a parameter, based on its schema.
fn value(parameter: &Value) -> String {
    let schema = &parameter["schema"];
    let given = [
        &parameter["example"],
        &schema["enum"][0],
        &schema["default"],
    ];
    match given.into_iter().find(|value| !value.is_null()) {
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
        None if schema["type"] == "integer" => "1".to_owned(),
        None if schema["type"] == "boolean" => "true".to_owned(),
        None => "a".to_owned(),
    }
}

/// Builds the requests of an operation: one without a query, and one per query parameter.
fn requests(path: &str, method: &str, operation: &Value, into: &mut Vec<Vec<u8>>) {
    let parameters = operation["parameters"].as_array();
    let parameters = || parameters.into_iter().flatten();
    let named = |parameter: &Value| parameter["name"].as_str().unwrap_or_default().to_owned();
    let mut target = path.to_owned();
    for parameter in parameters().filter(|parameter| parameter["in"] == "path") {
        target = target.replace(&format!("{{{}}}", named(parameter)), &value(parameter));
    }
    let content = operation["requestBody"]["content"].as_object();
    let (content_type, body) = match content.and_then(|content| content.iter().next()) {
        None => ("", String::new()),
        Some((content_type, body)) => match &body["example"] {
            Value::Null => (&content_type[..], "1".to_owned()),
            Value::String(text) => (&content_type[..], text.clone()),
            example => (&content_type[..], example.to_string()),
        },
    };
    let method = method.to_uppercase();
    into.push(http1(&method, &target, content_type, body.as_bytes()));
    for parameter in parameters().filter(|parameter| parameter["in"] == "query") {
        let target = format!("{target}?{}={}", named(parameter), value(parameter));
        into.push(http1(&method, &target, content_type, body.as_bytes()));
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len())
        .expect("the payload length fits in u32")
        .to_be_bytes();
    let head = [&length[1..], &[kind, flags], &stream.to_be_bytes()].concat();
    [&head, payload].concat()
}

/// Returns the client bytes of an HTTP/2 connection with one gRPC call.
fn grpc(path: &str, message: &impl Message) -> Vec<u8> {
    const END_HEADERS: u8 = 4;
    const END_STREAM: u8 = 1;
    let mut headers = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "http://a:1,b:2"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
        ("grpc-timeout", "200m"),
    ] {
        // A literal header field without indexing.
        headers.push(0);
        for text in [name, value] {
            headers.push(u8::try_from(text.len()).expect("the header length fits in u8"));
            headers.extend(text.as_bytes());
        }
    }
    let message = message.encode_to_vec();
    let length = u32::try_from(message.len()).expect("the message length fits in u32");
    let message = [&[0], &length.to_be_bytes()[..], &message].concat();
    [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(4, 0, 0, &[]),
        frame(1, END_HEADERS, 1, &headers),
        frame(0, END_STREAM, 1, &message),
    ]
    .concat()
}

/// Adds etcd calls to the corpus.
fn of_etcd(into: &mut Vec<Vec<u8>>) {
    let key = || b"a".as_slice().into();
    let put = pb::PutRequest {
        key: key(),
        value: key(),
        prev_kv: true,
        ..Default::default()
    };
    let range = pb::RangeRequest {
        key: key(),
        range_end: b"b".as_slice().into(),
        limit: 3,
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare {
            key: key(),
            target_union: Some(pb::compare::TargetUnion::Version(1)),
            ..Default::default()
        }],
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put.clone())),
        }],
        failure: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestRange(range.clone())),
        }],
    };
    let watch = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: key(),
            start_revision: 1,
            ..Default::default()
        })),
    };
    let grant = pb::LeaseGrantRequest { ttl: 9, id: 7 };
    into.extend([
        grpc("/etcdserverpb.KV/Put", &put),
        grpc("/etcdserverpb.KV/Range", &range),
        grpc("/etcdserverpb.KV/Txn", &txn),
        grpc("/etcdserverpb.Watch/Watch", &watch),
        grpc("/etcdserverpb.Lease/LeaseGrant", &grant),
    ]);
    for (path, body) in [
        ("/v3/kv/put", r#"{"key": "YQ==", "value": "YQ=="}"#),
        (
            "/v3/kv/range",
            r#"{"key": "YQ==", "range_end": "Yg==", "limit": "3"}"#,
        ),
        (
            "/v3/kv/txn",
            r#"{"compare": [{"key": "YQ==", "version": "1", "target": "VERSION"}], "success": [{"requestPut": {"key": "YQ=="}}]}"#,
        ),
        ("/v3/watch", r#"{"create_request": {"key": "YQ=="}}"#),
        ("/v3/lease/grant", r#"{"TTL": 9, "ID": 0}"#),
    ] {
        into.push(http1("POST", path, "application/json", body.as_bytes()));
    }
}

/// Adds a restore request to the corpus.
fn of_backups(into: &mut Vec<Vec<u8>>) {
    let item = Item {
        key: b"a".as_slice().into(),
        record: Some(Record {
            version: 3,
            value: b"1".as_slice().into(),
            ..Record::default()
        }),
    };
    let deleted = Deleted {
        key: b"b".as_slice().into(),
        revision: 7,
    };
    let mut entries = BytesMut::new();
    for kind in [Kind::Key(item), Kind::Deleted(deleted)] {
        Entry::from(kind).append(&mut entries);
    }
    into.push(http1("POST", "/v1/restore", MEDIA_TYPE, &entries));
}

async fn good_requests(server: &FrontendServer) -> Vec<Vec<u8>> {
    let described = server.client().await.get("/v1/openapi.json").await.json();
    let mut found = Vec::new();
    for (path, operations) in described["paths"].as_object().expect("paths") {
        for (method, operation) in operations.as_object().expect("operations") {
            requests(path, method, operation, &mut found);
        }
    }
    assert!(found.len() > 100, "{}", found.len());
    of_etcd(&mut found);
    of_backups(&mut found);
    found
}

/// Applies a few random mutations.
fn corrupt(bytes: &mut Vec<u8>, others: &[Vec<u8>], rng: &mut Rng) {
    const NUMBERS: [&str; 6] = [
        "0",
        "-1",
        "4294967296",
        "18446744073709551615",
        "1e999",
        "00",
    ];
    for _ in 0..rng.usize(1..=4) {
        let from = rng.usize(0..=bytes.len());
        let to = rng.usize(from..=bytes.len().min(from + 16));
        match rng.u8(0..7) {
            0 => bytes[from..to]
                .iter_mut()
                .for_each(|byte| *byte ^= 1 << rng.u8(0..8)),
            1 => bytes[from..to]
                .iter_mut()
                .for_each(|byte| *byte = rng.u8(..)),
            2 => drop(bytes.drain(from..to)),
            3 => {
                let again = bytes[from..to].repeat(rng.usize(1..100));
                drop(bytes.splice(from..from, again));
            }
            4 => {
                let number = NUMBERS[rng.usize(..NUMBERS.len())].bytes();
                let is_digit = |byte: &u8| byte.is_ascii_digit();
                if let Some(at) = bytes[from..].iter().position(is_digit) {
                    drop(bytes.splice(from + at..=from + at, number));
                }
            }
            5 => bytes.truncate(from),
            _ => {
                let other = &others[rng.usize(..others.len())];
                let begin = rng.usize(..other.len());
                drop(bytes.splice(from..to, other[begin..].iter().copied()));
            }
        }
    }
}

/// Sends the bytes, half-closes the connection and reads the response for a limited time, because a watch never ends.
async fn send(server: &FrontendServer, bytes: &[u8]) {
    let mut stream = TcpStream::connect(server.addr())
        .await
        .expect("failed to connect to the server");
    // The server may reject the request and close the connection early.
    if stream.write_all(bytes).await.is_err() || stream.shutdown().await.is_err() {
        return;
    }
    let mut first = [0];
    if matches!(stream.read(&mut first).await, Ok(1)) {
        let mut rest = Vec::new();
        let mut stream = stream.take(ANSWER_BYTES_MAX);
        _ = tokio::time::timeout(REST_MAX, stream.read_to_end(&mut rest)).await;
    }
}

fn number(variable: &str) -> Option<u64> {
    let given = std::env::var(variable).ok()?;
    Some(given.parse().expect("a number"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupted_requests_cause_no_panic_or_hang() {
    note_panics();
    let server = FrontendServer::open().await;
    let good = good_requests(&server).await;
    let seconds = number("FUZZ_SECONDS");
    let first = number("FUZZ_SEED").unwrap_or(SEED);
    let (begun, mut seed) = (Instant::now(), first);
    loop {
        let continues = match seconds {
            Some(seconds) => begun.elapsed().as_secs() < seconds,
            None => seed < first + CONNECTIONS,
        };
        if !continues {
            break;
        }
        let mut rng = Rng::with_seed(seed);
        let mut bytes = good[rng.usize(..good.len())].clone();
        corrupt(&mut bytes, &good, &mut rng);
        let sent = tokio::time::timeout(ANSWER_MAX, send(&server, &bytes)).await;
        let panics = std::mem::take(&mut *PANICS.lock().expect("a list"));
        assert!(
            sent.is_ok() && panics.is_empty(),
            "seed {seed}: {panics:?}, answered: {}\n{}",
            sent.is_ok(),
            bytes.escape_ascii()
        );
        seed += 1;
    }
    assert_eq!(server.client().await.get("/healthz").await.status, 200);
    server.close().await;
}

/// An idle watch would otherwise wait forever.
#[tokio::test]
async fn a_truncated_body_ends_the_request() {
    let server = FrontendServer::open().await;
    for body in [
        "",
        "{\"create_request\"",
        "{\"create_request\": {\"key\": \"YQ==\"}}",
    ] {
        let mut request = http1("POST", "/v3/watch", "application/json", &[b' '; 99]);
        request.truncate(request.len() - 99);
        request.extend(body.as_bytes());
        let left = tokio::time::timeout(ANSWER_MAX, send(&server, &request)).await;
        assert!(left.is_ok(), "{body}");
    }
    server.close().await;
}
