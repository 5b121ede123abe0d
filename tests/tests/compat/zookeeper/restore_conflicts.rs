//! The restore of a tree beside other writers, failures and lost responses.

use caucus_tests::intercept::run_intercepted;
use caucus_tests::process::run_at;
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper::client::Client;
use caucus_zookeeper::{Request, ZkResponse};

use crate::zookeeper::calls::{call, create, read};
use crate::zookeeper::{SESSION_MS, address, run};

/// Sends a request in a new session, which stays open.
fn send(address: &str, request: Request) -> ZkResponse {
    run(async {
        let mut client = Client::open(address, SESSION_MS).await.expect("a session");
        call(&mut client, request).await.expect("a response")
    })
}

#[test]
fn restore_of_a_tree_handles_conflicts_and_lost_responses() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (endpoints, http) = (cluster.endpoints(), cluster.address(1));
    let zookeeper = address(&cluster, 1);
    let cli = |args: &str| run_at(&endpoints, args);
    for (path, flags) in [("/a", 0), ("/a/kept", 0), ("/a/ephemeral", 1)] {
        send(&zookeeper, create(path, flags));
    }
    // This key has the restored prefix, but belongs to no tree.
    cli("kv put /@zk-plain saved").succeeds();
    let folder = cluster.dir().join("backups").display().to_string();
    cli(&format!("backup create {folder}")).succeeds();
    let command = format!("restore {folder} --prefix /@zk");
    let restore = |before: &(dyn Fn() -> bool + Sync)| {
        cli("kv del --prefix /@zk").succeeds();
        run_intercepted(&http, &command, |target, _| {
            target == "/v1/restore" && before()
        })
    };

    // A failure removes a tree that only the restore has written.
    let failed = restore(&|| {
        cli("kv put /@zk-plain other").succeeds();
        false
    });
    failed.assert_stderr(1, &["`/@zk-plain`", "were deleted"]);
    assert_ne!(cli("kv get /@zk/main/a").code, Some(0));

    // Every write arrives twice, and the ephemeral child is subtracted once.
    restore(&|| true).succeeds();
    let found = send(&zookeeper, Request::GetData(read("/a")));
    assert!(
        matches!(&found, ZkResponse::Data(_, stat) if stat.children == 1),
        "{found:?}"
    );

    // Another client updates a znode between its two writes, so the whole tree remains.
    let failed = restore(&|| {
        if cli("kv get /@zk/main/a/ephemeral").code == Some(0) {
            cli("kv put /@zk/main/a/ephemeral other").succeeds();
        }
        false
    });
    failed.assert_stderr(1, &["`/@zk/main/a/ephemeral`", "partially written"]);
    assert_eq!(cli("kv get /@zk/main/a/ephemeral").succeeds(), "other");
    cli("kv get /@zk/main/a/kept").succeeds();
}
