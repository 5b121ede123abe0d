//! A link or a disk fails and stays failed. The other nodes keep serving, and the status names the fault.

use std::time::Duration;

use caucus_tests::json::assert_fields;
use caucus_tests::metrics::Scrape;
use caucus_tests::process::run_at;
use caucus_tests::servers::Servers;
use caucus_tests::strace::{Strace, Sync};
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{kv, report_skip};
use serde_json::json;

/// The number of directories, enough to reach every group.
const DIRECTORIES: usize = 24;

/// Starts three nodes. Node 1 runs the oracle, and node 3 leads all data groups.
fn start() -> Servers {
    let servers = Servers::start(3, "[balance]\nauto = false");
    servers.lead(1, 3);
    servers
}

fn await_writes(servers: &Servers, node: u32) {
    for directory in 0..DIRECTORIES {
        let key = format!("/partial/{directory}/key");
        wait_until(&format!("a write through node {node}"), LIMIT, || {
            let put = kv::put_once(&mut servers.client(node), &key, &json!(node), &[]);
            put.is_ok_and(|response| response.status < 300)
        });
    }
}

fn await_status(servers: &Servers, status: &str, text: &str) {
    let endpoint = format!("http://{}", servers.address(2));
    wait_until(&format!("the status {status} with `{text}`"), LIMIT, || {
        let report = run_at(&endpoint, "cluster status").stdout;
        report.starts_with(status) && report.contains(text)
    });
}

#[test]
fn all_nodes_serve_while_the_link_between_the_oracle_and_a_leader_is_cut() {
    let servers = start();
    servers.wires().cut(&[(1, 3), (3, 1)]);
    servers
        .nodes()
        .for_each(|node| await_writes(&servers, node));
    await_status(
        &servers,
        "degraded",
        "node 3 reaches node 1 only through another node",
    );
    servers.wires().heal();
    await_status(&servers, "healthy", "");
    await_writes(&servers, 1);
}

#[test]
fn a_leader_whose_disk_hangs_steps_aside() {
    if !Strace::can_attach() {
        return report_skip("strace is not installed or not permitted to trace processes");
    }
    let servers = start();
    let hang = Sync::Slow(Duration::from_secs(1800));
    let strace = Strace::syncs(servers.pid(3), hang, servers.dir());
    [1, 2]
        .into_iter()
        .for_each(|node| await_writes(&servers, node));
    await_status(&servers, "degraded", "node 3 has waited");
    let scrape = Scrape::of(&mut servers.client(3));
    assert!(scrape.sum("caucus_raft_stepped_aside_total", &[("cause", "disk")]) > 0.0);
    let verdict = run_at(&servers.endpoints(), "node safe-to-stop 2");
    assert_eq!(verdict.code, Some(1), "{verdict:?}");
    drop(strace);
    await_status(&servers, "healthy", "");
    await_writes(&servers, 3);
}

#[test]
fn an_isolated_node_is_not_ready_and_ends_the_watches_that_require_a_leader() {
    let servers = start();
    let open = |query| NdjsonMessages::open(&servers.address(2), &format!("/v1/watch?{query}"));
    let (mut strict, mut patient) = (
        open("prefix=/watched/&require_leader"),
        open("prefix=/watched/"),
    );
    servers.wires().cut(&[(1, 2), (2, 1), (2, 3), (3, 2)]);
    let is_end = |message: &serde_json::Value| message["event"] == "end";
    let end = std::iter::repeat_with(|| strict.expect_next()).find(is_end);
    let expected = json!({"code": "unavailable", "retryable": true});
    assert_fields(&end.expect("the iterator is endless"), &expected);
    let mut client = servers.client(2);
    assert!(Scrape::of(&mut client).sum("caucus_router_stalled_watch_groups", &[]) > 0.0);
    wait_until("the node to be unready", LIMIT, || {
        client.get("/readyz").status == 503
    });
    assert_eq!(servers.client(1).get("/readyz").status, 200);

    kv::put(&mut servers.client(1), "/watched/a/key", &json!(1));
    servers.wires().heal();
    let mut messages = std::iter::repeat_with(|| patient.expect_next());
    assert!(messages.any(|it| it.to_string().contains("/watched/a/key")));
    wait_until("the node to be ready", LIMIT, || {
        client.get("/readyz").status == 200
    });
}

#[test]
fn users_can_change_right_after_a_node_has_died() {
    let mut servers = start();
    servers.kill(2);
    let endpoint = format!("http://{}", servers.address(1));
    run_at(&endpoint, "user set ann --new-password secret").succeeds();
    let log = servers.log_output(1);
    assert!(!log.contains("to acknowledge a change"), "{log}");
}
