//! One node of three has corrupt files. The node either refuses to start or recovers. It never serves wrong data, and
//! the other nodes retain every acknowledged write.
//!
//! `shard/engine/tests/crash_recovery` tests the same for the engine alone, and `shard/raft/src/tests/damage.rs` for
//! the Raft logs.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use caucus_tests::corruption::{corrupt_value, incompressible};
use caucus_tests::load::{Ledger, WriteLoad};
use caucus_tests::process::run_at;
use caucus_tests::wait::{Stopwatch, wait_for, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::json;

/// The node with the corrupt files. The other nodes form a quorum.
const VICTIM: u32 = 3;
/// Keeps corrupt data in place, so that the tests can inspect the node. `recovery/corruption.rs` tests the repair.
const NO_REPAIR: &str = "balance.auto_rebuild=false";
const WRITERS: usize = 6;
const LIMIT: Duration = Duration::from_secs(90);
/// The time without a change after which the sync markers count as current. They are written once per second, if there
/// is anything to write.
const QUIET: Duration = Duration::from_secs(3);

/// A way to corrupt a file.
#[derive(Debug, Clone, Copy)]
enum NodeFileCorruption {
    Flip,
    Zero,
    Cut,
    Remove,
}

use NodeFileCorruption::{Cut, Flip, Remove, Zero};

/// The corruptions to test, each with a file name prefix or suffix. Those that make the node refuse to start come
/// first, because they do not require a new cluster.
const CORRUPTIONS: [(&str, NodeFileCorruption); 12] = [
    ("MANIFEST-0", Flip),
    ("MANIFEST-0", Cut),
    ("CURRENT", Zero),
    ("FORMAT", Remove),
    ("SYNCED", Flip),
    ("IDENTITY", Cut),
    ("IDENTITY", Remove),
    (".sst", Remove),
    (".sst", Zero),
    (".log", Flip),
    (".log", Zero),
    (".log", Cut),
];

/// Returns a non-empty file of this kind: the newest one if `kind` is a suffix.
fn file(node: &Path, kind: &str) -> PathBuf {
    let directories = [node.to_owned(), node.join("store"), node.join("store/db")];
    let entries = directories
        .iter()
        .flat_map(|directory| fs::read_dir(directory).expect("the directory exists"));
    let paths = entries.map(|entry| entry.expect("failed to read a directory entry").path());
    let is_kind = |path: &PathBuf| {
        let name = path.file_name().expect("a name").to_string_lossy();
        let is_full = fs::metadata(path).is_ok_and(|found| found.len() > 0);
        is_full
            && if kind.starts_with('.') {
                name.ends_with(kind)
            } else {
                name.starts_with(kind)
            }
    };
    let found = paths.filter(is_kind);
    // Skip RocksDB's own IDENTITY file in a subdirectory, which is irrelevant.
    let found = match kind.starts_with('.') {
        true => found.max(),
        false => found.min(),
    };
    found.unwrap_or_else(|| panic!("no {kind} in {}", node.display()))
}

fn corrupt_file(path: &Path, damage: NodeFileCorruption) {
    let mut bytes = fs::read(path).expect("failed to read the file");
    let middle = bytes.len() / 2;
    match damage {
        Flip => bytes[middle] ^= 0x10,
        Zero => {
            let end = bytes.len().min(middle + 512);
            bytes[middle..end].fill(0);
        }
        Cut => bytes.truncate(middle),
        Remove => return fs::remove_file(path).expect("failed to remove the file"),
    }
    fs::write(path, bytes).expect("failed to write the file");
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("failed to create the directory");
    for entry in fs::read_dir(from).expect("the directory exists") {
        let path = entry.expect("failed to read a directory entry").path();
        let target = to.join(path.file_name().expect("a name"));
        match path.is_dir() {
            true => copy(&path, &target),
            false => _ = fs::copy(&path, &target).expect("failed to copy the file"),
        }
    }
}

/// Waits until the sync markers cover every acknowledged write.
fn await_marks(cluster: &DevCluster) {
    let written = || {
        let marks = cluster
            .nodes()
            .map(|node| cluster.node_dir(node).join("SYNCED"));
        let modified = marks.map(|mark| fs::metadata(mark).and_then(|found| found.modified()).ok());
        modified.collect::<Vec<_>>()
    };
    let (mut last, mut since) = (written(), Stopwatch::start());
    wait_until("the sync markers to stop changing", LIMIT, || {
        let now = written();
        if now != last || now.contains(&None) {
            (last, since) = (now, Stopwatch::start());
        }
        since.elapsed() > QUIET
    });
}

/// Restarts a node. Returns true if the node serves requests and false if it exits.
fn serves(cluster: &mut DevCluster, node: u32) -> bool {
    let mut client = cluster.client(node);
    let process = cluster.try_revive(node);
    wait_for("the node to serve requests or exit", LIMIT, || {
        if let Some(status) = process.ended() {
            assert!(!status.success(), "{}", process.stderr());
            eprintln!(
                "  refused: {}",
                process.stderr().lines().last().unwrap_or_default()
            );
            return Some(false);
        }
        // A node with a stopped replica routes requests, but is not ready.
        let response = client.request("GET", "/v1/cluster", &[], b"").ok()?;
        (response.status == 200).then_some(true)
    })
}

fn check(cluster: &DevCluster, nodes: impl Iterator<Item = u32>, ledgers: &[Ledger], what: &str) {
    for node in nodes {
        let mut client = cluster.client(node);
        for ledger in ledgers {
            ledger.check(&mut client, &format!("{what}: node {node}"));
        }
    }
}

/// Returns a cluster with data in both SST files and WALs, and the ledgers of its acknowledged writes.
fn prepared() -> (DevCluster, Vec<Ledger>) {
    let cluster = DevCluster::start(Options::nodes(3).set(NO_REPAIR));
    let load = WriteLoad::start(&cluster, WRITERS);
    load.await_progress(10, LIMIT);
    let response = cluster
        .client(VICTIM)
        .request("POST", "/v3/maintenance/defragment", &[], b"{}");
    assert_eq!(response.expect("the node responds").status, 200);
    load.await_progress(20, LIMIT);
    let ledgers = load.finish();
    await_marks(&cluster);
    (cluster, ledgers)
}

/// Corrupts a file and returns whether the victim refuses to start. If it refuses, its original files are restored.
fn refuses(
    cluster: &mut DevCluster,
    ledgers: &[Ledger],
    kind: &str,
    damage: NodeFileCorruption,
) -> bool {
    let what = format!("{damage:?} of {kind}");
    let (directory, saved) = (cluster.node_dir(VICTIM), cluster.dir().join("saved"));
    cluster.kill(VICTIM);
    copy(&directory, &saved);
    corrupt_file(&file(&directory, kind), damage);
    let is_served = serves(cluster, VICTIM);
    cluster.allow_exit(VICTIM, caucus_tests::exits::ANY_ERROR);
    eprintln!(
        "{what}: {}",
        if is_served {
            "the node serves requests"
        } else {
            "the node refuses to start"
        }
    );
    if is_served && kind == ".log" {
        let output = || fs::read_to_string(cluster.dir().join(format!("node-{VICTIM}.err")));
        wait_until("a replica to be quarantined", LIMIT, || {
            output().is_ok_and(|output| output.contains("is quarantined"))
        });
    }
    let last = cluster.nodes().filter(|node| is_served || *node != VICTIM);
    check(cluster, last, ledgers, &what);
    kv::put(&mut cluster.client(1), "/damage/a/last", &json!(what));
    if !is_served {
        // The node has not run since the copy, so restoring the files rolls back no state that other nodes have seen.
        fs::remove_dir_all(&directory).expect("failed to remove the corrupt directory");
        fs::rename(&saved, &directory).expect("failed to restore the directory");
        cluster.revive(VICTIM);
        await_marks(cluster);
    }
    !is_served
}

#[test]
fn node_with_corrupt_files_serves_no_wrong_data() {
    let mut running = None;
    let mut refused = 0;
    for (kind, damage) in CORRUPTIONS {
        let (cluster, ledgers) = running.get_or_insert_with(prepared);
        match refuses(cluster, ledgers, kind, damage) {
            true => refused += 1,
            // Quarantined replicas stay down, and their remaining data must not be treated as complete, so start a new
            // cluster.
            false => running = None,
        }
    }
    assert!(
        refused >= 7,
        "too few corruptions of manifests and startup files were rejected: {refused}"
    );
}

#[test]
fn a_corrupt_table_is_reported_until_its_node_is_replaced() {
    let mut cluster = DevCluster::start(Options::nodes(3).set("cluster.groups=1").set(NO_REPAIR));
    let mut client = cluster.client(1);
    let endpoint = format!("http://{}", cluster.address(1));
    let lead_on_victim =
        || run_at(&endpoint, &format!("group transfer-leader 1 --to {VICTIM}")).code == Some(0);
    let key = |number: u64| format!("/cold/{number:02}");
    wait_until("the victim to become leader", LIMIT, lead_on_victim);
    for number in 0..20 {
        kv::put(&mut client, &key(number), &json!(incompressible(number)));
    }
    cluster
        .client(VICTIM)
        .post("/v3/maintenance/defragment", &json!({}))
        .done();
    cluster.kill(VICTIM);
    let table = corrupt_value(&cluster.node_dir(VICTIM), &incompressible(10));
    let cause = format!("{table}: block checksum mismatch");

    // Verification finds the block although no request reads it, and the finding survives a restart.
    assert!(serves(&mut cluster, VICTIM));
    wait_until("verification to find the corruption", LIMIT, || {
        cluster.log_output(VICTIM).contains(&cause)
    });
    let record = cluster.node_dir(VICTIM).join("store/CORRUPTION");
    wait_until("the corruption record", LIMIT, || record.exists());
    cluster.kill(VICTIM);
    assert!(serves(&mut cluster, VICTIM));
    wait_until("the restarted node to log the corruption", LIMIT, || {
        cluster.log_output(VICTIM).contains(&cause)
    });

    // The replica that reads the block stops with that cause, and another replica serves the read.
    wait_until("the replica to stop", LIMIT, || {
        // An election triggered by the restart can move the leadership away again.
        lead_on_victim();
        client.get(&kv::path(&key(10)));
        let shown = client.get(&format!("/v1/nodes/{VICTIM}")).text();
        shown.contains("storage is corrupt") && shown.contains(&cause)
    });

    cluster.allow_exit(VICTIM, caucus_tests::exits::REMOVED);
    let joined = cluster.join();
    wait_until("a report from every node", LIMIT, || {
        run_at(&endpoint, "cluster upgrade").code == Some(0)
    });
    run_at(
        &endpoint,
        &format!("node replace {VICTIM} --with {joined} --wait"),
    )
    .succeeds();
    // A stopped replica receives several heartbeats per second, and none of them is logged as an error.
    let log = cluster.log_output(VICTIM);
    assert!(log.matches("openraft").count() <= 4, "{log}");
    cluster.kill(VICTIM);
    wait_until("the new node to become leader", LIMIT, || {
        run_at(&endpoint, &format!("group transfer-leader 1 --to {joined}")).code == Some(0)
    });
    for number in 0..20 {
        let found = kv::get(&mut client, &key(number)).expect("the acknowledged write exists");
        assert_eq!(found["value"], incompressible(number));
    }
}
