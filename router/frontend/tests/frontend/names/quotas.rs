//! Requests at a full quota.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_frontend::Accessor;
use caucus_router::{IdempotencyKey, Reason};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::NamesFixture;
use crate::disconnects::requests::exchange;
use crate::disconnects::socket::peer;

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(10)
}

/// Builds a transaction under `/q/` from puts (`+a`), removals (`-a`), prefix removals (`*a`) and `|` before the other branch.
fn txn_of(script: &str) -> TxnBuilder {
    let guard = TxnBuilder::new().if_created(&"/q/absent".into(), 0);
    script.split(' ').fold(guard, |txn, word| {
        let key = Bytes::from(format!("/q/{}", &word[1..]));
        match &word[..1] {
            "+" => txn.put(&key, Put::default()),
            "-" => txn.remove(&key),
            "*" => txn.remove_below(&key),
            _ => txn.otherwise(),
        }
    })
}

async fn refusal(accessor: &Accessor, txn: TxnBuilder) -> Option<String> {
    match accessor.execute(txn, None, deadline()).await.err()?.reason {
        Reason::Limited(why) => Some(why),
        other => panic!("{other}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_quota_judges_the_net_growth_of_each_branch() {
    let fixture = NamesFixture::start().await;
    let accessor = &fixture.node.accessor;
    assert_eq!(refusal(accessor, txn_of("+a1 +a2")).await, None);
    fixture
        .call("PUT /v1/quotas?prefix=/q/", json!({"keys": 2}))
        .await;
    for (script, fits) in [
        ("+b", false),
        ("-missing +b", false),
        ("-a1 *a1 +b +c", false),
        ("+b | -a1", false),
        ("*a +b +c", true),
        ("-b +d", true),
        ("+e", false),
        ("-c", true),
        ("+e | +f", true),
    ] {
        let refusal = refusal(accessor, txn_of(script)).await;
        assert_eq!(refusal.is_none(), fits, "{script}: {refusal:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_quota_counts_large_metadata() {
    let fixture = NamesFixture::start().await;
    fixture
        .call("PUT /v1/quotas?prefix=/q/", json!({"bytes": 1500}))
        .await;
    for (key, fits) in [("/q/a", true), ("/q/b", false)] {
        let put = Put {
            content_type: "x".repeat(1512),
            ..Put::default()
        };
        let txn = TxnBuilder::new().put(&key.into(), put);
        assert_eq!(refusal(&fixture.node.accessor, txn).await.is_none(), fits);
        sleep(Duration::from_secs(3)).await;
    }
    assert_eq!(
        fixture.get("/v1/quotas").await["quotas"][0]["used"]["bytes"],
        1004
    );
}

#[tokio::test(start_paused = true)]
async fn a_quota_error_names_only_a_readable_prefix() {
    let fixture = NamesFixture::start().await;
    let role = json!({"permissions": [{"prefix": "/q/a", "access": "readwrite"}]});
    fixture.call("PUT /v1/roles/ann", role).await;
    fixture
        .call("PUT /v1/quotas?prefix=/q/", json!({"bytes": 1}))
        .await;
    for user in ["ann", "root"] {
        fixture
            .call(&format!("PUT /v1/users/{user}"), json!({"roles": [user]}))
            .await;
    }
    let accessor = &fixture.node.accessor;
    accessor.guard(deadline()).await.unwrap();
    for (user, place) in [("ann", "its prefix"), ("root", "`/q/`")] {
        let mut client = peer(([127, 0, 0, 1], 0).into());
        client.certificate = Some(user.into());
        let admitted = accessor.admit(&Default::default(), &client).await.unwrap();
        let expected = format!("the quota allows at most 1 bytes under {place}");
        assert_eq!(refusal(&admitted, txn_of("+a")).await, Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn recipes_free_and_keep_holdings_at_a_full_quota() {
    let fixture = NamesFixture::start().await;
    for (line, body) in [
        ("PUT /v1/config/app/value", json!(5)),
        (
            "PUT /v1/services/s/one",
            json!({"address": "127.0.0.1", "port": 1, "ttl": 600}),
        ),
        ("POST /v1/topics/t/message", json!(1)),
        ("POST /v1/topics/t/message", json!(2)),
        (
            "PUT /v1/topics/t/consumers/c",
            json!({"from": "first", "shared": true}),
        ),
        ("PUT /v1/quotas?prefix=/", json!({"keys": 1, "bytes": 1})),
        (
            "POST /v1/services/s/one/heartbeat",
            json!({"status": "warning", "note": "a longer note"}),
        ),
        ("PUT /v1/services/s/one/maintenance", json!({})),
        (
            "POST /v1/topics/t/consumers/c/fetch",
            json!({"member": "a"}),
        ),
        (
            "PUT /v1/topics/t",
            json!({"retention": {"messages_max": 1}}),
        ),
        ("DELETE /v1/config/app/value", Value::Null),
        ("DELETE /v1/services/s/one", Value::Null),
    ] {
        fixture.call(line, body).await;
    }
    for line in ["POST /v1/topics/t/message", "PUT /v1/config/app/value"] {
        assert!(fixture.send(line, json!(3)).await.is_err(), "{line}");
    }
    let recorded = "DELETE /v1/topics/t HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nidempotency-key: once\r\n\r\n";
    let response = exchange(&fixture.server, recorded, None).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 2"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn a_full_quota_answers_the_retry_of_an_executed_request() {
    let fixture = NamesFixture::start().await;
    let accessor = &fixture.node.accessor;
    let create = |name: &'static str| async move {
        let name = IdempotencyKey::new(&[], name.as_bytes(), &[]);
        let done = accessor.execute(txn_of("+a"), Some(name), deadline()).await;
        done.map(|it| it.revision).map_err(|error| error.reason)
    };
    let first = create("first").await.unwrap();
    assert_eq!(refusal(accessor, txn_of("-a +b")).await, None);
    fixture
        .call("PUT /v1/quotas?prefix=/q/", json!({"keys": 1}))
        .await;
    assert_eq!(create("first").await, Ok(first));
    assert!(matches!(create("second").await, Err(Reason::Limited(_))));
    // The refusal has not consumed its idempotency key.
    assert_eq!(refusal(accessor, txn_of("-b")).await, None);
    assert!(create("second").await.unwrap() > first);
}
