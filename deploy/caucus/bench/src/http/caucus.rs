//! Caucus' native HTTP API.

use std::io::Write;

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

/// Appends the complete request: headers and body.
pub(super) fn encode(host: &str, request: &Request<'_>, out: &mut Vec<u8>) {
    let written = match request {
        Request::Put(pair) => write!(
            out,
            "PUT /v1/kv/{} HTTP/1.1\r\nHost: {host}\r\nContent-Type: text/plain\r\n\
                 Content-Length: {}\r\n\r\n{}",
            utf8_percent_encode(pair.key, ESCAPED),
            pair.value.len(),
            pair.value,
        ),
        Request::Get(pair) => write!(
            out,
            "GET /v1/kv/{} HTTP/1.1\r\nHost: {host}\r\nAccept: application/json\r\n\r\n",
            utf8_percent_encode(pair.key, ESCAPED),
        ),
        Request::Batch(pairs) => post(out, host, "/v1/batch", &batch_body(pairs)),
        Request::Lock(number) => post(
            out,
            host,
            &format!("/v1/locks/bench-{number}/acquire"),
            r#"{"ttl":60}"#,
        ),
        Request::Publish(topic, pairs) => {
            let path = format!("/v1/topics/bench-{topic}/messages");
            post(out, host, &path, &publish_body(pairs))
        }
        // Option validation rejects these workloads.
        Request::Txn(_) | Request::List(_) => {
            unreachable!("transactions and listings require gRPC")
        }
    };
    written.expect("writing to memory cannot fail");
}

/// Appends the request that releases a lock, with the acquire response as its body.
pub(super) fn release(host: &str, number: usize, acquired: &[u8], out: &mut Vec<u8>) {
    let path = format!("/v1/locks/bench-{number}/release");
    let written = post(out, host, &path, &String::from_utf8_lossy(acquired));
    written.expect("writing to memory cannot fail");
}

/// Inserts a random idempotency key, in the Python client's format, after the request line of an encoded request.
pub(super) fn add_idempotency_key(request: &mut Vec<u8>) {
    let line_end = request.iter().position(|byte| *byte == b'\n');
    let headers = 1 + line_end.expect("a request begins with its request line");
    let length = request.len();
    let written = write!(request, "Idempotency-Key: {:032x}\r\n", fastrand::u128(..));
    written.expect("writing to memory cannot fail");
    request[headers..].rotate_left(length - headers);
}

pub(super) fn post(out: &mut Vec<u8>, host: &str, path: &str, body: &str) -> std::io::Result<()> {
    write!(
        out,
        "POST {path} HTTP/1.1\r\nHost: {host}\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len(),
    )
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

    fn encoded(request: &Request<'_>) -> String {
        let mut out = Vec::new();
        encode("h:1", request, &mut out);
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn a_key_is_one_path_segment() {
        let pair = BenchPair {
            key: "/bench/1/2",
            value: "abc",
        };
        let put = encoded(&Request::Put(pair));
        assert!(
            put.starts_with("PUT /v1/kv/%2Fbench%2F1%2F2 HTTP/1.1\r\nHost: h:1\r\n"),
            "{put}"
        );
        assert!(put.ends_with("Content-Length: 3\r\n\r\nabc"), "{put}");
        let get = encoded(&Request::Get(pair));
        assert!(
            get.starts_with("GET /v1/kv/%2Fbench%2F1%2F2 HTTP/1.1\r\n"),
            "{get}"
        );
        assert!(get.ends_with("\r\n\r\n"), "{get}");
    }

    #[test]
    fn each_request_gets_its_own_idempotency_key() {
        let plain = encoded(&Request::Lock(1));
        let header = || {
            let mut request = plain.clone().into_bytes();
            add_idempotency_key(&mut request);
            let text = String::from_utf8(request).expect("text");
            let mut lines: Vec<&str> = text.split("\r\n").collect();
            let added = lines.remove(1).to_owned();
            assert_eq!(lines.join("\r\n"), plain);
            added
        };
        let (first, second) = (header(), header());
        assert_eq!(
            first.strip_prefix("Idempotency-Key: ").map(str::len),
            Some(32)
        );
        assert_ne!(first, second);
    }

    #[test]
    fn batch_body_is_json_and_matches_content_length() {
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
        let text = encoded(&Request::Batch(pairs));
        let (head, body) = text
            .split_once("\r\n\r\n")
            .expect("the request has headers and a body");
        assert!(
            head.ends_with(&format!("Content-Length: {}", body.len())),
            "{head}"
        );
        let body: serde_json::Value = serde_json::from_str(body).expect("JSON");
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
