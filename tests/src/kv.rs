//! Key-value requests to a cluster.

use std::time::Duration;

pub use caucus_sdk::encoded;
use serde_json::{Value, json};

use crate::http::{Client, HttpResponse};
use crate::wait::wait_for;

/// The maximum response time of a cluster that has a quorum, including elections.
pub const RESPONSE_LIMIT: Duration = Duration::from_secs(30);
/// The number of reads in one batch.
const BATCH_READS: usize = 128;

/// Returns the URL path of a key.
pub fn path(key: &str) -> String {
    format!("/v1/kv/{}", encoded(key))
}

/// Reads a key, retrying transient errors. Returns `None` if the key does not exist.
pub fn get(client: &mut Client, key: &str) -> Option<Value> {
    let response = persistent(client, "GET", &path(key), b"");
    match response.status {
        200 => Some(response.json()),
        404 => None,
        status => panic!("GET {key}: {status} {}", response.text()),
    }
}

/// Like [`get`] for each key, but sends the reads in batches.
pub fn get_all(client: &mut Client, keys: &[String]) -> Vec<Option<Value>> {
    let mut records = Vec::new();
    for keys in keys.chunks(BATCH_READS) {
        let reads = Vec::from_iter(keys.iter().map(|key| json!({ "get": { "key": key } })));
        let body = format!(r#"{{"operations":{}}}"#, Value::Array(reads));
        let mut response = persistent(client, "POST", "/v1/batch", body.as_bytes()).done();
        let results = response["results"]
            .as_array_mut()
            .expect("a list of results");
        assert_eq!(results.len(), keys.len());
        for (key, result) in keys.iter().zip(results) {
            records.push(if result["get"]["key"] == key.as_str() {
                Some(result["get"].take())
            } else if result["error"]["retryable"] == Value::Bool(true) {
                get(client, key)
            } else {
                assert_eq!(result["error"]["code"], "key_not_found", "{key}: {result}");
                None
            });
        }
    }
    records
}

/// Sets a key to a JSON value. Panics if the write is not acknowledged.
pub fn put(client: &mut Client, key: &str, value: &Value) -> Value {
    let response = put_once(client, key, value, &[]).expect("the node responds");
    assert!(
        [200, 201].contains(&response.status),
        "{} {}",
        response.status,
        response.text()
    );
    response.json()
}

/// Makes one attempt to set a key to a JSON value.
pub fn put_once(
    client: &mut Client,
    key: &str,
    value: &Value,
    condition: &[(&str, &str)],
) -> std::io::Result<HttpResponse> {
    let mut headers = vec![("content-type", "application/json")];
    headers.extend(condition);
    client.request("PUT", &path(key), &headers, value.to_string().as_bytes())
}

/// Makes one attempt to run a transaction. Returns the status and body if a response arrives.
pub fn txn(client: &mut Client, body: &Value) -> Option<(u16, Value)> {
    let sent = client.try_send("POST", "/v1/txn", body);
    sent.ok().map(|response| (response.status, response.json()))
}

/// Lists all keys under a prefix, following pagination.
pub fn list(client: &mut Client, prefix: &str) -> Vec<Value> {
    let base = format!("/v1/kv?limit=1000&prefix={}", encoded(prefix));
    let mut items = Vec::new();
    let mut target = base.clone();
    loop {
        let response = persistent(client, "GET", &target, b"");
        assert_eq!(response.status, 200, "{}", response.text());
        let page = response.json();
        items.extend(
            page["items"]
                .as_array()
                .expect("a page has items")
                .iter()
                .cloned(),
        );
        match page["cursor"].as_str() {
            Some(cursor) => target = format!("{base}&cursor={}", encoded(cursor)),
            None => return items,
        }
    }
}

/// Retries a read-only request until the response is not a retryable error.
fn persistent(client: &mut Client, method: &str, target: &str, body: &[u8]) -> HttpResponse {
    wait_for(
        &format!("a response to {method} {target}"),
        RESPONSE_LIMIT,
        || {
            let response = client.request(method, target, &[], body).ok();
            response.filter(|response| !response.is_retryable())
        },
    )
}
