//! The cases of the HTTP API and of etcd's services.
//!
//! A case is a paragraph of a table, with one request per line: `ROLE METHOD TARGET [name:value] [BODY]`. A request with
//! the role `run` completes, and one with `cancel` is abandoned. So is one with `refuse`, which otherwise fails. `NAME`
//! stands for the trial's name, `<text>` for text in base64, and the body `@` for the response to the last `run`.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use caucus_api::limits::TXN_KEYS_MAX;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_cancellation::{CancellationTrial, ResourceGauges, TrialError, TrialResult};
use caucus_frontend::Accessor;
use caucus_http::Server;
use futures::FutureExt as _;
use tokio::time::{Instant, sleep};

use super::node::InProcessNode;
use super::socket::{BlockingSocket, peer};
pub(crate) use crate::assembly::server;

const LIMIT: Duration = Duration::from_secs(10);

#[tokio::test(start_paused = true)]
async fn abandoned_http_requests_leave_nothing() {
    check_table(include_str!("http.txt")).await;
}

#[tokio::test(start_paused = true)]
async fn abandoned_etcd_calls_leave_nothing() {
    check_table(include_str!("etcd.txt")).await;
}

#[tokio::test(start_paused = true)]
async fn abandoned_operator_requests_leave_nothing() {
    check_table(include_str!("operators.txt")).await;
}

#[tokio::test(start_paused = true)]
async fn abandoned_operator_moves_finish_or_never_start() {
    let gauges = ResourceGauges::default();
    let _recording = gauges.install();
    let mut node = InProcessNode::start(&gauges).await;
    let (server, accessor) = (server(&node.accessor), node.accessor.clone());
    let case =
        |trial: Arc<CancellationTrial>| move_vnode(server.clone(), accessor.clone(), trial).boxed();
    assert!(node.checker.check("vnode move", &case).await.unwrap() > 0);
}

/// Moves a key's vnode to the other group. The key must remain readable and writable.
async fn move_vnode(
    server: Arc<Server>,
    accessor: Accessor,
    trial: Arc<CancellationTrial>,
) -> TrialResult {
    let (key, map) = (format!("/k/moved/{}", trial.name), accessor.map().unwrap());
    let (vnode, from) = map.locate(key.as_bytes());
    let to = map.groups().iter().find(|it| it.id != from).unwrap().id;
    let body = format!(r#"{{"vnodes": [{}], "to": {}}}"#, vnode.0, to.0);
    let lines = format!(
        "run POST /v1/rebalance/pause\nrun PUT /v1/kv/{key} 5\ncancel POST /v1/vnodes/move {body}"
    );
    run_case(server.clone(), &lines, trial.clone()).await?;
    // The checker limits the duration of a case.
    loop {
        sleep(Duration::from_secs(1)).await;
        if accessor.map().unwrap().pending().moves.is_empty() {
            break;
        }
    }
    if trial.point == 0 {
        assert_eq!(accessor.map().unwrap().owner(vnode), to);
    }
    let lines = format!("run GET /v1/kv/{key}\nrun PUT /v1/kv/{key} 6");
    run_case(server, &lines, trial).await
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_large_deletion_removes_all_keys_or_none() {
    let gauges = ResourceGauges::default();
    let _recording = gauges.install();
    let mut node = InProcessNode::start(&gauges).await;
    let (server, accessor) = (server(&node.accessor), node.accessor.clone());
    // The later points repeat for each chunk, and a trial takes seconds.
    node.checker.point_max = 5;
    let case = |trial: Arc<CancellationTrial>| {
        delete_many(server.clone(), accessor.clone(), trial).boxed()
    };
    node.checker.check("large deletion", &case).await.unwrap();
}

async fn delete_many(
    server: Arc<Server>,
    accessor: Accessor,
    trial: Arc<CancellationTrial>,
) -> TrialResult {
    for batch in 0..=TXN_KEYS_MAX / 1000 {
        let mut txn = TxnBuilder::new();
        for number in 0..1000 {
            let key = Bytes::from(format!("/k/{}/{batch:03}{number:03}", trial.name));
            txn = txn.put(&key, Put::default());
        }
        accessor.execute(txn, None, Instant::now() + LIMIT).await?;
    }
    let line = r#"cancel POST /v1/txn {"then": [{"delete": {"prefix": "/k/NAME/"}}]}"#;
    run_case(server, line, trial).await
}

/// Enables authentication, and returns the handle of a user with one role.
pub(crate) async fn user_with_role(node: &InProcessNode, role: &str) -> Accessor {
    let role = format!("PUT /v1/roles/limited {role}");
    let server = server(&node.accessor);
    for line in [
        role.as_str(),
        r#"PUT /v1/users/ann {"roles": ["limited"]}"#,
        r#"PUT /v1/users/root {"roles": ["root"]}"#,
    ] {
        let response = exchange(&server, &encode(line, ""), None).await.unwrap();
        assert!(is_success(&response), "{line}: {response}");
    }
    node.accessor.guard(Instant::now() + LIMIT).await.unwrap();
    let mut client = peer(([127, 0, 0, 1], 0).into());
    client.certificate = Some("ann".into());
    let user = node.accessor.admit(&Default::default(), &client).await;
    user.unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_grant_counts_against_the_lease_limit() {
    let gauges = ResourceGauges::default();
    let _recording = gauges.install();
    let mut node = InProcessNode::start(&gauges).await;
    let user = user_with_role(&node, r#"{"limits": {"leases": 1}}"#).await;
    let case = |trial: Arc<CancellationTrial>| grant_twice(user.clone(), trial).boxed();
    node.checker.check("limited grant", &case).await.unwrap();
}

/// Exactly one of the grants must add a lease.
async fn grant_twice(user: Accessor, trial: Arc<CancellationTrial>) -> TrialResult {
    // A node looks for revoked leases at most once per second.
    let pause = Duration::from_secs(2);
    sleep(pause).await;
    let first = user.grant(None, 600, None, Instant::now() + LIMIT);
    trial.abandon(first).await.transpose()?;
    sleep(pause).await;
    drop(user.grant(None, 600, None, Instant::now() + LIMIT).await);
    Ok(())
}

async fn check_table(table: &'static str) {
    let gauges = ResourceGauges::default();
    let _recording = gauges.install();
    let mut node = InProcessNode::start(&gauges).await;
    let server = server(&node.accessor);
    let (mut failures, mut points) = (Vec::new(), 0);
    for lines in table.split("\n\n") {
        let operation = lines.lines().find(|line| !line.starts_with("run "));
        let case = |trial: Arc<CancellationTrial>| run_case(server.clone(), lines, trial).boxed();
        match node.checker.check(operation.unwrap(), &case).await {
            Ok(count) => points += count,
            Err(failure) => failures.push(failure),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(
        points > table.split("\n\n").count(),
        "only {points} await points"
    );
}

async fn run_case(server: Arc<Server>, lines: &str, trial: Arc<CancellationTrial>) -> TrialResult {
    let (lines, mut last) = (expand(lines, &trial.name), String::new());
    for line in lines.lines() {
        let (role, request) = line.split_once(' ').unwrap();
        let abandoning = (role != "run").then_some(&*trial);
        let response = exchange(&server, &encode(request, &last), abandoning).await?;
        if abandoning.is_some() && trial.point > 0 {
            continue;
        }
        if response.is_empty() || is_success(&response) == (role == "refuse") {
            return Err(TrialError(format!("`{request}` receives {response:?}")));
        }
        if role == "run" {
            last = response.split_once("\r\n\r\n").unwrap().1.to_owned();
        }
    }
    Ok(())
}

/// Serves a request on its own connection, and returns the response unless the trial has cancelled it. HTTP/1 polls a
/// handler within its connection, and drops both after a disconnect.
pub(crate) async fn exchange(
    server: &Server,
    request: &str,
    trial: Option<&CancellationTrial>,
) -> TrialResult<String> {
    let (mut socket, stream, peer) = BlockingSocket::connect()?;
    socket.send(request.as_bytes()).await?;
    let serving = server
        .serve_connection(stream, peer, Default::default())
        .boxed();
    if let Some(trial) = trial {
        trial.abandon(serving).await;
        if trial.point > 0 {
            return Ok(String::new());
        }
    } else {
        serving.await;
    }
    Ok(String::from_utf8_lossy(&socket.received()?).into_owned())
}

fn is_success(response: &str) -> bool {
    response.starts_with("HTTP/1.1 2")
}

pub(crate) fn expand(lines: &str, name: &str) -> String {
    // The DNS record type contains the placeholder.
    let named = lines.split("CNAME").map(|it| it.replace("NAME", name));
    let named = Vec::from_iter(named).join("CNAME");
    let parts = named.split(['<', '>']).enumerate();
    String::from_iter(parts.map(|(at, part)| match at % 2 {
        0 => part.to_owned(),
        _ => BASE64_STANDARD.encode(part),
    }))
}

pub(crate) fn encode(line: &str, last_response: &str) -> String {
    let mut words = line.split(' ').peekable();
    let (method, target) = (words.next().unwrap(), words.next().unwrap());
    let header = words.next_if(|word| word.starts_with(char::is_alphabetic));
    let header = header.map(|it| format!("{it}\r\n")).unwrap_or_default();
    let body = Vec::from_iter(words).join(" ").replace('@', last_response);
    let length = body.len();
    format!(
        "{method} {target} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{header}\
         content-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
    )
}
