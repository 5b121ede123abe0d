//! A connection whose identity has lapsed is closed, and a session that cannot authenticate again loses its locks.

use std::time::Duration;

use caucus_tests::process::run_at;
use caucus_tests::wait::LIMIT;
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Code, ConnectResponse, Request};
use tokio::time::{Instant, sleep};

use crate::zookeeper::calls::{call, create, read, show};
use crate::zookeeper::{SESSION_MS, address, run};

const EPHEMERAL: i32 = 1;

async fn connect(address: &str, last: Option<&Client>, proof: &'static str) -> Client {
    let session = last.map(|last| (last.session(), last.zxid()));
    let client = Client::resume(address, SESSION_MS, session).await;
    let mut client = client.expect("a session");
    call(&mut client, show(proof)).await.unwrap();
    client
}

/// Opens a session with the shortest timeout, which owns the znode `path`.
async fn holder(address: &str, proof: &'static str, path: &str) -> Client {
    let mut client = Client::open(address, 4_000).await.expect("a session");
    call(&mut client, show(proof)).await.unwrap();
    call(&mut client, create(path, EPHEMERAL)).await.unwrap();
    client
}

/// Reconnects and pings until the session has expired, which must take less than `SESSION_MS`.
async fn until_expired(address: &str, session: &ConnectResponse, proof: Option<&'static str>) {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let resumed = Client::resume(address, SESSION_MS, Some((session, 0))).await;
        let mut client = resumed.expect("a response");
        if client.session().timeout_ms == 0 {
            return;
        }
        assert!(Instant::now() < deadline, "the session stays alive");
        for request in proof.map(show).into_iter().chain([Request::Ping]) {
            // The node closes the connection shortly before the session expires.
            _ = client.call(request).await;
            sleep(Duration::from_millis(500)).await;
        }
    }
}

/// Resumes a session at its timeout, and authenticates only after its lease would have expired.
async fn authenticates_late(address: &str) {
    let first = holder(address, "root:secret", "/late").await;
    let session = first.session().clone();
    drop(first);
    sleep(Duration::from_secs(4)).await;
    let resumed = Client::resume(address, SESSION_MS, Some((&session, 0))).await;
    let mut client = resumed.expect("a response");
    for request in [Request::Ping, show("root:secret"), Request::Ping] {
        sleep(Duration::from_millis(1700)).await;
        call(&mut client, request).await.unwrap();
    }
    sleep(Duration::from_secs(2)).await;
    call(&mut client, Request::GetData(read("/late")))
        .await
        .unwrap();
}

/// Checks that a new session without credentials ends with its connection, and that pings do not renew one.
async fn never_authenticates(address: &str) {
    let closed = Client::open(address, SESSION_MS).await.expect("a session");
    let session = closed.session().clone();
    drop(closed);
    until_expired(address, &session, None).await;
    let mut pinging = Client::open(address, 4_000).await.expect("a session");
    until_closed(&mut pinging).await;
}

/// Sends requests until the node closes the connection.
async fn until_closed(client: &mut Client) {
    let deadline = Instant::now() + LIMIT;
    while client.call(Request::GetData(read("/lock"))).await.is_ok() {
        assert!(Instant::now() < deadline, "the connection stays open");
        sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn a_lapsed_identity_authenticates_again_or_loses_its_session() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (endpoints, here) = (cluster.endpoints(), address(&cluster, 1));
    let as_root = |args: &str| {
        run_at(&endpoints, &format!("--user root:secret {args}")).succeeds();
    };
    as_root("user set root --roles root --new-password secret");
    as_root("auth enable");
    as_root("user set ann --roles root --new-password one");
    run(async {
        let lock = || Request::GetData(read("/lock"));
        let mut first = connect(&here, None, "ann:one").await;
        call(&mut first, create("/lock", EPHEMERAL)).await.unwrap();
        as_root("user set ann --new-password one");
        as_root("user set ann --new-password two --keep-old-password 1h");
        call(&mut first, lock()).await.unwrap();
        as_root("user set ann --keep-old-password 1s");
        until_closed(&mut first).await;
        let mut second = connect(&here, Some(&first), "ann:two").await;
        call(&mut second, lock()).await.unwrap();
        call(&mut second, Request::Close).await.unwrap();

        let mut stale = holder(&here, "ann:two", "/lock").await;
        let silent = holder(&here, "ann:two", "/silent").await;
        as_root("user delete ann");
        assert!(stale.call(lock()).await.is_err());
        tokio::join!(
            until_expired(&here, stale.session(), Some("ann:two")),
            until_expired(&here, silent.session(), None),
            authenticates_late(&here),
            never_authenticates(&here),
        );
        let mut root = connect(&here, None, "root:secret").await;
        assert_eq!(call(&mut root, lock()).await, Err(Code::NoNode));
    });
}
