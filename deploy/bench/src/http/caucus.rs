//! Caucus' native HTTP API.

use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::keyspace::BenchPair;
use crate::workload::Request;

/// Escapes all but the unreserved characters, so the slashes of a key become `%2F`.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain");

/// A request without the headers of its connection, or the reason why its path is invalid.
pub(super) type Encoded = http::Result<http::Request<String>>;

pub(super) fn encode(request: &Request<'_>) -> Encoded {
    let path = |key| format!("/v1/kv/{}", utf8_percent_encode(key, ESCAPED));
    match request {
        Request::Put(pair) => {
            let head = http::Request::put(path(pair.key)).header(CONTENT_TYPE, TEXT);
            head.body(pair.value.to_owned())
        }
        Request::Get(pair) => {
            let head = http::Request::get(path(pair.key)).header(ACCEPT, JSON);
            head.body(String::new())
        }
        Request::Batch(pairs) => post("/v1/batch", batch_body(pairs)),
        Request::Lock(number) => {
            let path = format!("/v1/locks/bench-{number}/acquire");
            post(&path, r#"{"ttl":60}"#.to_owned())
        }
        Request::Publish(topic, pairs) => {
            let path = format!("/v1/topics/bench-{topic}/messages");
            post(&path, publish_body(pairs))
        }
        // Option validation rejects these workloads.
        Request::Txn(_) | Request::List(_) => {
            unreachable!("transactions and listings require gRPC")
        }
    }
}

/// Builds the request that releases a lock, with the acquire response as its body.
pub(super) fn release(number: usize, acquired: &[u8]) -> Encoded {
    let path = format!("/v1/locks/bench-{number}/release");
    post(&path, String::from_utf8_lossy(acquired).into_owned())
}

pub(super) fn post(path: &str, body: String) -> Encoded {
    let head = http::Request::post(path).header(CONTENT_TYPE, JSON);
    head.body(body)
}

fn publish_body(pairs: &[BenchPair<'_>]) -> String {
    let message = |pair: &BenchPair<'_>| format!(r#"{{"value":"{}"}}"#, pair.value);
    let messages: Vec<_> = pairs.iter().map(message).collect();
    format!(r#"{{"messages":[{}]}}"#, messages.join(","))
}

/// Builds the body of a batch. Values need no JSON escaping. Keys contain the user's prefix, so `serde_json` encodes
/// them.
fn batch_body(pairs: &[BenchPair<'_>]) -> String {
    let put = |pair: &BenchPair<'_>| {
        let key = serde_json::Value::from(pair.key);
        format!(r#"{{"put":{{"key":{key},"value":"{}"}}}}"#, pair.value)
    };
    let puts: Vec<_> = pairs.iter().map(put).collect();
    format!(r#"{{"operations":[{}]}}"#, puts.join(","))
}

#[derive(Deserialize)]
struct BatchResponseBody {
    results: Vec<BatchResult>,
}

#[derive(Deserialize)]
struct BatchResult {
    error: Option<IgnoredAny>,
}

/// Whether every operation succeeded. A batch returns status 200 even if some of its operations failed.
pub(super) fn all_done(body: &[u8], expected: usize) -> bool {
    serde_json::from_slice(body).is_ok_and(|BatchResponseBody { results }| {
        results.len() == expected && results.iter().all(|result| result.error.is_none())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_one_path_segment() {
        let pair = BenchPair {
            key: "/bench/1/2",
            value: "abc",
        };
        let put = encode(&Request::Put(pair)).expect("a request");
        assert_eq!(put.method(), "PUT");
        assert_eq!(put.uri(), "/v1/kv/%2Fbench%2F1%2F2");
        assert_eq!(put.body(), "abc");
        let get = encode(&Request::Get(pair)).expect("a request");
        assert_eq!(get.method(), "GET");
        assert_eq!(get.uri(), put.uri());
        assert_eq!(get.body(), "");
    }

    #[test]
    fn batch_body_is_json() {
        let pairs = vec![
            BenchPair {
                key: "/a",
                value: "1",
            },
            BenchPair {
                key: "/b",
                value: "2",
            },
        ];
        let batch = encode(&Request::Batch(pairs)).expect("a request");
        let body: serde_json::Value = serde_json::from_str(batch.body()).expect("JSON");
        let put = |key: &str, value: &str| serde_json::json!({"put": {"key": key, "value": value}});
        assert_eq!(
            body,
            serde_json::json!({"operations": [put("/a", "1"), put("/b", "2")]})
        );
    }

    #[test]
    fn batch_with_one_failed_operation_fails() {
        let good = br#"{"results":[{"revision":1},{"revision":2}]}"#;
        let bad = br#"{"results":[{"revision":1},{"error":{"code":"locked"}}]}"#;
        assert!(all_done(good, 2));
        assert!(!all_done(good, 3));
        assert!(!all_done(bad, 2));
        assert!(!all_done(b"{}", 2));
    }
}
