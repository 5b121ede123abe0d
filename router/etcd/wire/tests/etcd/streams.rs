//! Tests the gateway's streaming calls, while the request body is open and after it has ended.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use bytes::Bytes;
use caucus_etcd_wire::check::{MAX_REQUEST_BYTES, MESSAGE_OVERHEAD_BYTES};
use caucus_etcd_wire::gateway;
use caucus_etcd_wire::real::Etcd;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use http_body_util::BodyExt as _;
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use fake::{Fake, FakeWatchEvent, REFUSED};
use proxy::Proxy;

use crate::fake;
use crate::proxy;

/// A timeout that only a hung test reaches.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

const CREATE: &str = r#"{"create_request": {"watch_id": "1"}}"#;

struct StreamingGateway {
    address: String,
    task: AbortHandle,
    seen: UnboundedReceiver<FakeWatchEvent>,
}

impl StreamingGateway {
    async fn start() -> Self {
        let (sender, seen) = unbounded_channel();
        let fake = Arc::new(Fake { seen: sender });
        let router = gateway::watch(Arc::clone(&fake))
            .merge(gateway::lease(Arc::clone(&fake)))
            .merge(gateway::election(fake));
        Self::over(router, seen).await
    }

    async fn over(router: Router, seen: UnboundedReceiver<FakeWatchEvent>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener
            .local_addr()
            .expect("the listener has an address")
            .to_string();
        let serve = async move { axum::serve(listener, router).await };
        let task = tokio::spawn(serve).abort_handle();
        Self {
            address,
            task,
            seen,
        }
    }

    async fn post(&self, path: &str, body: impl Into<Body>) -> GatewayLineReader {
        post(&self.address, path, body.into()).await
    }

    async fn sees(&mut self, expected: FakeWatchEvent) {
        let seen = timeout(TEST_TIMEOUT, self.seen.recv()).await;
        assert_eq!(
            seen.expect("timed out waiting for the fake server"),
            Some(expected)
        );
    }
}

impl Drop for StreamingGateway {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn post(address: &str, path: &str, body: Body) -> GatewayLineReader {
    let client: Client<HttpConnector, Body> = Client::builder(TokioExecutor::new()).build_http();
    let request = http::Request::post(format!("http://{address}{path}")).body(body);
    let pending_response = client.request(request.expect("a request"));
    let response = timeout(TEST_TIMEOUT, pending_response)
        .await
        .expect("timed out waiting for the response headers");
    let (head, body) = response.expect("a head").into_parts();
    assert_eq!(head.headers["content-type"], "application/json");
    GatewayLineReader {
        status: head.status.as_u16(),
        body: Body::new(body),
        text: Vec::new(),
    }
}

struct GatewayLineReader {
    status: u16,
    body: Body,
    text: Vec<u8>,
}

impl GatewayLineReader {
    /// Returns the next line without its `header` field, or `None` at the end of the body.
    async fn line(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.text.iter().position(|&byte| byte == b'\n') {
                let line: Vec<u8> = self.text.drain(..=end).collect();
                return Some(without_header(&line));
            }
            let frame = timeout(TEST_TIMEOUT, self.body.frame()).await;
            let Some(frame) = frame.expect("timed out waiting for a line") else {
                // etcd does not terminate an error line with a newline.
                let rest = std::mem::take(&mut self.text);
                return (!rest.is_empty()).then(|| without_header(&rest));
            };
            if let Ok(data) = frame.expect("a frame").into_data() {
                self.text.extend_from_slice(&data);
            }
        }
    }

    async fn lines(&mut self, count: usize) -> Vec<Value> {
        let mut lines = Vec::new();
        for _ in 0..count {
            lines.extend(self.line().await);
        }
        lines
    }
}

fn without_header(line: &[u8]) -> Value {
    let mut line: Value = serde_json::from_slice(line).expect("JSON");
    if let Some(result) = line.get_mut("result").and_then(Value::as_object_mut) {
        result.remove("header");
    }
    line
}

/// Returns a body that the test writes incrementally. Dropping the sender ends the body.
fn open_body() -> (UnboundedSender<Result<Bytes, Infallible>>, Body) {
    let (sender, parts) = unbounded();
    (sender, Body::from_stream(parts))
}

fn send(sender: &UnboundedSender<Result<Bytes, Infallible>>, part: impl Into<Bytes>) {
    sender.unbounded_send(Ok(part.into())).expect("a reader");
}

fn created(id: i64) -> Option<Value> {
    Some(json!({"result": {"watch_id": id.to_string(), "created": true}}))
}

/// The fake server's response to the end of the request stream.
fn event() -> Option<Value> {
    Some(json!({"result": {"events": [{}]}}))
}

fn error_line(grpc: i32, http: u16, message: &str, status: &str) -> Value {
    json!({"error": {
        "code": grpc, "grpc_code": grpc, "http_code": http, "message": message, "http_status": status,
    }})
}

fn too_large(found: &str) -> Value {
    let text = format!("grpc: received message larger than max ({found}2097152)");
    error_line(8, 429, &text, "Too Many Requests")
}

fn large_create(bytes: usize) -> String {
    format!(
        r#"{{"create_request": {{"key": "{}"}}}}"#,
        "YWFh".repeat(bytes / 3)
    )
}

#[tokio::test]
async fn responses_arrive_while_the_body_is_open() {
    let mut gateway = StreamingGateway::start().await;
    let (sender, body) = open_body();
    send(&sender, CREATE);
    let mut response = gateway.post("/v3/watch", body).await;
    assert_eq!(response.status, 200);
    assert_eq!(response.line().await, created(1));
    send(&sender, r#"{"create_request": {"watch"#);
    send(&sender, r#"_id": "2"}}"#);
    assert_eq!(response.line().await, created(2));
    send(
        &sender,
        r#" {"cancelRequest": {"watchId": "2"}} {"progress_request": {}}"#,
    );
    let cancelled = json!({"result": {"watch_id": "2", "canceled": true}});
    assert_eq!(response.line().await, Some(cancelled));
    let progress = json!({"result": {"watch_id": "-1"}});
    assert_eq!(response.line().await, Some(progress));
    drop(sender);
    assert_eq!(response.line().await, event());
    drop(response);
    gateway.sees(FakeWatchEvent::Dropped).await;
}

#[tokio::test]
async fn one_body_holds_several_messages() {
    let gateway = StreamingGateway::start().await;
    let two = r#"{"create_request": {"watch_id": 2, "x": "}\"{\\"}}"#;
    for between in ["", "\n", " \r\n\t"] {
        let body = format!("{between}{CREATE}{between}{two}{between}");
        let mut response = gateway.post("/v3/watch", body).await;
        assert_eq!(response.line().await, created(1), "{between:?}");
        assert_eq!(response.line().await, created(2), "{between:?}");
        assert_eq!(response.line().await, event(), "{between:?}");
    }
    let nothing = json!({"result": {"cancel_reason": "nothing"}});
    for body in ["{}", "null", "null null", "{}null{}"] {
        let mut response = gateway.post("/v3/watch", body).await;
        assert_eq!(response.line().await, Some(nothing.clone()), "{body}");
    }
}

#[tokio::test]
async fn body_may_be_split_at_any_byte() {
    let gateway = StreamingGateway::start().await;
    let (sender, body) = open_body();
    let text = format!(r#"{CREATE}null{{"create_request":{{"watch_id":3,"x":"\"}}é"}}}}"#);
    for byte in text.bytes() {
        send(&sender, vec![byte]);
    }
    drop(sender);
    let mut response = gateway.post("/v3/watch", body).await;
    assert_eq!(response.line().await, created(1));
    assert!(response.line().await.is_some());
    assert_eq!(response.line().await, created(3));
    assert_eq!(response.line().await, event());
}

#[tokio::test]
async fn keepalives_end_with_their_body() {
    let gateway = StreamingGateway::start().await;
    let body = r#"{"ID": "1"}{"ID": 2}"#;
    let mut response = gateway.post("/v3/lease/keepalive", body).await;
    assert_eq!(response.status, 200);
    let first = json!({"result": {"ID": "1", "TTL": "60"}});
    assert_eq!(response.line().await, Some(first));
    let second = json!({"result": {"ID": "2", "TTL": "60"}});
    assert_eq!(response.line().await, Some(second));
    assert_eq!(response.line().await, None);
    let mut response = gateway.post("/v3/lease/keepalive", "").await;
    assert_eq!((response.status, response.line().await), (200, None));
}

#[tokio::test]
async fn an_error_is_the_last_line() {
    let mut gateway = StreamingGateway::start().await;
    let refused = format!(r#"{{"cancel_request": {{"watch_id": {REFUSED}}}}}"#);
    let error = error_line(14, 503, "refused", "Service Unavailable");
    let body = format!("{CREATE}{refused}{CREATE}");
    let mut response = gateway.post("/v3/watch", body).await;
    assert_eq!(response.status, 200);
    assert_eq!(response.line().await, created(1));
    assert_eq!(response.line().await, Some(error.clone()));
    assert_eq!(response.line().await, None);
    gateway.sees(FakeWatchEvent::Dropped).await;
    // An error on the first line also sets the HTTP status.
    let mut response = gateway.post("/v3/watch", refused).await;
    assert_eq!(response.status, 503);
    assert_eq!(response.lines(2).await, [error]);

    let gone = error_line(14, 503, "gone", "Service Unavailable");
    let observe = "/v3/election/observe";
    let mut response = gateway.post(observe, r#"{"name": "YQ=="}"#).await;
    assert_eq!(response.status, 200);
    let leader = json!({"result": {}});
    let expected = [leader.clone(), leader, gone.clone()];
    assert_eq!(response.lines(4).await, expected);
    let mut response = gateway.post(observe, "{}").await;
    assert_eq!(response.status, 503);
    assert_eq!(response.lines(2).await, [gone]);
}

#[tokio::test]
async fn oversized_message_ends_the_stream() {
    let gateway = StreamingGateway::start().await;
    // This message is parsed and then found too large. The size includes the tags and lengths of the key and of its
    // enclosing message.
    let found = too_large("2359306 vs. ");
    // This message is not parsed, because it does not end within the limit. It exceeds the limit by exactly one byte,
    // because a client that is still sending when the connection closes may miss the error.
    let endless = too_large("max ");
    let mut cut = large_create(gateway::MAX_MESSAGE_BYTES * 2);
    cut.truncate(gateway::MAX_MESSAGE_BYTES / 3 * 4 + MESSAGE_OVERHEAD_BYTES + 1);
    for (large, error) in [
        (large_create(MAX_REQUEST_BYTES / 2 * 3), found),
        (cut, endless),
    ] {
        let mut response = gateway.post("/v3/watch", large.clone()).await;
        assert_eq!(response.status, 429);
        assert_eq!(response.lines(2).await, std::slice::from_ref(&error));
        let mut response = gateway.post("/v3/watch", format!("{CREATE}{large}")).await;
        assert_eq!(response.status, 200);
        assert_eq!(response.line().await, created(1));
        assert_eq!(response.lines(2).await, [error]);
    }
}

#[tokio::test]
async fn malformed_message_fails_the_call_if_first_and_otherwise_ends_the_requests() {
    let gateway = StreamingGateway::start().await;
    for bad in ["x", "}", "5 ", "[]", r#""a""#, r#"{"create_request": 5}"#] {
        // The error is returned immediately, before the body ends.
        let (sender, body) = open_body();
        send(&sender, bad);
        let mut response = gateway.post("/v3/watch", body).await;
        assert_eq!(response.status, 500, "{bad}");
        let error = response.line().await.expect("an error");
        assert_eq!(error["code"], 2, "{bad}");
        assert_eq!(error["error"], error["message"], "{bad}");

        let (sender, body) = open_body();
        send(&sender, format!("{CREATE}{bad}{CREATE}"));
        let mut response = gateway.post("/v3/watch", body).await;
        assert_eq!(response.line().await, created(1), "{bad}");
        assert_eq!(response.line().await, event(), "{bad}");
    }
}

#[tokio::test]
async fn client_may_disconnect_before_the_first_response() {
    let mut gateway = StreamingGateway::start().await;
    for ended in [false, true] {
        let (sender, body) = open_body();
        send(&sender, r#"{"cancel_request": {}}"#);
        let sender = (!ended).then_some(sender);
        let address = gateway.address.clone();
        let pending_response = tokio::spawn(async move { post(&address, "/v3/watch", body).await });
        gateway.sees(FakeWatchEvent::Cancelled).await;
        pending_response.abort();
        gateway.sees(FakeWatchEvent::Dropped).await;
        drop(sender);
    }
}

/// The path, the request body, the number of response lines, and whether the response then ends.
const REQUESTS: [(&str, &str, usize, bool); 11] = [
    (
        "watch",
        r#"{"create_request": {"key": "YQ==", "watch_id": 5}}"#,
        1,
        false,
    ),
    (
        "watch",
        r#"{"createRequest": {"key": "YQ==", "startRevision": "1"}}"#,
        2,
        false,
    ),
    (
        "watch",
        r#"{"create_request": {"key": "Yg==", "range_end": "YQ=="}}"#,
        1,
        false,
    ),
    (
        "watch",
        r#"{"create_request": {"key": "YQ==", "watch_id": 5}}{"create_request": {"key": "Yg==", "watch_id": 5}}"#,
        2,
        false,
    ),
    (
        "watch",
        r#"{"create_request": {"key": "YQ=="}}{"cancel_request": {}}"#,
        2,
        false,
    ),
    ("watch", r#"{"progress_request": {}}"#, 1, false),
    (
        "watch",
        r#"null{"create_request": {"key": "YQ=="}} x"#,
        1,
        false,
    ),
    ("watch", "x", 1, true),
    ("lease/keepalive", r#"{"ID": "77"}{"ID": 78} {}"#, 3, true),
    ("lease/keepalive", r#"{"ID": "77"} x"#, 1, true),
    ("election/observe", r#"{"name": "ZQ=="}"#, 1, false),
];

#[tokio::test]
async fn streams_match_etcds_gateway() {
    let Some(etcd) = Etcd::start().await else {
        return;
    };
    let (_, seen) = unbounded_channel();
    let router = gateway::router(Arc::new(Proxy::new(&etcd.channel())));
    let gateway = StreamingGateway::over(router, seen).await;
    for (path, body) in [
        ("kv/put", r#"{"key": "YQ==", "value": "Yg=="}"#),
        ("election/campaign", r#"{"name": "ZQ==", "value": "MQ=="}"#),
    ] {
        let path = format!("/v3/{path}");
        assert_eq!(gateway.post(&path, body).await.status, 200);
    }
    for (path, body, count, ends) in REQUESTS {
        let path = format!("/v3/{path}");
        let mut theirs = post(etcd.address(), &path, Body::from(body)).await;
        let mut ours = gateway.post(&path, body).await;
        assert_eq!(ours.status, theirs.status, "{path} {body}");
        let (lines, expected) = (ours.lines(count).await, theirs.lines(count).await);
        assert_eq!(lines.len(), count, "{path} {body}");
        if ours.status == 200 {
            assert_eq!(lines, expected, "{path} {body}");
        }
        if ends {
            assert_eq!(
                (ours.line().await, theirs.line().await),
                (None, None),
                "{body}"
            );
        }
    }
}
