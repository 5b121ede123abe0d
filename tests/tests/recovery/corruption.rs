//! The runbook "Corrupt replica", and the automatic repairs that usually make it unnecessary.

use std::process::Command;

use caucus_tests::corruption::{corrupt_value, incompressible};
use caucus_tests::runbook::Runbook;
use caucus_tests::site::Site;
use caucus_tests::wait::{LIMIT, wait_until};

use crate::lost_disk::{await_nodes, await_value};

const VICTIM: u32 = 3;
const PIPE_OBSTACLE: &str = "the configuration or a TLS file is a pipe";

fn restart(site: &mut Site) {
    site.spawn(VICTIM);
    site.await_ready(VICTIM);
}

/// Stops the victim with a store that lacks acknowledged entries of the placement group and of the only data group.
fn lose_synced_writes(site: &mut Site) {
    let (dir, copy) = (site.data_dir(VICTIM), site.dir().join("outdated"));
    site.stop(VICTIM);
    let mut copying = Command::new("cp");
    let copied = copying.arg("-a").arg(dir.join("store")).arg(&copy).status();
    assert!(copied.expect("cp runs").success());
    site.run("kv put /rot/a/key kept").succeeds();
    restart(site);
    // The second update of the sync marks starts after the node has caught up.
    for _ in 0..2 {
        let before = std::fs::read(dir.join("SYNCED")).ok();
        site.run("kv put /rot/a/other 1").succeeds();
        wait_until("the sync marks to advance", LIMIT, || {
            std::fs::read(dir.join("SYNCED")).ok() != before
        });
    }
    site.kill(VICTIM);
    std::fs::remove_dir_all(dir.join("store")).expect("failed to delete the store");
    std::fs::rename(copy, dir.join("store")).expect("failed to move the copy");
}

/// Stops the victim with a corrupt block that holds only values, which a starting node does not read. `first` is the
/// number of the first value, and must be unused.
fn stop_with_corrupt_table(site: &mut Site, first: u64) {
    // A block holds ten values, so the middle one of thirty shares its block with no other kind of record.
    for number in first..first + 30 {
        site.run(&format!(
            "kv put /rot/a/{number} {}",
            incompressible(number)
        ))
        .succeeds();
    }
    // A restart proves that the node has applied the writes, and the stop after it flushes them.
    site.stop(VICTIM);
    restart(site);
    site.stop(VICTIM);
    corrupt_value(&site.data_dir(VICTIM), &incompressible(first + 15));
}

/// Like `stop_with_corrupt_table`, but also restarts the victim.
fn corrupt_table(site: &mut Site, first: u64) {
    stop_with_corrupt_table(site, first);
    site.spawn(VICTIM);
    wait_until("the node to find the corruption", LIMIT, || {
        let log = site.log_output(VICTIM);
        assert_eq!(site.process(VICTIM).ended(), None, "{log}");
        log.contains("the store is corrupt")
    });
}

/// Returns the ID of the victim's replica of a group, if it is a voter.
fn voter_id(site: &Site, group: u32) -> Option<u64> {
    let shown = site.run(&format!("group show {group} -o json")).json();
    let mut replicas = shown["replicas"].as_array()?.iter();
    replicas.find(|it| it["node"] == VICTIM && it["role"] == "voter")?["replica"].as_u64()
}

fn await_status(site: &Site, expected: &str) {
    wait_until(&format!("a status with `{expected}`"), LIMIT, || {
        site.run("cluster status -o json").stdout.contains(expected)
    });
}

#[test]
fn three_nodes_repair_quarantined_replicas_and_one_corrupt_store_automatically() {
    let mut site = Site::start(3, "cluster.groups = 1");
    let before = [0, 1].map(|group| voter_id(&site, group));
    lose_synced_writes(&mut site);
    site.spawn(VICTIM);
    wait_until("new replicas on the same node", 2 * LIMIT, || {
        voter_id(&site, 0) > before[0] && voter_id(&site, 1) > before[1]
    });
    await_nodes(&site, &[1, 2, 3]);

    corrupt_table(&mut site, 100);
    await_nodes(&site, &[1, 2, 4]);
    assert_eq!(site.process(VICTIM).ended(), None);
    let record = site.data_dir(VICTIM).join("set-aside-1/store/CORRUPTION");
    assert!(record.exists());
    site.kill(1);
    await_value(&site, "/rot/a/key", "kept");
    await_value(&site, "/rot/a/115", &incompressible(115));
    site.spawn(1);
    site.await_ready(1);

    // The disk fails again, and the node leaves the second repair to an operator.
    corrupt_table(&mut site, 200);
    await_status(&site, "an earlier store is still in");
    site.kill(VICTIM);
    let config = pipe_from(&site, &site.config_file(VICTIM));
    assert_pipe_prevents_rejoin(&mut site, &["server", "--config", &config]);
}

/// Returns the path of a FIFO that delivers the contents of a file once.
fn pipe_from(site: &Site, file: &str) -> String {
    let contents = std::fs::read(file).expect("failed to read the file");
    let pipe = site.path("pipe");
    let created = Command::new("mkfifo").arg(&pipe).status();
    assert!(created.expect("mkfifo runs").success());
    // The write blocks until the node opens the pipe.
    let path = pipe.clone();
    std::thread::spawn(move || std::fs::write(path, contents));
    pipe
}

/// Starts the victim on its corrupt store. An automatic restart would wait forever for the pipe's next writer.
fn assert_pipe_prevents_rejoin(site: &mut Site, args: &[&str]) {
    site.spawn_with(VICTIM, args);
    wait_until("a status that reports the pipe", LIMIT, || {
        let status = site.run("cluster status -o json");
        let log = site.log_output(VICTIM);
        assert_eq!(site.process(VICTIM).ended(), None, "{log}");
        assert!(!log.contains("restarting to set the corrupt"), "{log}");
        status.stdout.contains(PIPE_OBSTACLE)
    });
}

#[test]
fn a_piped_tls_file_prevents_an_automatic_rejoin() {
    let mut site = Site::start(3, "cluster.groups = 1");
    stop_with_corrupt_table(&mut site, 100);
    let config = site.config_file(VICTIM);
    let key = format!("tls.key={}", pipe_from(&site, &site.path("certs/node.key")));
    assert_pipe_prevents_rejoin(&mut site, &["server", "--config", &config, "--set", &key]);
}

#[test]
fn a_piped_join_configuration_prevents_an_automatic_rejoin() {
    let mut site = Site::start(3, "cluster.groups = 1");
    stop_with_corrupt_table(&mut site, 100);
    let config = pipe_from(&site, &site.config_file(VICTIM));
    let seed = site.peer_address(1);
    assert_pipe_prevents_rejoin(&mut site, &["join", "--seed", &seed, "--config", &config]);
}

#[test]
fn an_operator_rebuilds_replicas_and_replaces_a_store() {
    let mut site = Site::start(3, "cluster.groups = 1\nbalance.auto_rebuild = false");
    let before = voter_id(&site, 1);
    lose_synced_writes(&mut site);
    // The quarantine outlasts a restart.
    for _ in 0..2 {
        site.kill(VICTIM);
        site.spawn(VICTIM);
        wait_until("the quarantine", LIMIT, || {
            site.log_output(VICTIM).contains("is quarantined")
        });
    }
    await_status(&site, "caucus group rebuild 1 --node 3");
    site.run("group rebuild 1 --node 2")
        .fails(1, &["bad_target", "node 3 has a stopped replica"]);
    site.run("group rebuild 1 --node 9")
        .fails(1, &["no replica on node 9"]);
    site.run("group move-replica 1 --from 3 --to 3")
        .fails(1, &["replica_exists", "caucus group rebuild 1 --node 3"]);
    site.run_anonymously("group rebuild 1 --node 3")
        .fails(1, &["not_signed_in"]);
    assert_eq!(voter_id(&site, 1), before);

    let mut runbook = Runbook::section("Corrupt replica");
    runbook.replace(
        "/var/lib/caucus",
        &site.data_dir(VICTIM).display().to_string(),
    );
    assert!(runbook.run_next(&site).succeeds().contains("quarantined"));
    runbook.run_next(&site).succeeds();
    assert!(voter_id(&site, 1) > before);
    site.run("group rebuild 0 --node 3 --wait").succeeds();
    await_nodes(&site, &[1, 2, 3]);

    corrupt_table(&mut site, 100);
    await_status(&site, "the store of node 3 is corrupt");
    site.run("group rebuild 1 --node 3")
        .fails(1, &["all its replicas share it"]);
    runbook.run_next(&site).succeeds();
    site.stop(VICTIM);
    runbook.run_next(&site).succeeds();
    site.spawn(VICTIM);
    runbook.run_next(&site).succeeds();
    await_nodes(&site, &[1, 2, 4]);
    site.kill(1);
    await_value(&site, "/rot/a/key", "kept");
}
