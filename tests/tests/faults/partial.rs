//! A link or a disk fails and stays failed. The other nodes keep serving, and the status names the fault.

use std::time::Duration;

use caucus_tests::metrics::Scrape;
use caucus_tests::process::run_at;
use caucus_tests::servers::Servers;
use caucus_tests::strace::{Strace, Sync};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{kv, report_skip};
use serde_json::json;

/// The number of directories, enough to reach every group.
const DIRECTORIES: usize = 24;

/// Starts three nodes. Node 1 runs the oracle, and node 3 leads all data groups.
fn start() -> Servers {
    let servers = Servers::start(3, "[balance]\nauto = false");
    let groups = servers.client(1).get("/v1/groups").json();
    for group in 0..=groups.as_array().expect("groups").len() {
        let command = format!(
            "group transfer-leader {group} --to {}",
            if group == 0 { 1 } else { 3 }
        );
        wait_until(&command, LIMIT, || {
            run_at(&servers.endpoints(), &command).code == Some(0)
        });
    }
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
    if !Strace::is_available() {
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
