//! No backup combines the states before and after a group recovery.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::json;

/// Recovers all groups on node 3, and returns its endpoint.
fn recover_on_third_node(cluster: &DevCluster) -> String {
    let survivor = format!("http://{}", cluster.address(3));
    wait_until("the recovery", 2 * LIMIT, || {
        run_at(&survivor, "group recover --all --yes").code == Some(0)
    });
    cluster.await_ready(3);
    survivor
}

#[test]
fn the_first_backup_after_a_recovery_lacks_the_discarded_writes() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let (all, folder) = (cluster.endpoints(), cluster.dir().join("saved"));
    let create = format!("backup create {} -o json", folder.display());
    // Without node 2, each of these writes needs node 3.
    cluster.kill(2);
    for key in ["changed", "deleted"] {
        wait_until("a write with two nodes", LIMIT, || {
            run_at(&all, &format!("kv put /app/{key} old")).code == Some(0)
        });
    }
    cluster.revive(2);
    cluster.kill(3);
    for write in [
        "put /app/changed lost",
        "put /app/created lost",
        "del /app/deleted",
    ] {
        wait_until("a write with two nodes", LIMIT, || {
            run_at(&all, &format!("kv {write}")).code == Some(0)
        });
    }
    let before = run_at(&all, &create).json()[0]["revision"].take();
    cluster.kill(1);
    cluster.kill(2);
    cluster.try_revive(3);
    let survivor = recover_on_third_node(&cluster);

    run_at(&survivor, "kv put /app/later new").succeeds();
    let created = run_at(&survivor, &create);
    created.assert_stderr(0, &["precedes a group recovery"]);
    assert_eq!(created.json()[0]["kind"], "full");
    // This client states no generation.
    let node = &mut cluster.client(3);
    let continued = node.get(&format!("/v1/backup?after={before}"));
    continued.assert_problem(410, "compacted");
    run_at(&survivor, "kv put /app/last new").succeeds();
    assert_eq!(run_at(&survivor, &create).json()[0]["kind"], "changes");
    let restore = format!(
        "restore {} --prefix /app/ --to-prefix /copy/",
        folder.display()
    );
    run_at(&survivor, &restore).succeeds();
    let copy = node.get("/v1/kv?prefix=/copy/").done();
    let items = copy["items"].as_array().expect("items").iter();
    let items = Vec::from_iter(items.map(|item| json!([item["key"], item["value"]])));
    let expected = json!([
        ["/copy/changed", "old"],
        ["/copy/deleted", "old"],
        ["/copy/last", "new"],
        ["/copy/later", "new"]
    ]);
    assert_eq!(json!(items), expected);

    let events = node.get("/v1/events?kind=group_recovered").text();
    for text in ["the placement group from node 3", "writes after revision"] {
        assert!(events.contains(text), "{events}");
    }
}

#[test]
fn a_recovery_fails_the_backups_that_are_running() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    // The backup exceeds the socket buffers and the pages in flight, so the node waits for its reader.
    let (node, value) = (&mut cluster.client(3), json!("x".repeat(1_000_000)));
    for number in 0..24 {
        node.put(&format!("/v1/kv/large{number}"), &value).done();
    }
    let mut backup = TcpStream::connect(cluster.address(3)).expect("a connection");
    backup.set_read_timeout(Some(LIMIT)).expect("a timeout");
    let request = b"GET /v1/backup HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n";
    backup.write_all(request).expect("a request");
    let mut status = [0; 12];
    backup.read_exact(&mut status).expect("a response");
    assert_eq!(&status, b"HTTP/1.1 200");

    cluster.kill(1);
    cluster.kill(2);
    recover_on_third_node(&cluster);
    let mut rest = Vec::new();
    backup.read_to_end(&mut rest).expect("the stream");
    let end = String::from_utf8_lossy(&rest[rest.len().saturating_sub(200)..]);
    assert!(end.contains("has replaced the cluster's history"), "{end}");
}
