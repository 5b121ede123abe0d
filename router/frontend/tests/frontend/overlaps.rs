//! An administrative request pauses after its change, and another one runs meanwhile.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use tokio::time::sleep;

use crate::disconnects::node::InProcessNode;
use crate::disconnects::requests::{encode, exchange, server, user_with_role};

const UNKNOWN: &str = r#""outcome":"unknown""#;

/// Returns the response to a request. The handler runs only while the future is polled.
fn send(node: &InProcessNode, line: &str) -> LocalBoxFuture<'static, String> {
    let (server, request) = (server(&node.accessor), encode(line, ""));
    async move { exchange(&server, &request, None).await.unwrap() }.boxed_local()
}

async fn poll_until(request: &mut LocalBoxFuture<'static, String>, is_reached: impl Fn() -> bool) {
    while !is_reached() {
        assert_eq!(request.as_mut().now_or_never(), None);
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_later_rule_does_not_confirm_a_refused_one() {
    let node = InProcessNode::start(&Default::default()).await;
    let response = send(&node, "PUT /v1/kv//a/b/c 1").await;
    assert!(response.starts_with("HTTP/1.1 2"), "{response}");
    let version = || node.serving().router.map().unwrap().rules().version();
    let before = version();
    let rule = r#"PUT /v1/routes?prefix=/a/ {"rule": "segments", "segments": 1}"#;
    let mut refused = send(&node, rule);
    poll_until(&mut refused, || version() > before).await;
    let response = send(&node, r#"PUT /v1/routes?prefix=/b/ {"rule": "key"}"#).await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    let response = refused.await;
    assert!(response.contains("refused or replaced"), "{response}");
    assert!(response.contains(UNKNOWN), "{response}");
}

#[tokio::test(start_paused = true)]
async fn a_denial_after_the_change_of_a_quota_has_an_unknown_outcome() {
    let node = InProcessNode::start(&Default::default()).await;
    // A node follows the accounts in the background only after their first change.
    let response = send(&node, "PUT /v1/roles/first {}").await;
    assert!(response.starts_with("HTTP/1.1 2"), "{response}");
    sleep(Duration::from_secs(2)).await;
    let has_quota = || {
        let known = node.serving().auth_cache.now().clone();
        known.is_some_and(|it| !it.accounts().quotas().is_empty())
    };
    let mut anonymous = send(&node, r#"PUT /v1/quotas?prefix=/a/ {"keys": 1}"#);
    poll_until(&mut anonymous, has_quota).await;
    // This call enables authentication.
    user_with_role(&node, "{}").await;
    let response = anonymous.await;
    assert!(response.starts_with("HTTP/1.1 401"), "{response}");
    assert!(response.contains(UNKNOWN), "{response}");
}
