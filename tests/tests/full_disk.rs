//! Disks that are full: writes are refused, all else goes on, and nothing has to be repaired afterwards.

use std::io::Write;
use std::time::Duration;

use caucus_tests::http::{Answer, Client};
use caucus_tests::wait::{wait_for, wait_until};
use caucus_tests::{Cluster, Options, kv, say_skipped};
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(60);
const DISK: &str = "24m";
/// Something that is no data of ours, and can go.
const BALLAST_BYTES: usize = 6 << 20;
const BLOCK_BYTES: usize = 64 << 10;
/// Enough to have some on each node.
const DIRECTORIES: u64 = 8;

#[test]
fn a_full_disk_refuses_writes_and_serves_the_rest() {
    let mut cluster = Cluster::prepare(Options::nodes(3));
    if let Err(error) = cluster.mount_disks(&[1, 2, 3], DISK) {
        return say_skipped(&format!("no small disks on this machine: {error}"));
    }
    let ballast = |node| cluster.node_dir(node).join("ballast");
    let ballast: Vec<_> = cluster.nodes().map(ballast).collect();
    for file in &ballast {
        std::fs::write(file, vec![1; BALLAST_BYTES]).expect("it is empty");
    }
    cluster.up();
    let mut client = cluster.client(1);
    kv::put(&mut client, "/kept/a", &json!("here before"));

    let mut written = fill(&mut client, 0);
    assert!(written > 10, "full after {written} writes");
    check(&cluster, written);

    // Room from outside.
    for file in ballast {
        std::fs::remove_file(file).expect("nobody else uses it");
    }
    let refused = written;
    let goes_on = await_room(&mut client, refused);
    written = fill(&mut client, goes_on);
    assert!(written > goes_on + 10, "full after {written} writes");
    check(&cluster, written);

    // A start needs no room, and finds everything.
    cluster.down();
    cluster.up();
    check(&cluster, written);

    // Room from inside.
    let mut client = cluster.client(2);
    for number in 0..written {
        let target = kv::path(&filler(number));
        let answer = settled(|| client.request("DELETE", &target, &[], b""));
        assert_eq!(answer.status, 200, "{}", answer.text());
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
        assert_eq!(found.expect("it was written")["value"], block(last));
    }
}

/// Every node reads what was acknowledged, and what was refused isn't there.
fn check(cluster: &Cluster, written: u64) {
    for node in cluster.nodes() {
        let mut client = cluster.client(node);
        let kept = kv::get(&mut client, "/kept/a").expect("reads go on");
        assert_eq!(kept["value"], "here before");
        for number in [0, written / 2, written - 1] {
            let found = kv::get(&mut client, &filler(number)).expect("it was acknowledged");
            assert_eq!(found["value"], block(number), "node {node}");
        }
        assert_eq!(kv::get(&mut client, &filler(written)), None);
        assert_eq!(kv::list(&mut client, "/filler/").len() as u64, written);
    }
}

/// Writes from a number on until the cluster says that it is full; returns the number that it refused.
fn fill(client: &mut Client, from: u64) -> u64 {
    for number in from..from + 2000 {
        let answer = settled(|| put(client, number));
        match answer.status {
            200 | 201 => {}
            507 => {
                assert_eq!(answer.problem_code(), "no_space");
                assert_eq!(answer.json()["outcome"], "not_applied");
                return number;
            }
            status => panic!("{number}: {status} {}", answer.text()),
        }
    }
    panic!("2000 writes of 64 KiB fit on {DISK}");
}

/// Waits until writes of all directories go on: each node finds its own disk to have room. Returns the
/// number behind them.
fn await_room(client: &mut Client, from: u64) -> u64 {
    for number in from..from + DIRECTORIES {
        wait_until("writes to go on", LIMIT, || {
            put(client, number).is_ok_and(|answer| [200, 201].contains(&answer.status))
        });
    }
    from + DIRECTORIES
}

fn put(client: &mut Client, number: u64) -> std::io::Result<Answer> {
    kv::put_once(client, &filler(number), &block(number), &[])
}

/// Asks until the answer is more than "later". A write whose outcome was unknown is just sent again.
fn settled(mut ask: impl FnMut() -> std::io::Result<Answer>) -> Answer {
    wait_for("an answer", LIMIT, || {
        let answer = ask().expect("the node lives");
        (answer.status == 507 || !answer.is_retryable()).then_some(answer)
    })
}

fn filler(number: u64) -> String {
    format!("/filler/{}/{number}", number % DIRECTORIES)
}

/// 64 KiB that don't compress to nothing.
fn block(number: u64) -> serde_json::Value {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut text = String::with_capacity(BLOCK_BYTES);
    while text.len() < BLOCK_BYTES {
        // xorshift64: any sequence without repetition will do.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        text.push_str(&format!("{state:016x}"));
    }
    text.into()
}

/// Grows a node's ballast so that `free_bytes` are left on its disk.
fn leave_free(cluster: &Cluster, node: u32, free_bytes: u64) {
    let directory = cluster.node_dir(node);
    let mut options = std::fs::OpenOptions::new();
    let ballast = options
        .create(true)
        .append(true)
        .open(directory.join("ballast"));
    let mut ballast = ballast.expect("it is mounted");
    // In small steps, because the node may write at the same time.
    while rustix::fs::statvfs(&directory)
        .is_ok_and(|disk| disk.f_bavail * disk.f_frsize > free_bytes)
    {
        ballast
            .write_all(&[1; BLOCK_BYTES])
            .expect("there is room for it");
    }
}

fn remove_ballast(cluster: &Cluster, node: u32) {
    std::fs::remove_file(cluster.node_dir(node).join("ballast")).expect("it was written");
}

/// A series of a node's metrics that has no labels.
fn metric(cluster: &Cluster, node: u32, name: &str) -> Option<f64> {
    let page = cluster.client(node).get("/metrics").text();
    let mut lines = page.lines();
    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

fn await_metric(cluster: &Cluster, node: u32, name: &str, value: f64) {
    wait_until(
        &format!("{name} of node {node} to be {value}"),
        LIMIT,
        || metric(cluster, node, name) == Some(value),
    );
}

/// Writes that must all succeed. A busy machine may delay one, but `no_space` fails the test.
fn put_all(client: &mut Client, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let answer = settled(|| put(client, number));
        assert!([200, 201].contains(&answer.status), "{}", answer.text());
    }
}

#[test]
fn one_full_disk_of_three_fails_no_write() {
    const MIB: u64 = 1 << 20;
    let mut cluster = Cluster::prepare(Options::nodes(3).set("cluster.groups=2"));
    // The reserve is 32 MiB, and a disk is full below a quarter of it.
    if let Err(error) = cluster.mount_disks(&[1, 2, 3], "128m") {
        return say_skipped(&format!("no small disks on this machine: {error}"));
    }
    cluster.up();
    let leads_placement =
        |node: &u32| metric(&cluster, *node, "etcd_server_is_leader") == Some(1.0);
    let full = wait_for("a placement leader", LIMIT, || {
        cluster.nodes().find(leads_placement)
    });
    let (second, healthy) = (full % 3 + 1, (full + 1) % 3 + 1);
    let mut client = cluster.client(healthy);
    wait_until("a data group to be led there too", LIMIT, || {
        let moved = client.post("/v1/groups/1/transfer-leader", &json!({ "to": full }));
        moved.status == 200
    });

    leave_free(&cluster, full, 20 * MIB);
    put_all(&mut client, 0..2 * DIRECTORIES);
    await_metric(&cluster, full, "caucus_raft_led_groups", 0.0);

    // These writes would fill the rest of the disk, and end the node, if it received them.
    wait_until("replication to pause", LIMIT, || {
        // A flush may free space in between.
        leave_free(&cluster, full, 5 * MIB);
        let log = cluster.said(second) + &cluster.said(healthy);
        let paused = || {
            log.lines()
                .filter(|line| line.contains("pausing replication"))
        };
        ["group=1", "group=2"]
            .iter()
            .all(|group| paused().any(|line| line.contains(group)))
    });
    put_all(&mut client, 0..96);
    assert_eq!(
        metric(&cluster, full, "caucus_raft_stopped_replicas"),
        Some(0.0)
    );
    assert_eq!(metric(&cluster, full, "caucus_raft_led_groups"), Some(0.0));

    // The node catches up by itself: with the second disk short, writes need it.
    remove_ballast(&cluster, full);
    leave_free(&cluster, second, 5 * MIB);
    await_metric(&cluster, second, "caucus_raft_led_groups", 0.0);
    let next = await_room(&mut client, 96);

    leave_free(&cluster, full, 20 * MIB);
    let refused = fill(&mut client, next);
    let nodes = format!("nodes {}, {};", full.min(second), full.max(second));
    let detail = settled(|| put(&mut client, refused)).text();
    assert!(
        detail.contains(&nodes) && detail.contains("free disk space"),
        "{detail}"
    );
}

#[test]
fn replicas_restart_by_themselves_after_a_failed_flush() {
    let mut cluster = Cluster::prepare(Options::nodes(1).set("cluster.groups=1"));
    if let Err(error) = cluster.mount_disks(&[1], "128m") {
        return say_skipped(&format!("no small disks on this machine: {error}"));
    }
    cluster.up();
    let mut client = cluster.client(1);
    let revision = kv::put(&mut client, "/kept/a", &json!("here before"))["revision"].clone();

    // The table that a flush writes no longer fits, and RocksDB then rejects every write. The first flush may still
    // succeed, with the space that the write-ahead log had preallocated.
    wait_until("a flush to fail", LIMIT, || {
        await_room(&mut client, 0);
        put_all(&mut client, DIRECTORIES..16);
        leave_free(&cluster, 1, 256 << 10);
        let has_failed = client.post("/v3/maintenance/defragment", &json!({})).status != 200;
        if !has_failed {
            remove_ballast(&cluster, 1);
        }
        has_failed
    });
    // A full disk admits both requests: one writes to the data group, the other to the placement group.
    client.post("/v1/compact?timeout=2", &json!({ "revision": revision }));
    client.post("/v1/rebalance/pause?timeout=2", &json!({}));
    await_metric(&cluster, 1, "caucus_raft_stopped_replicas", 2.0);
    let log = cluster.said(1);
    assert!(log.contains("restarts when disk space is freed"), "{log}");

    let process = cluster.pid(1);
    remove_ballast(&cluster, 1);
    let written = await_room(&mut client, 16);
    await_metric(&cluster, 1, "caucus_raft_stopped_replicas", 0.0);
    assert_eq!(cluster.pid(1), process);
    check(&cluster, written);
}
