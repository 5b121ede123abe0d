//! Fuzzes the client port. The server must respond or close the connection, and keep serving.
//!
//! The corpus has every operation of the OpenAPI document with its example and parameters, and etcd calls over the gateway
//! and gRPC. The server runs on the test's thread, so that the limits of the harness apply to it. It has no placement
//! group, so etcd calls are decoded and validated, but not executed.

use std::panic::PanicHookInfo;
use std::sync::{Mutex, Once};
use std::time::Duration;

use bytes::BytesMut;
use caucus_api::backup::{Deleted, Entry, Kind, MEDIA_TYPE};
use caucus_api::shard::{Item, Record};
use caucus_etcd_wire::etcdserverpb as pb;
use caucus_etcd_wire::etcdserverpb::watch_request::RequestUnion;
use caucus_fuzz::Fuzzer;
use prost::Message;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::FrontendServer;

/// A generous timeout for the server to respond or disconnect after the client has sent everything.
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// The number of times that the server may run before the client closes its side, which cancels the request.
const TURNS: usize = 12;

/// The panics of the server and of its data groups.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Installs a hook that records panics. A panicking task only drops its connection and would otherwise go unnoticed.
fn note_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info: &PanicHookInfo<'_>| {
            let place = info.location().map(ToString::to_string);
            // After a panic, the poisoned groups would fail every later case before it reaches much code.
            let counts = |place: &String| !place.contains("tests/") || place.contains("groups.rs");
            if let Some(place) = place.filter(counts) {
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

/// Gives a request the length of its actual body.
fn with_length(request: &[u8]) -> Vec<u8> {
    let end = request.windows(4).position(|end| end == b"\r\n\r\n");
    let Some((head, body)) = end.map(|end| (&request[..end + 2], &request[end + 4..])) else {
        return request.to_vec();
    };
    let lines = head.split_inclusive(|byte| *byte == b'\n');
    let mut lines: Vec<_> = lines
        .filter(|line| !line.starts_with(b"content-length"))
        .collect();
    let length = format!("content-length: {}\r\n\r\n", body.len());
    lines.extend([length.as_bytes(), body]);
    lines.concat()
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
fn grpc(path: &str, message: &[u8]) -> Vec<u8> {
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
    let length = u32::try_from(message.len()).expect("the message length fits in u32");
    let message = [&[0], &length.to_be_bytes()[..], message].concat();
    [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(4, 0, 0, &[]),
        frame(1, END_HEADERS, 1, &headers),
        message
            .chunks(16 << 10)
            .flat_map(|piece| frame(0, 0, 1, piece))
            .collect(),
        frame(0, END_STREAM, 1, &[]),
    ]
    .concat()
}

/// Returns the paths and messages of gRPC calls.
fn calls() -> [(&'static str, Vec<u8>); 5] {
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
    [
        ("/etcdserverpb.KV/Put", put.encode_to_vec()),
        ("/etcdserverpb.KV/Range", range.encode_to_vec()),
        ("/etcdserverpb.KV/Txn", txn.encode_to_vec()),
        ("/etcdserverpb.Watch/Watch", watch.encode_to_vec()),
        ("/etcdserverpb.Lease/LeaseGrant", grant.encode_to_vec()),
    ]
}

/// Adds gateway calls to the corpus.
fn of_gateway(into: &mut Vec<Vec<u8>>) {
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
    for header in [
        "if-match: \"1\", W/\"2\"",
        "if-none-match: *",
        "accept: application/x-ndjson; q=0.9, */*",
        "idempotency-key: a",
        "last-event-id: 7",
        "origin: http://a",
        "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        "content-type: text/plain; charset=\"utf-8\"",
    ] {
        for line in ["GET /v1/kv/%2Fa", "PUT /v1/kv/%2Fa", "GET /v1/watch?key=a"] {
            found.push(format!("{line} HTTP/1.1\r\nhost: a\r\n{header}\r\n\r\n").into());
        }
    }
    of_gateway(&mut found);
    of_backups(&mut found);
    found
}

/// Sends the bytes, half-closes the connection, and waits until the server responds or closes it. Returns whether the
/// response had started before the half-close.
async fn send(server: &FrontendServer, bytes: &[u8]) -> bool {
    let mut stream = TcpStream::connect(server.addr())
        .await
        .expect("failed to connect to the server");
    // A long run would otherwise exhaust the ports with connections in TIME_WAIT.
    rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).expect("a socket");
    // The server may reject the request and close the connection early.
    if stream.write_all(bytes).await.is_err() {
        return false;
    }
    for _ in 0..TURNS {
        tokio::task::yield_now().await;
    }
    let mut start = [0; 256];
    let length = stream.try_read(&mut start).unwrap_or(0);
    if length == 0 && stream.shutdown().await.is_ok() {
        _ = stream.read(&mut [0]).await;
    }
    let is_headers_frame = |head: &[u8]| matches!(head, [1, 4 | 5, 0, 0, 0, 1]);
    start.starts_with(b"HTTP/1.1 2") || start.windows(6).any(is_headers_frame)
}

/// Runs a fuzzer whose inputs `frame` converts to the bytes of a connection.
fn run(corpus: impl FnOnce(Vec<Vec<u8>>) -> Vec<Vec<u8>>, frame: impl Fn(&[u8]) -> Vec<u8>) {
    note_panics();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().expect("a runtime");
    let server = runtime.block_on(FrontendServer::open());
    let corpus = corpus(runtime.block_on(good_requests(&server)));
    let mut handled = 0;
    Fuzzer::new(corpus).cases(300).run(|input| {
        let bytes = frame(input);
        let sending = async { tokio::time::timeout(ANSWER_MAX, send(&server, &bytes)).await };
        handled += u64::from(runtime.block_on(sending).expect("the server responds"));
        let panics = std::mem::take(&mut *PANICS.lock().expect("a list"));
        assert!(panics.is_empty(), "{panics:?}");
        true
    });
    assert!(handled > 0, "no request reached a handler");
    runtime.block_on(async {
        assert_eq!(server.client().await.get("/healthz").await.status, 200);
        server.close().await;
    });
}

#[test]
fn fuzz_http1_requests() {
    // Half of the requests keep a length that may be wrong.
    let frame = |request: &[u8]| match request.len() % 2 {
        0 => with_length(request),
        _ => request.to_vec(),
    };
    run(|requests| requests, frame);
}

#[test]
fn fuzz_http2_connections() {
    let connections = calls().map(|(path, message)| grpc(path, &message));
    run(|_| connections.into(), <[u8]>::to_vec);
}

/// The first byte of an input selects the method.
#[test]
fn fuzz_grpc_messages() {
    let numbered = (0..).zip(calls());
    let corpus = numbered.map(|(number, (_, message))| [vec![number], message].concat());
    run(
        |_| corpus.collect(),
        |input| {
            let (number, message) = input.split_first().unwrap_or((&0, &[]));
            grpc(calls()[usize::from(*number) % calls().len()].0, message)
        },
    );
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
