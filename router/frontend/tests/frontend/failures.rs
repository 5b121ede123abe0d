//! Tests of group failures: what clients see, and how the router retries.

use crate::support;

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use caucus_api::backup::{Entry, Kind};
use caucus_api::shard::{Item, Put, RequestId, Write};
use caucus_api::txn::TxnBuilder;
use caucus_api::{Failure, WriteAction};
use caucus_frontend::Accessor;
use caucus_frontend::http::HttpOptions;
use caucus_node_client::AuthCache;
use caucus_router::{BatchOpResponse, Op, Router, RouterOptions};
use support::FrontendServer;
use support::client::ReceivedResponse;
use tokio::io::{AsyncReadExt, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;

#[tokio::test]
async fn a_write_is_retried_with_the_same_id_and_applied_once() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let lost = || Failure::Unavailable {
        reason: "the leader stepped down".to_owned(),
        unknown: true,
    };
    server.groups.fail([
        Some(Failure::NotLeader { leader: None }),
        Some(Failure::NotLeader { leader: Some(1) }),
        Some(Failure::NotLeader { leader: Some(9) }),
        Some(Failure::Busy("a queue".to_owned())),
        Some(Failure::Moved { epoch: 1 }),
        Some(lost()),
        Some(lost()),
    ]);
    let put = client.put("/v1/kv/k", "v").await;
    assert_eq!(put.status, 201);
    assert_eq!(put.json()["version"], 1, "applied once");
    let ids = server.groups.ids();
    assert_eq!(ids.len(), 8);
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    assert_eq!((ids[0].session, ids[0].sequence), (42, 1));
}

#[tokio::test]
async fn a_leadership_transfer_is_retried_with_a_newer_map() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let failures = [
        Failure::Moved { epoch: 1 },
        Failure::Invalid("the second attempt".to_owned()),
    ];
    server.groups.fail(failures.map(Some));
    let response = client
        .send("POST", "/v1/groups/1/transfer-leader", &[], "")
        .await;
    let problem = response.is_problem(503, "unavailable").to_string();
    assert!(problem.contains("the second attempt"), "{problem}");
}

#[tokio::test]
async fn missing_results_are_neither_a_failed_comparison_nor_a_record() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let named = ["idempotency-key: once"];
    let txn = r#"{"if": [{"key": "k", "version": 0}], "then": [{"delete": {"key": "k"}}]}"#;
    for succeeded in [false, true] {
        server.groups.forget_results(&[succeeded]);
        let done = client
            .send("POST", "/v1/txn", &named, txn.to_owned())
            .await
            .json();
        assert_eq!(done["succeeded"], succeeded, "{done}");
        assert_eq!(done["results_forgotten"], true);
    }
    for (branches, path, body) in [
        (vec![true], "/v1/kv/k/increment", "{}"),
        (vec![true], "/v1/kv/k/append", "tail"),
        (Vec::new(), "/v1/txn", txn),
    ] {
        server.groups.forget_results(&branches);
        let response = client.send("POST", path, &named, body.to_owned()).await;
        let problem = response.is_problem(409, "results_forgotten");
        assert_eq!(problem["retryable"], false);
        assert!(problem.to_string().contains("committed at revision 5"));
    }
    let deadline = Instant::now() + Duration::from_secs(10);
    let granted = server.router.grant_to(None, Some(7), 60, None, deadline);
    assert_eq!(granted.await.unwrap().revision.0, 5);
}

#[tokio::test]
async fn final_failures_report_their_outcome() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    for (failure, status, code) in [
        (Failure::NoSpace(Default::default()), 507, "no_space"),
        (Failure::Expired, 409, "expired"),
        (Failure::FutureRevision, 400, "future_revision"),
        (Failure::Compacted { revision: 7 }, 410, "compacted"),
        (Failure::Conflict, 409, "conflict"),
        (Failure::Invalid("x".to_owned()), 400, "invalid_request"),
        (Failure::Deadline { unknown: false }, 504, "deadline"),
    ] {
        server.groups.fail([Some(failure.clone())]);
        let response = client.put("/v1/kv/k", "v").await;
        let problem = response.is_problem(status, code);
        assert_eq!(problem["outcome"], "not_applied", "{failure:?}");
        server.groups.fail([Some(failure)]);
        let problem = client.get("/v1/kv/k").await.is_problem(status, code);
        assert!(problem.get("outcome").is_none(), "{problem}");
    }
    // Once an attempt may have been applied, no later failure makes the outcome known.
    let lost = Failure::Unavailable {
        reason: "lost".to_owned(),
        unknown: true,
    };
    server
        .groups
        .fail([Some(lost), Some(Failure::NoSpace(Default::default()))]);
    let problem = client
        .put("/v1/kv/k", "v")
        .await
        .is_problem(507, "no_space");
    assert_eq!(problem["outcome"], "unknown");
}

#[tokio::test]
async fn a_restore_reports_the_outcome_of_all_its_writes() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let mut body = BytesMut::new();
    for _ in 0..2 {
        let (key, record) = (Bytes::from("k"), Some(Default::default()));
        Entry::from(Kind::Key(Item { key, record })).append(&mut body);
    }
    let full = || Some(Failure::NoSpace(Default::default()));
    for (script, outcome) in [
        (vec![full(), full()], "not_applied"),
        (vec![full()], "unknown"),
        (
            vec![full(), Some(Failure::Deadline { unknown: true })],
            "unknown",
        ),
    ] {
        server.groups.fail(script);
        let response = client.send("POST", "/v1/restore", &[], body.clone()).await;
        assert_eq!(response.json()["outcome"], outcome, "{response:?}");
    }
}

#[tokio::test]
async fn a_failed_count_does_not_deny_the_change_of_a_quota() {
    let server = FrontendServer::open().await;
    let accessor = Accessor::new(server.router.clone(), AuthCache::without_users(), None);
    server.groups.fail([Some(Failure::Invalid("x".to_owned()))]);
    let (accounts, quotas) = (Default::default(), [Default::default()]);
    let deadline = Instant::now() + Duration::from_secs(10);
    let usage = accessor.quota_usage(&accounts, &quotas[..], deadline).await;
    assert_eq!(usage.unwrap_err().outcome, caucus_router::Outcome::Read);
}

#[tokio::test]
async fn invalid_writes_of_recipes_are_not_applied() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    for (method, path, body, code) in [
        ("POST", "/v1/leases", "{", "malformed_json"),
        ("POST", "/v1/locks/%00/acquire", "{}", "bad_name"),
        (
            "POST",
            "/v1/locks/a/acquire",
            r#"{"wait":-1}"#,
            "invalid_request",
        ),
        ("PUT", "/v1/services/a/b", "{}", "malformed_json"),
        (
            "POST",
            "/v1/counters/a/add?x",
            "{}",
            "unknown_query_parameter",
        ),
        ("PUT", "/v1/config/a/b?schema", "{", "malformed_json"),
        ("DELETE", "/v1/config/a/?schema", "", "invalid_request"),
    ] {
        let problem = client
            .send(method, path, &[], body)
            .await
            .is_problem(400, code);
        assert_eq!(problem["outcome"], "not_applied", "{method} {path}");
    }
    assert!(server.groups.ids().is_empty());
    let problem = client
        .get("/v1/locks/%00")
        .await
        .is_problem(400, "bad_name");
    assert!(problem.get("outcome").is_none(), "reads have no outcome");
}

/// Sends a request with a short timeout to groups that fail every attempt. On a busy machine, the timeout can pass before
/// the first attempt, and the request is then repeated.
async fn until_deadline(method: &str, failure: Option<Failure>) -> ReceivedResponse {
    const FAILURES: usize = 1000;
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    server.groups.fail(vec![failure; FAILURES]);
    let (path, headers, body) = match method {
        "GET" => ("/v1/kv/k", &["caucus-timeout: 0.05"][..], ""),
        _ => ("/v1/kv/k?timeout=0.05", &[][..], "v"),
    };
    for _ in 0..100 {
        let response = client.send(method, path, headers, body).await;
        if server.groups.pending_failures() < FAILURES {
            return response;
        }
    }
    panic!("no {method} request reached a group");
}

#[tokio::test]
async fn unanswered_requests_fail_at_the_deadline() {
    let response = until_deadline("PUT", None).await;
    let problem = response.is_problem(504, "deadline");
    assert_eq!(problem["outcome"], "unknown");
    assert_eq!(problem["retryable"], true);

    let response = until_deadline("GET", None).await;
    response.is_problem(504, "deadline");

    let response = until_deadline("PUT", Some(Failure::Busy("a queue".to_owned()))).await;
    assert_eq!(response.is_problem(503, "busy")["outcome"], "not_applied");
    assert_eq!(response.header("retry-after"), Some("1"));
}

#[tokio::test]
async fn a_group_without_a_leader_is_unavailable() {
    let response = until_deadline("PUT", Some(Failure::NotLeader { leader: None })).await;
    let problem = response.is_problem(503, "unavailable");
    assert_eq!(problem["outcome"], "not_applied");
    assert_eq!(response.header("retry-after"), Some("1"));
}

#[tokio::test]
async fn an_unresponsive_replica_is_retried_before_the_deadline() {
    let options = RouterOptions {
        attempt_timeout: Duration::from_millis(20),
        ..RouterOptions::default()
    };
    let server = FrontendServer::without_map(options, HttpOptions::default()).await;
    server.maps.publish(support::map(1));
    let mut client = server.client().await;
    server.groups.fail([None, None]);
    assert_eq!(client.put("/v1/kv/k", "v").await.status, 201);
    assert_eq!(server.groups.ids().len(), 3);
}

/// The group never responds to the first scan. A second attempt would succeed immediately.
#[tokio::test]
async fn a_scan_is_repeated_only_if_its_node_fails_a_probe() {
    let options = RouterOptions {
        attempt_timeout: Duration::from_millis(1000),
        ..RouterOptions::default()
    };
    let server = FrontendServer::without_map(options, HttpOptions::default()).await;
    server.maps.publish(support::map(1));
    let mut client = server.client().await;
    server.groups.fail([None]);
    let slow = client.get("/v1/kv?prefix=/a/b/&timeout=1.6").await;
    assert_eq!(slow.status, 504);
    server.groups.fail([None, None]);
    assert_eq!(client.get("/v1/kv?prefix=/a/b/").await.status, 200);
}

/// The group never responds to the first attempt, and rejects a second one.
#[tokio::test]
async fn a_cross_group_transaction_is_repeated_only_if_its_node_fails_a_probe() {
    let options = RouterOptions {
        attempt_timeout: Duration::from_millis(1000),
        ..RouterOptions::default()
    };
    let server = FrontendServer::without_map(options, HttpOptions::default()).await;
    server.maps.publish(support::map(1));
    let keys = (0..32).map(|number| format!("/a/{number}/k").into());
    let txn = keys.fold(TxnBuilder::new(), |txn, key| txn.put(&key, Put::default()));
    let txn = txn.build();
    for (script, attempts) in [
        (vec![None], 1),
        (vec![None, None, Some(Failure::Conflict)], 2),
    ] {
        let before = server.groups.ids().len();
        server.groups.fail(script);
        let deadline = Instant::now() + attempts * Duration::from_millis(1600);
        assert!(
            server
                .router
                .txn(txn.clone(), None, deadline)
                .await
                .is_err()
        );
        assert_eq!(server.groups.ids().len() - before, attempts as usize);
    }
}

#[tokio::test]
async fn without_a_map_requests_wait_for_one() {
    let server =
        FrontendServer::without_map(RouterOptions::default(), HttpOptions::default()).await;
    let mut client = server.client().await;
    let response = client.put("/v1/kv/k?timeout=0.03", "v").await;
    let problem = response.is_problem(503, "unavailable");
    assert_eq!(problem["outcome"], "not_applied");
    client
        .get("/v1/kv?timeout=0.03")
        .await
        .is_problem(503, "unavailable");
    client
        .get("/v1/cluster")
        .await
        .is_problem(503, "unavailable");
    assert_eq!(client.get("/readyz").await.status, 503);
    let (put, ()) = tokio::join!(client.put("/v1/kv/k", "v"), async {
        tokio::task::yield_now().await;
        server.maps.publish(support::map(1));
    });
    assert_eq!(put.status, 201);
}

#[tokio::test]
async fn a_moved_key_waits_for_the_newer_map() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    server.groups.fail([Some(Failure::Moved { epoch: 2 })]);
    let (put, ()) = tokio::join!(client.put("/v1/kv/k", "v"), async {
        tokio::task::yield_now().await;
        server.maps.publish(support::map(2));
    });
    assert_eq!(put.status, 201);
}

#[tokio::test]
async fn requests_carry_the_observed_revision_and_session_progress() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    for n in 0..200 {
        client.put(&format!("/v1/kv//d{n}/s/k"), "v").await;
    }
    client.get("/v1/kv/absent").await;
    assert_eq!(server.groups.at_least(), 200);
    assert_eq!(server.router.highest().0, 200);
    let finished = server.groups.finished_below();
    assert!((100..=201).contains(&finished), "{finished}");
}

#[tokio::test]
async fn connections_are_bounded_and_idle_ones_are_closed() {
    let http = HttpOptions {
        connections_max: 1,
        header_read_timeout: Duration::from_millis(100),
        ..HttpOptions::default()
    };
    let server = FrontendServer::without_map(RouterOptions::default(), http).await;
    // A client that sends nothing, or an incomplete request, is disconnected and frees its slot.
    let second = b"GET /healthz HTTP/1.1\r\nhost: a\r\n\r\nGET / HTTP/1.1\r\nho";
    for beginning in [&b""[..], b"P", b"GET / HTTP/1.1\r\nho", second] {
        let mut silent = TcpStream::connect(server.addr()).await.unwrap();
        silent.write_all(beginning).await.unwrap();
        let mut rest = Vec::new();
        let _ = silent.read_to_end(&mut rest).await;
        assert_eq!(rest.starts_with(b"HTTP/1.1 200"), beginning == second);
    }
    assert_eq!(server.client().await.get("/healthz").await.status, 200);
    server.close().await;
}

/// Returns a non-empty store and a fresh router whose first request ID will be rejected as expired.
async fn stale() -> (FrontendServer, Router) {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    // The fresh router shares this session, so advance the sequence to keep their IDs from colliding.
    for count in 1..=2 {
        let put = client.put("/v1/kv/k", "v").await;
        assert_eq!(put.json()["version"], count);
    }
    let fresh = server.fresh_router();
    server.groups.fail([Some(Failure::Expired)]);
    (server, fresh)
}

fn put() -> Write {
    Write {
        key: "other".into(),
        action: Some(WriteAction::Put(Put::default())),
        ..Write::default()
    }
}

/// Asserts that the last two writes had distinct IDs, the second with a newer stamp.
fn assert_fresh_id(ids: &[RequestId]) {
    let [.., first, second] = ids else {
        panic!("{ids:?}");
    };
    assert!(first.sequence < second.sequence, "{ids:?}");
    assert_eq!((first.stamp, second.stamp), (0, 2), "{ids:?}");
}

#[tokio::test]
async fn a_fresh_router_retries_an_expired_id_with_a_newer_one() {
    let (server, fresh) = stale().await;
    let deadline = Instant::now() + Duration::from_secs(20);
    fresh.write(put(), None, deadline).await.unwrap();
    assert_fresh_id(&server.groups.ids());

    let (server, fresh) = stale().await;
    let responses = fresh.batch(vec![Op::Write(put())], deadline).await;
    assert!(
        matches!(responses[..], [Ok(BatchOpResponse::Written(_))]),
        "{responses:?}"
    );
    assert_fresh_id(&server.groups.ids());
}

#[tokio::test]
async fn a_write_with_an_incomplete_body_does_not_run() {
    let http = HttpOptions {
        body_timeout: Duration::from_millis(10),
        ..HttpOptions::default()
    };
    let server = FrontendServer::without_map(RouterOptions::default(), http).await;
    server.maps.publish(support::map(1));
    // The handler of this route reads no body.
    let request =
        b"DELETE /v1/counters/c HTTP/1.1\r\nhost: a\r\ncontent-length: 16\r\n\r\n{\"dry_run\":true";
    let mut socket = TcpStream::connect(server.addr()).await.unwrap();
    socket.write_all(request).await.unwrap();
    let mut status = [0; 12];
    socket.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 408");
}
