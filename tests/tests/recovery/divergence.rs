//! Consistency checks find a replica whose records have valid checksums and wrong contents.

use std::sync::atomic::{AtomicBool, Ordering};

use caucus_engine::keys::{self, state_kind};
use caucus_engine::rocks::{Options, RocksEngine};
use caucus_engine::{Direction, Engine, Reader, Space, WriteBatch};
use caucus_tests::runbook::Runbook;
use caucus_tests::site::Site;
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use serde_json::Value;

const SETTINGS: &str = "cluster.groups = 1\nbalance.auto = false";

/// Stops a node, changes the stored value `intact` of a key to another of the same length, and starts the node.
fn falsify(site: &mut Site, node: u32, wrong: &[u8; 6]) {
    replace_value(site, node, b"intact", wrong);
}

fn replace_value(site: &mut Site, node: u32, old: &[u8; 6], wrong: &[u8; 6]) {
    site.stop(node);
    let store = site.data_dir(node).join("store");
    let engine = RocksEngine::open(store, Options::default()).expect("the store");
    let mut batch = WriteBatch::new();
    let mut scan = engine
        .scan(Space::State, b"", b"", Direction::Forward)
        .expect("a scan");
    while let Some((key, record)) = scan.next().expect("a record") {
        let is_current = key[size_of::<keys::StorageId>()] == state_kind::CURRENT;
        if let Some(at) = record.windows(6).position(|it| is_current && it == old) {
            batch.put(
                Space::State,
                key,
                [&record[..at], wrong, &record[at + 6..]].concat(),
            );
        }
    }
    drop(scan);
    assert_eq!(batch.len(), 1);
    engine.write(batch).expect("a write");
    engine.flush().expect("a flush");
    drop(engine);
    site.spawn(node);
    site.await_ready(node);
}

/// Checks group 1 until all of its voters take part, and returns the exit code and the result.
fn verify(site: &Site) -> (Option<i32>, Value) {
    wait_for("a complete check", 2 * LIMIT, || {
        let finished = site.run("group verify 1 -o json");
        let results: Value = serde_json::from_str(&finished.stdout).ok()?;
        (results[0]["result"] != "incomplete").then(|| (finished.code, results[0].clone()))
    })
}

fn await_problem(site: &Site, text: &str) {
    wait_until(&format!("the status to report `{text}`"), 2 * LIMIT, || {
        site.run("cluster status -o json").stdout.contains(text)
    });
}

/// Waits until every node has applied the write.
fn put_intact(site: &Site) {
    site.run("kv put /key intact").succeeds();
    assert_eq!(verify(site).1["result"], "consistent");
}

#[test]
fn a_busy_group_is_consistent_and_a_diverged_leader_is_quarantined() {
    let mut site = Site::start(3, SETTINGS);
    put_intact(&site);
    let is_done = AtomicBool::new(false);
    let results = std::thread::scope(|scope| {
        scope.spawn(|| {
            let large = "x".repeat(5000);
            while !is_done.load(Ordering::Relaxed) {
                site.run(&format!("kv put /busy {large}"));
            }
        });
        let results = site.run("group verify -o json");
        is_done.store(true, Ordering::Relaxed);
        results
    });
    assert_eq!(results.json().as_array().map(Vec::len), Some(2));
    assert_ne!(site.run_anonymously("group verify 1").code, Some(0));

    falsify(&mut site, 2, b"forged");
    wait_until("node 2 to lead", LIMIT, || {
        site.run("group transfer-leader 1 --to 2").code == Some(0)
    });
    assert_eq!(site.run("kv get /key").succeeds(), "forged");
    let (code, check) = verify(&site);
    assert_eq!((code, &check["result"]), (Some(1), &"quarantined".into()));
    assert_eq!(
        check["detail"],
        "the data on node 2 differs from that of a quorum"
    );
    // The response does not wait for the task that logs the stop.
    wait_until("node 2 to log the quarantine", LIMIT, || {
        site.log_output(2)
            .contains("the replica is quarantined: its state at log index")
    });
    wait_until("another leader to serve the key", LIMIT, || {
        site.run("kv get /key").stdout == "intact"
    });
    // The check is incomplete until the cluster has rebuilt the replica.
    wait_until("the rebuilt replica to agree", 2 * LIMIT, || {
        site.run("cluster status").code == Some(0) && site.run("group verify 1").code == Some(0)
    });
}

#[test]
fn periodic_checks_report_a_mismatch_without_a_quorum_and_stop_nothing() {
    let mut site = Site::start(3, SETTINGS);
    put_intact(&site);
    falsify(&mut site, 2, b"forged");
    falsify(&mut site, 3, b"broken");
    let restart = |site: &mut Site, interval: u32| {
        (1..=3).for_each(|node| site.kill(node));
        site.settings = format!("{SETTINGS}\nstorage.check_interval_seconds = {interval}");
        site.start_all();
    };
    restart(&mut site, 1);
    await_problem(
        &site,
        "the data on nodes 1, 2, 3 differs, and no quorum agrees",
    );
    restart(&mut site, 0);
    await_problem(&site, "replicas_differ");
    assert!(
        site.run("doctor")
            .stdout
            .contains("the replicas of group 1 differ")
    );
    // A copy of a wrong replica does not outvote the correct one.
    replace_value(&mut site, 3, b"broken", b"forged");
    let (_, result) = verify(&site);
    assert_eq!(result["result"], "mismatch", "{result}");
    await_problem(&site, "the data on node 1 differs from that of a quorum");
    assert!(
        !site
            .run("cluster status -o json")
            .stdout
            .contains("replica_stopped")
    );
    site.run("kv put /other value").succeeds();
    a_mistaken_rebuild_keeps_the_correct_replica(&mut site);
}

fn a_mistaken_rebuild_keeps_the_correct_replica(site: &mut Site) {
    wait_until("the rebuild", 2 * LIMIT, || {
        site.run("group rebuild 1 --node 1 --wait").code == Some(0)
    });
    await_problem(site, "node 1 has set aside 1 MiB, including group 1");
    site.stop(1);
    let (mut runbook, backup) = (Runbook::section("Data set aside"), site.path("lost"));
    runbook.replace("/var/lib/caucus", &site.data_dir(1).display().to_string());
    runbook.replace("/backups/lost", &backup);
    runbook.replace("discard-set-aside 2", "discard-set-aside 1");
    runbook.run_next(site).succeeds();
    site.spawn(1);
    site.await_ready(1);
    site.run(&format!(
        "restore {backup} --prefix /key --to-prefix /lost/key"
    ))
    .succeeds();
    assert_eq!(site.run("kv get /lost/key").succeeds(), "intact");
    runbook.run_next(site).succeeds();
    wait_until("the deletion", LIMIT, || {
        site.run("node show 1 -o json").json()["set_aside_bytes"] == 0
    });
}

#[test]
fn a_voter_that_missed_a_mismatch_is_set_aside() {
    let mut site = Site::start(3, SETTINGS);
    put_intact(&site);
    falsify(&mut site, 2, b"forged");
    falsify(&mut site, 3, b"broken");
    site.stop(1);
    wait_until("the mismatch", 2 * LIMIT, || {
        site.run("group verify 1").stdout.contains("mismatch")
    });
    site.spawn(1);
    site.await_ready(1);
    wait_until("node 2 to lead", LIMIT, || {
        site.run("group transfer-leader 1 --to 2").code == Some(0)
    });
    a_mistaken_rebuild_keeps_the_correct_replica(&mut site);
}
