//! The responses of a node whose admission gate has a queue.

use caucus_access::AdmissionGate;
use futures::FutureExt as _;
use tokio::task::JoinSet;

use crate::disconnects::node::InProcessNode;
use crate::disconnects::requests::user_with_role;
use crate::support::client::Client;
use crate::support::listen;

/// Keeps the ordinary queue occupied until the returned tasks end.
async fn flood(node: &InProcessNode) -> JoinSet<()> {
    let gate = node.accessor.extension::<AdmissionGate>();
    let mut crowd = JoinSet::new();
    for _ in 0..2000 {
        let gate = gate.clone();
        crowd.spawn(async move {
            loop {
                let _permit = gate.wait().await;
            }
        });
    }
    // A task that is spawned last runs after the whole crowd has queued.
    tokio::spawn(async {}).await.unwrap();
    assert!(gate.wait().now_or_never().is_none());
    crowd
}

#[tokio::test]
async fn a_queued_request_is_refused_only_if_it_misses_its_deadline() {
    let node = InProcessNode::start(&Default::default()).await;
    let (addr, stop, server) = listen(&node.accessor, Default::default()).await;
    let mut crowd = flood(&node).await;

    let mut client = Client::connect(&addr).await;
    let refused = client.put("/v1/kv/a?timeout=0.000001", "1").await;
    assert_eq!(refused.is_problem(503, "busy")["outcome"], "not_applied");
    assert!(refused.header("retry-after").is_some());
    assert_eq!(client.get("/v1/kv/a").await.status, 404);
    assert!(client.put("/v1/kv/a", "2").await.status.is_success());

    let headers = ["grpc-timeout: 1n", "content-type: application/grpc"];
    let refused = client.send("POST", "/v3/kv/put", &headers[..1], "{}").await;
    assert_eq!(refused.json()["message"], "etcdserver: too many requests");
    let mut client = Client::connect_http2(&addr).await;
    let refused = client
        .send("POST", "/etcdserverpb.KV/Put", &headers, "")
        .await;
    assert_eq!(refused.header("grpc-status"), Some("8"));

    // A transaction that deletes one key of ten bytes.
    let delete = |key: &str| format!("\0\0\0\0\x10\x12\x0e\x1a\x0c\x0a\x0a{key}");
    let path = "/etcdserverpb.KV/Txn";
    for (key, is_refused) in [("a/ordinary", true), ("a/694d7a1b", false)] {
        let late = client.send("POST", path, &headers, delete(key)).await;
        assert_eq!(late.header("grpc-status") == Some("8"), is_refused, "{key}");
        let served = client.send("POST", path, &headers[1..], delete(key)).await;
        assert!(matches!(served.header("grpc-status"), None | Some("0")));
    }
    crowd.shutdown().await;
    stop.cancel();
    server.await.unwrap();
}

/// A refusal counts as a missed deadline, so a client without credentials could otherwise make the node shed load.
#[tokio::test(start_paused = true)]
async fn the_gate_ignores_the_deadline_of_an_anonymous_request() {
    let node = InProcessNode::start(&Default::default()).await;
    user_with_role(&node, "{}").await;
    // The flood never lets a paused clock advance.
    tokio::time::resume();
    let (addr, stop, server) = listen(&node.accessor, Default::default()).await;
    let mut crowd = flood(&node).await;

    let mut client = Client::connect(&addr).await;
    let denied = client.put("/v1/kv/a?timeout=0.000001", "1").await;
    assert_eq!(denied.status, 401, "{denied:?}");
    crowd.shutdown().await;
    stop.cancel();
    server.await.unwrap();
}
