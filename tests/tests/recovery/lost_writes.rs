//! A node starts from an old copy of its data directory, and forms a quorum that lacks acknowledged writes.

use std::process::Command;

use caucus_tests::runbook::Runbook;
use caucus_tests::site::Site;
use caucus_tests::wait::{LIMIT, wait_until};
use rustix::process::Signal;

const PROBLEM: &str = "node 1 has committed writes that the other replicas have lost";

/// Makes a node the leader of both groups.
fn lead(site: &Site, node: u32) {
    for group in [0, 1] {
        let transfer = format!("group transfer-leader {group} --to {node}");
        wait_until(&transfer, LIMIT, || site.run(&transfer).code == Some(0));
    }
}

fn put(site: &Site, key: &str, value: &str) {
    let put = format!("kv put {key} {value}");
    wait_until(&put, LIMIT, || site.run(&put).code == Some(0));
}

/// Stops a node cleanly, without a transfer of its leaderships.
fn interrupt(site: &mut Site, node: u32) {
    site.process(node).signal(Signal::INT);
    assert_eq!(site.process(node).wait(LIMIT), Some(0));
    site.kill(node);
}

/// Leaves nodes 2 and 3 running, without a write that the stopped node 1 has committed.
fn lose_a_write(site: &mut Site) {
    lead(site, 1);
    put(site, "/app/config", "old");
    let (dir, copy) = (site.data_dir(3), site.dir().join("copy"));
    site.kill(3);
    let copied = Command::new("cp").arg("-a").args([&dir, &copy]).status();
    assert!(copied.expect("failed to run cp").success());
    site.spawn(3);
    site.await_ready(3);
    site.kill(2);
    put(site, "/app/config", "acknowledged");
    // Node 1 learns of the commit even if it no longer leads.
    put(site, "/app/next", "acknowledged");
    site.destroy(3);
    interrupt(site, 1);
    std::fs::rename(&copy, &dir).expect("failed to move the directory");
    site.spawn(2);
    site.spawn(3);
    put(site, "/app/later", "kept");
    // The transfers raise the terms above those of node 1, which could otherwise win an election.
    lead(site, 2);
    lead(site, 3);
}

fn await_problem(site: &Site) {
    wait_until("the status to report lost writes", LIMIT, || {
        let status = site.run("cluster status -o json").stdout;
        let is_named = |groups| status.contains(&format!("{PROBLEM} ({groups})"));
        ["group 1", "groups 0, 1"].into_iter().any(is_named)
            && status.contains("node 1 has stopped replicas")
            && !status.contains("node_silent")
    });
}

#[test]
fn the_last_copy_of_acknowledged_writes_is_kept_and_recovered() {
    let mut site = Site::start(3, "cluster.groups = 1\nbalance.auto = false");
    lose_a_write(&mut site);
    site.spawn(1);
    await_problem(&site);
    assert_eq!(site.run("kv get /app/config").succeeds(), "old");
    let refused = site.run("group rebuild 1 --node 1").stderr;
    assert!(refused.contains("no copy of its lost writes"), "{refused}");
    interrupt(&mut site, 1);
    site.spawn(1);
    wait_until("the replica to stay stopped", LIMIT, || {
        let cause = "it has committed writes that the other replicas have lost";
        site.log_output(1).contains(cause)
    });
    await_problem(&site);

    let mut runbook = Runbook::section("Lost writes");
    runbook
        .replace("/var/lib/caucus", &site.data_dir(1).display().to_string())
        .replace("/backups/", &site.path("backups/"));
    let status = runbook.run_next(&site);
    assert!(status.code == Some(1) && status.stdout.contains(PROBLEM));
    site.stop(1);
    runbook.run_next(&site).succeeds();
    runbook.run_next(&site).succeeds();
    let saved = site.run("kv get /lost/app/config").succeeds();
    assert_eq!(saved, "acknowledged");
    runbook.run_next(&site).succeeds();
    site.spawn(1);
    runbook.run_next(&site).succeeds();
    assert_eq!(site.run("kv get /app/later").succeeds(), "kept");
    assert!(site.data_dir(1).join("set-aside-1/store").is_dir());
}
