//! Tests of range deletions that are too large for one transaction.

use crate::support::FrontendServer;
use crate::support::groups::REMOVED_MAX;

use serde_json::json;

#[tokio::test]
async fn a_large_range_is_deleted_in_chunks() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let keys = 2 * REMOVED_MAX + 17;
    for n in 0..keys {
        let path = format!("/v1/kv//one/place/{n:04}");
        assert_eq!(client.put(&path, "v").await.status, 201);
    }
    assert_eq!(client.put("/v1/kv//one/planet", "v").await.status, 201);
    let removal = json!({"then": [{"delete": {"prefix": "/one/place/"}}]}).to_string();
    // A request with an idempotency key must be atomic, so it cannot be split.
    let named = ["idempotency-key: once"];
    let refused = client.send("POST", "/v1/txn", &named, removal.clone());
    assert!(refused.await.status.is_client_error());
    let done = client.send("POST", "/v1/txn", &[], removal.clone()).await;
    assert_eq!(done.status, 200);
    let deleted = |answer: serde_json::Value| answer["results"][0]["delete"]["deleted"].clone();
    assert_eq!(deleted(done.json()), keys);
    let left = client.get("/v1/kv?prefix=/one/").await.json();
    assert_eq!(left["items"].as_array().expect("a list").len(), 1, "{left}");
    let again = client.send("POST", "/v1/txn", &[], removal).await;
    assert_eq!(deleted(again.json()), 0);
}
