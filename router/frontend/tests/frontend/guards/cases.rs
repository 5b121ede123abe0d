//! The guards that a single row cannot express.

use caucus_access::{CombinedTxn, ForwardedAction, changes};
use caucus_api::holds::HoldCommand;
use caucus_api::placement::operate::Operation;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::{Outcome, Reason};
use futures::FutureExt as _;
use serde_json::json;

use super::node::{GuardedNode, deadline};

#[tokio::test(start_paused = true)]
async fn denials_stop_at_the_rate_limit_and_stay_in_the_audit_log() {
    let mut node = GuardedNode::start().await;
    let user = node.user("bare", &["requests"]).await;
    let result = node.send(&user, "GET /v1/kv//a").await;
    assert!(result.text.contains("limit_reached"), "{}", result.text);
    assert_eq!(result.lines[0]["result"], "denied");
}

#[tokio::test(start_paused = true)]
async fn an_etcd_range_without_a_deadline_waits_beyond_the_request_timeout() {
    let node = GuardedNode::start().await;
    let permissions = json!([{ "prefix": "/a", "access": "readwrite" }]);
    let role = json!({ "permissions": permissions, "limits": { "bytes_per_s": 1000 } });
    node.add_user("ann", &role).await;
    let user = node.handle("ann").await;
    for method in ["Range", "RangeStream", "DeleteRange"] {
        assert!(user.charge_bytes(|| 7000) > user.options().timeout);
        let request = format!(r#"grpc KV/{method} {{"key": "L2E=", "range_end": "L2I="}}"#);
        let (is_ok, text) = node.complete("ann", &request).await.unwrap();
        assert!(is_ok, "{method}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_administrator_can_hash_a_password() {
    let mut node = GuardedNode::start().await;
    let name = node.user("bare", &[]).await;
    let user = node.handle(&name).await;
    let error = user.hash("two".to_owned(), deadline()).await.unwrap_err();
    assert!(matches!(error.reason, Reason::Denied(_)), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_listing_of_leases_is_a_scan() {
    let mut node = GuardedNode::start().await;
    let name = node.user("bare", &["expensive"]).await;
    let user = node.handle(&name).await;
    let one = user.admit_forwarded(ForwardedAction::ShowLease, deadline());
    assert!(one.await.is_ok());
    let all = user.admit_forwarded(ForwardedAction::ListLeases, deadline());
    assert!(all.now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn forwarded_and_combined_transactions_log_the_executed_branch() {
    let node = GuardedNode::start().await;
    let root = node.handle("root").await;
    let txn = TxnBuilder::new()
        .if_there(&"/a".into())
        .remove(&"/a".into());
    let txn = txn.otherwise().remove(&"/b".into());
    let action = ForwardedAction::Keys("txn", txn.clone().build());
    let mut permit = root.admit_forwarded(action, deadline()).await.unwrap();
    permit.set_path(vec![false]);
    permit.finish(Ok(0));
    let mut combined = CombinedTxn::default();
    combined.supersede(&root, txn, deadline()).await.unwrap();
    assert!(!combined.commit(deadline()).await.unwrap());
    let lines = node.audit_lines("root").await;
    assert_eq!(lines.len(), 2);
    for line in lines {
        assert_eq!(line["about"], json!([{ "key": "/b" }]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_violation_quotes_only_a_readable_schema() {
    let node = GuardedNode::start().await;
    let parts = ["v/", "h/", "m/", "r/", "a/"];
    let mut permissions = Vec::from(
        parts.map(|it| json!({ "prefix": format!("/@config/app/{it}"), "access": "readwrite" })),
    );
    permissions.push(json!({ "key": "/@config/app/p", "access": "read" }));
    node.add_user("ann", &json!({ "permissions": permissions }))
        .await;
    // Simulated time would pass while the validator's thread runs.
    tokio::time::resume();
    node.run(r#"PUT /v1/config/app/a?schema&timeout=50 {"required": ["SECRET"]}"#)
        .await
        .unwrap();
    for (user, may_read) in [("root", true), ("ann", false)] {
        let text = node
            .send(user, "PUT /v1/config/app/a?timeout=50 {}")
            .await
            .text;
        assert!(text.contains("schema_violation"), "{text}");
        assert!(text.contains(r#""keyword":"required""#), "{text}");
        assert_eq!(text.contains("SECRET"), may_read, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_revocation_applies_to_a_queued_write() {
    let node = GuardedNode::start().await;
    let permissions = json!([{ "prefix": "/a", "access": "readwrite" }]);
    let role = json!({ "permissions": permissions, "limits": { "bytes_per_s": 1000 } });
    node.add_user("ann", &role).await;
    let user = node.handle("ann").await;
    user.charge_bytes(|| 20_000);
    let txn = TxnBuilder::new().put(&"/a".into(), Default::default());
    let mut write = Box::pin(user.execute(txn, None, deadline()));
    assert!(write.as_mut().now_or_never().is_none());
    node.run("DELETE /v1/users/ann").await.unwrap();
    let error = write.await.unwrap_err();
    assert!(matches!(error.reason, Reason::Denied(_)), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_revocation_applies_to_the_read_after_a_latch_wait() {
    let node = GuardedNode::start().await;
    let role = json!({ "permissions": [{ "prefix": "/a", "access": "readwrite" }] });
    node.add_user("ann", &role).await;
    let mut holder = node.system().update_of(&"/a".into(), deadline());
    assert!(holder.next_attempt().await && holder.may_write().await);
    let mut update = node.handle("ann").await.update_of(&"/a".into(), deadline());
    assert!(update.next_attempt().await && !update.may_write().await);
    node.run("DELETE /v1/users/ann").await.unwrap();
    assert!(update.next_attempt().await);
    let read = update
        .reader()
        .get("/a".into(), false, Revision(0), deadline());
    let error = read.await.unwrap_err();
    assert!(matches!(error.reason, Reason::Denied(_)), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn the_retry_of_a_grant_succeeds_at_the_lease_limit() {
    let node = GuardedNode::start().await;
    let role = json!({ "permissions": [], "limits": { "leases": 1 } });
    node.add_user("ann", &role).await;
    let user = node.handle("ann").await;
    let [first, second] = [b"a", b"b"].map(|name| Some(user.idempotency_key(&[], name, &[])));
    let granted = user.grant(None, 60, first, deadline()).await.unwrap();
    let retried = user.grant(None, 60, first, deadline()).await.unwrap();
    assert_eq!(retried.id, granted.id);
    assert!(user.grant(None, 60, second, deadline()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn an_optional_idempotency_key_of_a_user_stays_optional() {
    let node = GuardedNode::start().await;
    let name = b"caucus-optional-a";
    let key = node.handle("root").await.idempotency_key(&[], name, &[]);
    assert_eq!(key, key.with_prefix_of(name));
    assert_ne!(key, key.with_prefix_of(b"a"));
}

#[tokio::test(start_paused = true)]
async fn a_writer_cannot_restore_a_record_that_outgrows_a_backup() {
    let node = GuardedNode::start().await;
    let role = json!({ "permissions": [{ "prefix": "", "access": "readwrite" }] });
    node.add_user("ann", &role).await;
    let text = node
        .send("ann", "POST /v1/restore backup:oversized")
        .await
        .text;
    assert!(text.contains("content type and ACLs"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_refused_restore_does_not_deny_its_new_lease() {
    let node = GuardedNode::start().await;
    for is_new in [true, false] {
        let request = "POST /v1/restore?full backup:lease-then-failure";
        let error = node.run(request).await.unwrap_err();
        assert!(error.contains("invalid_request"), "{error}");
        assert_eq!(error.contains(r#""outcome":"unknown""#), is_new, "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn administrative_steps_record_their_changes() {
    let node = GuardedNode::start().await;
    let root = node.handle("root").await;
    let resume = root.operate(Operation::Pause(false), deadline());
    let tracked = changes::track(Box::pin(resume)).await;
    assert!(matches!(tracked, (Ok(_), true)), "an operator request");
    let enable = root.change_holds(HoldCommand::Enable(true), deadline());
    let tracked = changes::track(Box::pin(enable)).await;
    assert!(matches!(tracked, (Ok(_), true)), "a change of the holds");
    for result in [Ok(()), Err(())] {
        let (line, work) = (("promote", json!({})), std::future::ready(result));
        let step = root.run_promotion_step(line, work, |_| Outcome::NotApplied, deadline());
        let (done, has_changed) = changes::track(Box::pin(step)).await;
        assert_eq!((done.unwrap(), has_changed), (result, result.is_ok()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_operator_request_is_audited_as_failed() {
    let node = GuardedNode::start().await;
    let result = node.send("root", "DELETE /v1/nodes/1").await;
    assert!(result.text.contains("node_in_use"), "{}", result.text);
    assert_eq!(result.lines.last().unwrap()["result"], "failed");
}

#[tokio::test(start_paused = true)]
async fn an_etcd_password_change_without_a_password_disables_the_login() {
    let node = GuardedNode::start().await;
    node.run(r#"POST /v3/auth/user/changepw {"name": "root"}"#)
        .await
        .unwrap();
    for password in ["", "one"] {
        let login = json!({ "name": "root", "password": password });
        let request = format!("POST /v3/auth/authenticate {login}");
        let error = node.run(&request).await.unwrap_err();
        assert!(error.contains("authentication failed"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_etcd_comparison_matches_a_negative_lease_id() {
    let node = GuardedNode::start().await;
    for request in [
        r#"POST /v3/lease/grant {"ID": "-5", "TTL": "600"}"#,
        r#"POST /v3/kv/put {"key": "YQ==", "lease": "-5"}"#,
    ] {
        node.run(request).await.unwrap();
    }
    let txn = json!({
        "compare": [{ "key": "YQ==", "target": "LEASE", "result": "EQUAL", "lease": "-5" }],
        "success": [{ "request_put": { "key": "YQ==" } }],
    });
    let response = node.run(&format!("POST /v3/kv/txn {txn}")).await.unwrap();
    assert!(response.contains(r#""succeeded":true"#), "{response}");
}

#[tokio::test(start_paused = true)]
async fn a_serializable_etcd_transaction_limits_the_sum_of_its_results() {
    let node = GuardedNode::start().await;
    for key in ["a1", "a2", "a3"] {
        let put = Put {
            value: vec![1_u8; 1 << 20].into(),
            ..Put::default()
        };
        let txn = TxnBuilder::new().put(&key.into(), put);
        node.system().execute(txn, None, deadline()).await.unwrap();
    }
    // The local revision of every group passes the writes meanwhile.
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    let range = json!({ "key": "YQ==", "range_end": "Yg==", "serializable": true });
    let ranges = vec![json!({ "request_range": range }); 86];
    let request = format!("POST /v3/kv/txn {}", json!({ "success": ranges }));
    let text = node.send("root", &request).await.text;
    assert!(text.contains("the results exceed"), "{text:.200}");
}

#[tokio::test(start_paused = true)]
async fn a_sequential_znode_with_the_longest_path_can_be_deleted() {
    use caucus_api::znode;

    let node = GuardedNode::start().await;
    let bytes_max = znode::new_path_bytes_max(&znode::root("test"));
    let path = format!("/p/{}", "a".repeat(bytes_max - 3));
    node.run("zk create /p").await.unwrap();
    node.run(&format!("zk create2 {path}")).await.unwrap();
    let request = format!("zk setData,delete {path}0000000000");
    node.run(&request).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_configuration_version_without_its_value_is_refused() {
    let node = GuardedNode::start().await;
    node.run("PUT /v1/config/app/a 1").await.unwrap();
    node.run("PUT /v1/config/app/a 2").await.unwrap();
    let key = format!("/@config/app/h/a\0{:016x}", 1);
    let txn = TxnBuilder::new().remove(&key.into());
    node.system().execute(txn, None, deadline()).await.unwrap();
    for request in [
        "GET /v1/config/app/a?version=1",
        "POST /v1/config/app/a?rollback=1",
    ] {
        let error = node.run(request).await.unwrap_err();
        assert!(error.contains("version 1 is missing"), "{error}");
    }
}
