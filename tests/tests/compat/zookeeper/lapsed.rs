//! A connection whose identity has lapsed is closed, and a session that cannot authenticate again loses its locks.

use std::time::Duration;

use caucus_tests::process::run_at;
use caucus_tests::wait::LIMIT;
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Code, Request};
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

/// Sends requests, which renew the session, until the node closes the connection.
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

        let mut holder = Client::open(&here, 4_000).await.expect("a session");
        call(&mut holder, show("ann:two")).await.unwrap();
        call(&mut holder, create("/lock", EPHEMERAL)).await.unwrap();
        as_root("user delete ann");
        assert!(holder.call(lock()).await.is_err());
        let mut locked_out = connect(&here, Some(&holder), "ann:two").await;
        until_closed(&mut locked_out).await;
        let mut root = connect(&here, None, "root:secret").await;
        assert_eq!(call(&mut root, lock()).await, Err(Code::NoNode));
    });
}
