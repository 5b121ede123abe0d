//! The restore of a tree beside other writers, failures and lost responses.

use std::sync::Once;
use std::time::Duration;

use caucus_tests::intercept::run_intercepted;
use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, Stopwatch, wait_until};
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Request, ZkResponse};
use serde_json::json;

use crate::zookeeper::calls::{call, create, delete, read};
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

#[test]
fn a_copy_fails_if_a_child_count_omits_the_znode_of_another_client() {
    let [source, target] = [1, 1].map(|nodes| DevCluster::start(Options::nodes(nodes)));
    let (from, to, http) = (address(&source, 1), address(&target, 1), target.address(1));
    send(&from, create("/a", 0));
    let folder = source.dir().join("backups").display().to_string();
    let backup = format!("backup create {folder}");
    run_at(&source.endpoints(), &backup[..]).succeeds();
    let endpoints = target.endpoints();
    let cli = |args: &str| run_at(&endpoints, args);
    let copy = |command: &str, is_early: bool| {
        cli("kv del --prefix /@zk").succeeds();
        let once = Once::new();
        run_intercepted(&http, command, |path, body| {
            if (is_early && body.contains("/@zk/main/a")) || path.contains("keys_only") {
                once.call_once(|| drop(send(&to, create("/other", 0))));
            }
            false
        })
    };
    let restore = format!("restore {folder} --prefix /@zk");
    // A znode that follows the last write of the count is counted.
    copy(&restore, false).succeeds();
    cli("kv get /@zk/main/other").succeeds();
    let import = format!("import zookeeper --from {from} --resume {folder}.state");
    for command in [&restore, &import] {
        copy(command, true).assert_stderr(1, &["`/other`", "child count"]);
        cli("kv get /@zk/main/other").succeeds();
    }
    cli(&import).assert_stderr(1, &["`/other`", "child count"]);
}

#[test]
fn znode_expiry_and_health_checks_pause_during_a_restore() {
    let cluster = DevCluster::start(Options::nodes(1).set("zookeeper.expiry_interval_ms=100"));
    let record = |state: &str| {
        for prefix in ["/@zk/", "/@service/paused/"] {
            let body = json!({ "state": state, "prefix": prefix });
            cluster.client(1).post("/v1/restore/state", &body).done();
        }
    };
    record("started");
    let zookeeper = address(&cluster, 1);
    // A container expires after the deletion of its last child.
    for request in [create("/a", 4), create("/a/b", 0), delete("/a/b")] {
        send(&zookeeper, request);
    }
    let emptied = Stopwatch::start();
    let port = caucus_tests::ports::zookeeper_address(&cluster.address(1)).port();
    let check = json!({ "tcp": port, "interval": 1 });
    let body =
        json!({ "address": "127.0.0.1", "port": port, "check": check, "critical_after": 600 });
    let (paused, other) = ("/v1/services/paused/one", "/v1/services/other/one");
    for instance in [paused, other] {
        cluster.client(1).put(instance, &body).done();
    }
    let is_checked = |path: &str| cluster.client(1).get(path).done()["note"] == "connected";
    let is_expired = || cluster.client(1).get("/v1/kv//@zk/main/a").status == 404;
    wait_until("another check and five expiry intervals", LIMIT, || {
        is_checked(other) && emptied.elapsed() > Duration::from_millis(500)
    });
    assert_eq!((is_checked(paused), is_expired()), (false, false));
    record("finished");
    wait_until("both tasks", LIMIT, || is_checked(paused) && is_expired());
}
