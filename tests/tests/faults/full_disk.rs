//! Full disks: writes are rejected, all other requests succeed, and no repair is needed afterwards.

use std::io::Write;
use std::time::Duration;

use caucus_tests::http::{Client, HttpResponse};
use caucus_tests::wait::{Stopwatch, wait_for, wait_until};
use caucus_tests::{DevCluster, Options, kv, report_skip};
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(60);
/// The time within which a node that is low on disk space flushes its earlier writes.
const FLUSHES_END_WITHIN: Duration = Duration::from_secs(5);
const DISK: &str = "24m";
/// The size of a ballast file, which the test deletes to free space.
const BALLAST_BYTES: usize = 6 << 20;
const BLOCK_BYTES: usize = 64 << 10;
/// The number of directories, enough to place some on every node.
const DIRECTORIES: u64 = 8;

#[test]
fn full_disk_rejects_writes_and_serves_other_requests() {
    let mut cluster = DevCluster::prepare(Options::nodes(3));
    if let Err(error) = cluster.mount_disks(&[1, 2, 3], DISK) {
        return report_skip(&format!(
            "cannot mount small disks on this machine: {error}"
        ));
    }
    let ballast = |node| cluster.node_dir(node).join("ballast");
    let ballast: Vec<_> = cluster.nodes().map(ballast).collect();
    for file in &ballast {
        std::fs::write(file, vec![1; BALLAST_BYTES]).expect("failed to write the ballast file");
    }
    cluster.up();
    let mut client = cluster.client(1);
    kv::put(&mut client, "/kept/a", &json!("here before"));

    // A follower that falls behind the log has no room for a snapshot, and would not be ready after the restart below.
    let mut written = fill(&mut client, 0, |number| await_replicas(&cluster, number));
    assert!(written > 10, "full after {written} writes");
    check(&cluster, written);

    // Free space externally, by deleting the ballast.
    for file in ballast {
        std::fs::remove_file(file).expect("failed to remove the ballast file");
    }
    let refused = written;
    let goes_on = await_room(&mut client, refused);
    written = fill(&mut client, goes_on, |number| {
        await_replicas(&cluster, number)
    });
    assert!(written > goes_on + 10, "full after {written} writes");
    check(&cluster, written);

    // A restart needs no free space and recovers all data.
    cluster.down();
    cluster.up();
    check(&cluster, written);

    // Free space internally, by deleting keys.
    let mut client = cluster.client(2);
    for number in 0..written {
        let target = kv::path(&filler(number));
        let response = settled(|| client.request("DELETE", &target, &[], b""));
        assert_eq!(response.status, 200, "{}", response.text());
        assert_eq!(kv::get(&mut client, &filler(number)), None);
    }
    // The history holds the deleted values until it is compacted.
    let listing = client.post("/v3/kv/range", &json!({"key": "AA=="})).done();
    let revision = listing["header"]["revision"].as_str().expect("a revision");
    let compaction = json!({"revision": revision.parse::<u64>().expect("a number")});
    settled(|| Ok(client.post("/v1/compact", &compaction))).done();
    let last = await_room(&mut client, written) - 1;
    for node in cluster.nodes() {
        let found = kv::get(&mut cluster.client(node), &filler(last));
        assert_eq!(found.expect("the written key exists")["value"], block(last));
    }
}

/// Asserts that every node returns the acknowledged writes and not the rejected one.
fn check(cluster: &DevCluster, written: u64) {
    for node in cluster.nodes() {
        let mut client = cluster.client(node);
        let kept = kv::get(&mut client, "/kept/a").expect("reads still succeed");
        assert_eq!(kept["value"], "here before");
        for number in [0, written / 2, written - 1] {
            let found =
                kv::get(&mut client, &filler(number)).expect("the acknowledged write exists");
            assert_eq!(found["value"], block(number), "node {node}");
        }
        assert_eq!(kv::get(&mut client, &filler(written)), None);
        assert_eq!(kv::list(&mut client, "/filler/").len() as u64, written);
    }
}

/// Waits until the replica on every node has applied the write of a key.
fn await_replicas(cluster: &DevCluster, number: u64) {
    let target = format!("{}?consistency=serializable", kv::path(&filler(number)));
    for node in cluster.nodes() {
        let mut client = cluster.client(node);
        wait_until("a replica to apply the write", LIMIT, || {
            client.get(&target).status == 200
        });
    }
}

/// Writes keys, starting at number `from`, until the cluster reports that it is full. Calls `written` with the number of
/// each accepted key, and returns the number of the rejected key.
fn fill(client: &mut Client, from: u64, written: impl Fn(u64)) -> u64 {
    for number in from..from + 2000 {
        let response = settled(|| put(client, number));
        match response.status {
            200 | 201 => written(number),
            507 => {
                assert_eq!(response.problem_code(), "no_space");
                assert_eq!(response.json()["outcome"], "not_applied");
                return number;
            }
            status => panic!("{number}: {status} {}", response.text()),
        }
    }
    panic!("2000 writes of 64 KiB fit on {DISK}");
}

/// Waits until writes succeed in all directories, because each node detects free space on its own disk separately.
/// Returns the next unused key number.
fn await_room(client: &mut Client, from: u64) -> u64 {
    for number in from..from + DIRECTORIES {
        wait_until("writes to resume", LIMIT, || {
            put(client, number).is_ok_and(|response| [200, 201].contains(&response.status))
        });
    }
    from + DIRECTORIES
}

fn put(client: &mut Client, number: u64) -> std::io::Result<HttpResponse> {
    kv::put_once(client, &filler(number), &block(number), &[])
}

/// Retries until the response is final or reports a full disk. A write with an unknown outcome is simply resent.
fn settled(mut poll: impl FnMut() -> std::io::Result<HttpResponse>) -> HttpResponse {
    wait_for("a final response", LIMIT, || {
        let response = poll().expect("the node responds");
        (response.status == 507 || !response.is_retryable()).then_some(response)
    })
}

fn filler(number: u64) -> String {
    format!("/filler/{}/{number}", number % DIRECTORIES)
}

/// Returns 64 KiB of poorly compressible text.
fn block(number: u64) -> serde_json::Value {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut text = String::with_capacity(BLOCK_BYTES);
    while text.len() < BLOCK_BYTES {
        // xorshift64. Any non-repeating sequence would work.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        text.push_str(&format!("{state:016x}"));
    }
    text.into()
}

/// Grows a node's ballast so that `free_bytes` are left on its disk. Returns whether more was free.
fn leave_free(cluster: &DevCluster, node: u32, free_bytes: u64) -> bool {
    let directory = cluster.node_dir(node);
    let mut options = std::fs::OpenOptions::new();
    let ballast = options
        .create(true)
        .append(true)
        .open(directory.join("ballast"));
    let mut ballast = ballast.expect("failed to open the ballast file");
    let mut has_grown = false;
    // Grow the file in small steps, because the node may write concurrently.
    while rustix::fs::statvfs(&directory)
        .is_ok_and(|disk| disk.f_bavail * disk.f_frsize > free_bytes)
    {
        ballast
            .write_all(&[1; BLOCK_BYTES])
            .expect("failed to grow the ballast file");
        has_grown = true;
    }
    has_grown
}

fn remove_ballast(cluster: &DevCluster, node: u32) {
    std::fs::remove_file(cluster.node_dir(node).join("ballast")).expect("the ballast file exists");
}

/// Returns the value of an unlabelled metric of a node.
fn metric(cluster: &DevCluster, node: u32, name: &str) -> Option<f64> {
    let page = cluster.client(node).get("/metrics").text();
    caucus_metrics::text::sum(&page, name, &[])
}

fn await_metric(cluster: &DevCluster, node: u32, name: &str, value: f64) {
    wait_until(
        &format!("{name} of node {node} to be {value}"),
        LIMIT,
        || metric(cluster, node, name) == Some(value),
    );
}

/// Writes keys that must all succeed. A busy machine may delay a write, but `no_space` fails the test.
fn put_all(client: &mut Client, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let response = settled(|| put(client, number));
        assert!([200, 201].contains(&response.status), "{}", response.text());
    }
}

#[test]
fn a_defragmentation_needs_no_room_for_a_second_copy() {
    const BLOCKS: u64 = 480;
    let options = Options::nodes(1).set("storage.free_space_reserve_bytes=16777216");
    let mut cluster = DevCluster::prepare(options);
    if let Err(error) = cluster.mount_disks(&[1], "120m") {
        return report_skip(&format!("cannot mount a small disk: {error}"));
    }
    cluster.up();
    let mut client = cluster.client(1);
    put_all(&mut client, 0..BLOCKS);
    // Every blob file gets garbage, but too little for the background work.
    for number in (0..BLOCKS).step_by(8) {
        client.delete(&kv::path(&filler(number))).done();
    }
    let revision = kv::put(&mut client, "/last", &json!(1))["revision"].clone();
    let compaction = json!({"revision": revision, "physical": true});
    client.post("/v3/kv/compaction", &compaction).done();
    // The live values take 26 MiB.
    assert!(leave_free(&cluster, 1, 22 << 20));
    client.post("/v3/maintenance/defragment", &json!({})).done();
    assert_eq!(
        metric(&cluster, 1, "caucus_raft_stopped_replicas"),
        Some(0.0)
    );
    assert_eq!(
        kv::get(&mut client, &filler(1)).map(|it| it["value"].clone()),
        Some(block(1))
    );
    let log = cluster.log_output(1);
    assert!(!log.contains("No space left"), "{log}");
}

#[test]
fn writes_succeed_with_one_full_disk_of_three() {
    const MIB: u64 = 1 << 20;
    let mut cluster = DevCluster::prepare(Options::nodes(3).set("cluster.groups=2"));
    // The reserve is 32 MiB, and a disk counts as full below a quarter of the reserve.
    if let Err(error) = cluster.mount_disks(&[1, 2, 3], "128m") {
        return report_skip(&format!(
            "cannot mount small disks on this machine: {error}"
        ));
    }
    cluster.up();
    let leads_placement =
        |node: &u32| metric(&cluster, *node, "etcd_server_is_leader") == Some(1.0);
    let full = wait_for("a placement leader", LIMIT, || {
        cluster.nodes().find(leads_placement)
    });
    let (second, healthy) = (full % 3 + 1, (full + 1) % 3 + 1);
    let mut client = cluster.client(healthy);
    wait_until("the same node to lead a data group", LIMIT, || {
        let moved = client.post("/v1/groups/1/transfer-leader", &json!({ "to": full }));
        moved.status == 200
    });

    leave_free(&cluster, full, 20 * MIB);
    put_all(&mut client, 0..2 * DIRECTORIES);
    await_metric(&cluster, full, "caucus_raft_led_groups", 0.0);

    // If the node received these writes, they would fill the rest of its disk and stop the node.
    let mut unchanged = Stopwatch::start();
    wait_until("replication to pause", LIMIT, || {
        // A late flush would free space and resume replication, so the pending flushes must come first.
        if leave_free(&cluster, full, 5 * MIB) {
            unchanged = Stopwatch::start();
        }
        let log = cluster.log_output(second) + &cluster.log_output(healthy);
        let paused = || {
            log.lines()
                .filter(|line| line.contains("pausing replication"))
        };
        let is_paused = |group: &&str| paused().any(|line| line.contains(group));
        unchanged.elapsed() > FLUSHES_END_WITHIN && ["group=1", "group=2"].iter().all(is_paused)
    });
    put_all(&mut client, 0..96);
    assert_eq!(
        metric(&cluster, full, "caucus_raft_stopped_replicas"),
        Some(0.0)
    );
    assert_eq!(metric(&cluster, full, "caucus_raft_led_groups"), Some(0.0));

    // The node catches up automatically. With the second disk low on space, writes depend on it.
    remove_ballast(&cluster, full);
    leave_free(&cluster, second, 5 * MIB);
    await_metric(&cluster, second, "caucus_raft_led_groups", 0.0);
    let next = await_room(&mut client, 96);

    leave_free(&cluster, full, 20 * MIB);
    let refused = fill(&mut client, next, drop);
    let nodes = format!("nodes {}, {};", full.min(second), full.max(second));
    let detail = settled(|| put(&mut client, refused)).text();
    assert!(
        detail.contains(&nodes) && detail.contains("free disk space"),
        "{detail}"
    );
}

#[test]
fn replicas_restart_automatically_after_a_failed_flush() {
    let mut cluster = DevCluster::prepare(Options::nodes(1).set("cluster.groups=1"));
    if let Err(error) = cluster.mount_disks(&[1], "128m") {
        return report_skip(&format!(
            "cannot mount small disks on this machine: {error}"
        ));
    }
    cluster.up();
    let mut client = cluster.client(1);
    let revision = kv::put(&mut client, "/kept/a", &json!("here before"))["revision"].clone();

    // The node starts only a flush that fits. Links to `/dev/full` in place of the next tables act like another program that
    // takes the space during the flush. RocksDB then rejects every write until 8 MiB are free.
    put_all(&mut client, 0..16);
    let database = cluster.node_dir(1).join("store/db");
    let tables = Vec::from_iter((1..500).map(|number| database.join(format!("{number:06}.sst"))));
    wait_until("a flush to fail", LIMIT, || {
        leave_free(&cluster, 1, 4 << 20);
        for table in &tables {
            // Existing tables stay.
            _ = std::os::unix::fs::symlink("/dev/full", table);
        }
        // These requests give the flush some data.
        client.post("/v1/rebalance/pause?timeout=2", &json!({}));
        client.post("/v1/rebalance/resume?timeout=2", &json!({}));
        client.post("/v3/maintenance/defragment", &json!({}));
        metric(&cluster, 1, "caucus_engine_background_errors_total") > Some(0.0)
    });
    // Both requests are admitted despite the full disk. One writes to the data group, the other to the placement group.
    client.post("/v1/compact?timeout=2", &json!({ "revision": revision }));
    client.post("/v1/rebalance/pause?timeout=2", &json!({}));
    await_metric(&cluster, 1, "caucus_raft_stopped_replicas", 2.0);
    // The line can follow the metric, because `caucus dev` relays it through a pipe.
    wait_until("the log to name the remedy", LIMIT, || {
        let log = cluster.log_output(1);
        log.contains("restarts when disk space is freed")
    });

    let process = cluster.pid(1);
    for link in tables.iter().filter(|table| table.is_symlink()) {
        std::fs::remove_file(link).expect("failed to remove a link");
    }
    remove_ballast(&cluster, 1);
    let written = await_room(&mut client, 16);
    await_metric(&cluster, 1, "caucus_raft_stopped_replicas", 0.0);
    assert_eq!(cluster.pid(1), process);
    check(&cluster, written);
}
