//! Earlier releases stored JSON with the field `$serde_json::private::RawValue`, which `serde_json` now rejects as a raw
//! value. Every read must still return such a value whole.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use caucus_api::WriteAction;
use caucus_api::shard::{Put, Write};
use caucus_frontend::Accessor;
use caucus_ring::Revision;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::disconnects::node::InProcessNode;
use crate::support::client::{Client, ReceivedResponse};
use crate::support::listen;

const STORED: &str = r#"{"$serde_json::private::RawValue":1}"#;
/// A value of the same length that the HTTP API accepts.
const PLACEHOLDER: &str = r#"{"$serde_json::private::RawValuX":1}"#;

async fn send(client: &mut Client, method: &str, path: &str, body: &str) -> ReceivedResponse {
    let headers = ["content-type: application/json"];
    let response = client.send(method, path, &headers, body.to_owned()).await;
    assert!(response.status.is_success(), "{path}: {:?}", response.body);
    response
}

/// Replaces the placeholder in all records, through the router, which does not interpret values.
async fn replace_placeholders(accessor: &Accessor, client: &mut Client) {
    let deadline = Instant::now() + Duration::from_secs(60);
    let listing: Value = client.get("/v1/kv?prefix=/").await.json();
    for item in listing["items"].as_array().expect("the keys") {
        let key = Bytes::from(item["key"].as_str().expect("a key").to_owned());
        let found = accessor.get(key.clone(), false, Revision(0), deadline);
        let record = found.await.unwrap().record.expect("the key exists");
        let mut value = record.value.to_vec();
        let mut windows = value.windows(PLACEHOLDER.len());
        let Some(at) = windows.position(|window| window == PLACEHOLDER.as_bytes()) else {
            continue;
        };
        value[at..at + STORED.len()].copy_from_slice(STORED.as_bytes());
        let put = Put {
            value: value.into(),
            content_type: record.content_type,
            lease: record.lease,
            ..Put::default()
        };
        let write = Write {
            key,
            action: Some(WriteAction::Put(put)),
            ..Write::default()
        };
        accessor.write(write, None, deadline).await.unwrap();
    }
}

#[tokio::test]
async fn stored_values_with_the_reserved_field_are_read_whole() {
    let node = InProcessNode::start(&Default::default()).await;
    let (address, stop, _) = listen(&node.accessor, Default::default()).await;
    let mut client = Client::connect(&address).await;
    let messages = format!(r#"{{"messages": [{{"value": {PLACEHOLDER}}}]}}"#);
    let candidacy = format!(r#"{{"ttl": 600, "value": {PLACEHOLDER}}}"#);
    let member = format!(r#"{{"ttl": 600, "metadata": {PLACEHOLDER}}}"#);
    let instance =
        format!(r#"{{"address": "a", "port": 1, "ttl": 600, "metadata": {PLACEHOLDER}}}"#);
    for (method, path, body) in [
        ("PUT", "/v1/kv//a/key", PLACEHOLDER),
        ("PUT", "/v1/config/app/value", PLACEHOLDER),
        ("POST", "/v1/topics/t/messages", &messages),
        ("POST", "/v1/elections/e/campaign", &candidacy),
        ("POST", "/v1/members/g", &member),
        ("PUT", "/v1/services/s/one", &instance),
    ] {
        send(&mut client, method, path, body).await;
    }
    replace_placeholders(&node.accessor, &mut client).await;

    let value = format!(r#""value64":"{}""#, STANDARD.encode(STORED));
    let metadata = format!(r#""metadata":{}"#, json!(STORED));
    let get = r#"[{"get": {"key": "/a/key"}}]"#;
    let txn = format!(r#"{{"then": {get}}}"#);
    let batch = format!(r#"{{"operations": {get}}}"#);
    for (method, path, body, expected) in [
        ("GET", "/v1/kv//a/key", "", &value),
        ("GET", "/v1/kv//a/key?history", "", &value),
        ("GET", "/v1/kv?prefix=/a/", "", &value),
        ("POST", "/v1/txn", &txn, &value),
        ("POST", "/v1/batch", &batch, &value),
        ("GET", "/v1/config/app/value", "", &value),
        ("GET", "/v1/config/app/value?version=1", "", &value),
        ("GET", "/v1/config/app/", "", &value),
        ("GET", "/v1/topics/t/messages", "", &value),
        ("GET", "/v1/elections/e/leader", "", &value),
        ("GET", "/v1/members/g", "", &metadata),
        ("GET", "/v1/services/s", "", &metadata),
    ] {
        let response = send(&mut client, method, path, body).await;
        // The command line parses each response as a raw value.
        let text: &RawValue = serde_json::from_slice(&response.body).expect(path);
        assert!(text.get().contains(expected), "{path}: {text}");
    }
    for path in ["/v1/kv//a/key?raw", "/v1/config/app/value?raw"] {
        let raw = client.get(path).await;
        assert_eq!(raw.body, STORED);
        assert_eq!(raw.header("content-type"), Some("application/json"));
    }
    stop.cancel();
}
