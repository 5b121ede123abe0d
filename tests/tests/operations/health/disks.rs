//! The status names full disks, even without a leader, and its advice ends the problem.

use caucus_tests::corruption::incompressible;
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options, kv, report_skip};
use serde_json::{Value, json};

const RESERVE_BYTES: u64 = 16 << 20;

fn start(nodes: u32) -> Option<DevCluster> {
    let reserve = format!("storage.free_space_reserve_bytes={RESERVE_BYTES}");
    let options = Options::nodes(nodes).set("cluster.groups=1").set(&reserve);
    let mut cluster = DevCluster::prepare(options);
    if let Err(error) = cluster.mount_disks(&[1], "160m") {
        report_skip(&format!("cannot mount a small disk: {error}"));
        return None;
    }
    cluster.up();
    Some(cluster)
}

/// Returns the advice for the full disk of node 1, if it contains `words`.
fn advice_with(cluster: &DevCluster, words: &str) -> Option<String> {
    let status = cluster.client(1).get("/v1/cluster").done();
    let is_full = |it: &&Value| it["kind"] == "disk_full";
    let found = status["problems"].as_array()?.iter().find(is_full)?;
    assert!(found["problem"].to_string().contains("node 1 is full"));
    let advice = found["advice"].as_str()?;
    advice.contains(words).then(|| advice.to_owned())
}

fn await_advice(cluster: &DevCluster, words: &str) -> String {
    wait_for(words, LIMIT, || advice_with(cluster, words))
}

fn put(cluster: &DevCluster, value: &str) -> u16 {
    let response = kv::put_once(&mut cluster.client(1), "/key", &json!(value), &[]);
    response.expect("the node responds").status
}

#[test]
fn the_advised_compaction_frees_a_disk_that_history_has_filled() {
    let Some(cluster) = start(1) else { return };
    let value = |number: u64| String::from_iter((0..64).map(|it| incompressible(64 * number + it)));
    let mut numbers = 0..10_000;
    // The purge of the Raft log can end the first refusals.
    wait_for("the advice to compact", LIMIT, || {
        let refused = numbers.find(|number| put(&cluster, &value(*number)) == 507);
        assert!(refused.is_some(), "the disk never filled");
        advice_with(&cluster, "run `caucus compact --keep 0s`, which")
    });
    let all_history = json!({ "keep_seconds": 0 });
    cluster.client(1).post("/v1/compact", &all_history).done();
    wait_until("a healthy cluster", LIMIT, || {
        let status = cluster.client(1).get("/v1/cluster").done();
        status["status"] == "healthy" && put(&cluster, "small") == 200
    });
}

#[test]
fn a_full_disk_is_named_without_a_placement_leader_with_the_space_that_it_needs() {
    let Some(mut cluster) = start(3) else { return };
    let disk = rustix::fs::statvfs(cluster.node_dir(1)).expect("the disk is mounted");
    let bytes = disk.f_bavail * disk.f_frsize - RESERVE_BYTES / 2;
    let ballast = cluster.node_dir(1).join("ballast");
    std::fs::write(&ballast, vec![1; bytes as usize]).expect("failed to write the ballast file");
    await_advice(&cluster, "remove other files");
    wait_until("node 1 to lead no group", LIMIT, || {
        let page = cluster.client(1).get("/metrics").text();
        caucus_metrics::text::sum(&page, "caucus_raft_led_groups", &[]) == Some(0.0)
    });

    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    let advice = await_advice(&cluster, "cannot apply a compaction now");
    wait_until("the metric of the alert", LIMIT, || {
        let page = cluster.client(1).get("/metrics").text();
        let has =
            |kind| caucus_metrics::text::sum(&page, "caucus_cluster_problems", &[("kind", kind)]);
        [has("no_quorum"), has("disk_full")] == [Some(1.0); 2]
    });
    let mib = advice.split(' ').find_map(|word| word.parse::<u64>().ok());
    let needed = mib.expect("the advice has an amount") << 20;
    let file = std::fs::OpenOptions::new().write(true).open(&ballast);
    let shrunk = file.and_then(|file| file.set_len(bytes - needed));
    shrunk.expect("failed to shrink the ballast file");
    [2, 3].into_iter().for_each(|node| cluster.revive(node));
    wait_until("a healthy cluster", LIMIT, || {
        cluster.client(1).get("/v1/cluster").done()["status"] == "healthy"
    });
}
