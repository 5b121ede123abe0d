//! Tests of the import against a fake server with injected errors.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::*;
use crate::endpoints::{SignIn, TlsArgs};

/// A fake server that serves batches from memory. The key selects the behaviour: `bad` is rejected, `later` fails once
/// with a retryable error, and `poison` fails the whole request.
#[derive(Default)]
struct Fake {
    stored: Mutex<BTreeMap<String, Value>>,
    seen_later: Mutex<HashSet<String>>,
    requests: Mutex<u64>,
}

impl Fake {
    async fn start(self: &Arc<Self>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let fake = Arc::clone(self);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let fake = Arc::clone(&fake);
                let service = service_fn(move |request| Arc::clone(&fake).respond(request));
                let http = hyper::server::conn::http1::Builder::new();
                tokio::spawn(http.serve_connection(TokioIo::new(stream), service));
            }
        });
        url
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, hyper::Error> {
        if request.method() == hyper::Method::GET {
            return Ok(Response::default());
        }
        let body = request.into_body().collect().await?.to_bytes();
        *self.requests.lock().unwrap() += 1;
        let body: Value = serde_json::from_slice(&body).unwrap();
        // A transaction has no key that another client has written.
        let Some(operations) = body["operations"].as_array() else {
            if let Some(put) = body.pointer("/then/0/put") {
                let key = put["key"].as_str().unwrap().to_owned();
                self.stored
                    .lock()
                    .unwrap()
                    .insert(key, put["value"].clone());
            }
            return Ok(Response::new(Full::from(
                r#"{"succeeded": true, "revision": 1}"#,
            )));
        };
        let keys: Vec<&str> = operations
            .iter()
            .map(|op| op["put"]["key"].as_str().unwrap())
            .collect();
        if keys.iter().any(|key| key.contains("poison")) {
            let code = keys[0].strip_prefix("poison:").unwrap_or("malformed_json");
            let problem = json!({"code": code, "detail": "no", "retryable": false});
            let response = Response::builder()
                .status(StatusCode::BAD_REQUEST)
                .header("content-type", "application/problem+json");
            return Ok(response.body(Full::from(problem.to_string())).unwrap());
        }
        let results: Vec<Value> = operations.iter().map(|op| self.put(&op["put"])).collect();
        Ok(Response::new(Full::from(
            json!({"results": results}).to_string(),
        )))
    }

    fn put(&self, put: &Value) -> Value {
        let key = put["key"].as_str().unwrap();
        if key.contains("bad") {
            return json!({"error": {"code": "key_too_long", "detail": "d", "retryable": false}});
        }
        if key.contains("later") && self.seen_later.lock().unwrap().insert(key.to_owned()) {
            return json!({"error": {"code": "unavailable", "detail": "d", "retryable": true}});
        }
        self.stored
            .lock()
            .unwrap()
            .insert(key.to_owned(), put["value"].clone());
        json!({"put": {"key": key, "revision": 1}})
    }
}

async fn import(endpoints: Vec<String>, text: &str, retry_timeout: Duration) -> Import {
    let cluster = Cluster {
        endpoints,
        timeout: Duration::from_secs(5),
        has_explicit_timeout: false,
        waits_for_cluster: false,
        tls: TlsArgs::default(),
        sign_in: SignIn::default(),
    };
    let sender = Arc::new(Sender::new(cluster.connect().unwrap(), retry_timeout));
    let limits = ImportLimits {
        keys: 4,
        parallel: 3,
    };
    let import = Import::new(sender, KeyRules::default(), limits, ProgressBar::hidden());
    import.read(text.as_bytes()).await.unwrap()
}

fn lines(keys: impl Iterator<Item = String>) -> String {
    keys.enumerate()
        .map(|(n, key)| format!("{{\"key\":\"{key}\",\"value\":{n}}}\n"))
        .collect()
}

const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn the_later_line_wins() {
    let fake = Arc::new(Fake::default());
    let url = fake.start().await;
    let text = lines((0..200).map(|n| format!("k{}", n % 7)));
    let done = import(vec![url], &text, RETRY_TIMEOUT).await;
    assert_eq!((done.written, done.failed), (200, 0));
    let stored = fake.stored.lock().unwrap();
    let expected = (193..200).map(|n| (format!("k{}", n % 7), json!(n)));
    assert_eq!(*stored, expected.collect());
}

#[tokio::test]
async fn import_retries_after_retryable_errors() {
    let fake = Arc::new(Fake::default());
    let url = fake.start().await;
    let text = lines((0..20).map(|n| {
        if n % 5 == 0 {
            format!("later{n}")
        } else {
            format!("k{n}")
        }
    }));
    // A closed port precedes the working endpoint, like a failed node.
    let closed = {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        format!("http://{}", listener.local_addr().unwrap())
    };
    let done = import(vec![closed, url], &text, RETRY_TIMEOUT).await;
    assert_eq!((done.written, done.failed), (20, 0));
    assert!(done.retries >= 4, "{}", done.retries);
    assert!(done.report(Duration::ZERO).is_ok());
}

#[tokio::test]
async fn bad_lines_do_not_fail_other_lines() {
    let fake = Arc::new(Fake::default());
    let url = fake.start().await;
    let keys = ["a", "bad", "b", "poison", "c", "d"].map(str::to_owned);
    let text = format!("{}not json\n\n", lines(keys.into_iter()));
    let done = import(vec![url], &text, RETRY_TIMEOUT).await;
    assert_eq!((done.written, done.failed), (4, 3));
    assert_eq!(done.report(Duration::ZERO).unwrap_err().code, 1);
}

#[tokio::test]
async fn import_gives_up_after_the_retry_timeout() {
    let text = lines((0..40).map(|n| format!("k{n}")));
    let closed = vec!["http://127.0.0.1:1".to_owned()];
    let done = import(closed, &text, Duration::ZERO).await;
    assert_eq!(done.written, 0);
    assert!(done.failed >= 4 && done.fatal_error.is_some());
}

#[tokio::test]
async fn missing_credentials_end_the_import() {
    let url = Arc::new(Fake::default()).start().await;
    let text = lines((0..40).map(|_| "poison:not_signed_in".to_owned()));
    let done = import(vec![url], &text, RETRY_TIMEOUT).await;
    assert!(done.failed == 1 && done.fatal_error.is_some());
}
