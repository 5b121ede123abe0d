//! Power loss: nodes lose the data that they had not synced, but no acknowledged write is lost.
//!
//! `shard/engine/tests/crash_recovery` tests the same for the engine alone.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use caucus_power::{FileCall, Loss, Lost, variable};
use caucus_tests::http::Client;
use caucus_tests::load::{Ledger, WriteLoad};
use caucus_tests::random::Random;
use caucus_tests::wait::{Stopwatch, pause, wait_until};
use caucus_tests::{DevCluster, Options, kv, replicas};
use serde_json::{Value, json};

const WRITERS: usize = 6;
const LIMIT: Duration = Duration::from_secs(90);
/// The number of cluster-wide power losses. Each one gives three crash points.
const ROUNDS: u64 = 6;
/// The number of power losses for each cluster of the soak test.
const SOAK_ROUNDS: u64 = 12;
/// The file operations that create SST files, rotate a WAL or purge one.
const STEPS: [(FileCall, &str); 5] = [
    (FileCall::Create, ".sst"),
    (FileCall::Sync, ".sst"),
    (FileCall::Sync, "MANIFEST"),
    (FileCall::Create, ".log"),
    (FileCall::Remove, ".log"),
];
/// The size of one filler value.
const FILLING_BYTES: usize = 32 << 10;
/// The number of revisions that a compaction retains.
const KEPT: u64 = 20;

/// Returns options with small write buffers, so that SST files are written too.
fn options(nodes: u32) -> Options {
    Options::nodes(nodes)
        .power()
        .set("storage.write_buffer_bytes=1048576")
        .set("storage.write_buffers_bytes=1048576")
}

/// Like `options`, but also purges the Raft logs frequently.
fn purging() -> Options {
    options(3)
        .set("raft.log_bytes_max=1048576")
        .set("raft.log_bytes_kept=65536")
}

fn check_all(cluster: &DevCluster, ledgers: &[Ledger]) {
    for node in cluster.nodes() {
        let mut client = cluster.client(node);
        for ledger in ledgers {
            ledger.check(&mut client, &format!("node {node}"));
        }
    }
}

/// Asserts that every acknowledged write is present and that all replicas are identical.
fn check_final_state(cluster: &DevCluster, load: WriteLoad) {
    check_all(cluster, &load.finish());
    let address = |node| (node, cluster.peer_address(node));
    let addresses: Vec<_> = cluster.nodes().map(address).collect();
    replicas::agree("dev", &mut cluster.client(1), &addresses);
}

/// Cuts and restores power repeatedly under load, at times derived from the seed.
fn cycle_power(
    cluster: &mut DevCluster,
    rounds: u64,
    seed: u64,
    mut after: impl FnMut(&DevCluster),
) {
    let mut random = Random::nth(seed, 0);
    let load = WriteLoad::start(cluster, WRITERS);
    let mut all = Lost::default();
    for _ in 0..rounds {
        load.await_progress(1 + random.below(40), LIMIT);
        let loss = Loss::one(&mut random);
        let lost = cluster.lose_power(loss, &mut random);
        eprintln!("seed {seed}, {loss:?}: {lost:?}");
        all.files += lost.files;
        all.names += lost.names;
        cluster.up();
        after(cluster);
    }
    load.await_progress(10, LIMIT);
    check_final_state(cluster, load);
    assert!(all.files > 0, "no file lost any data: {all:?}");
}

#[test]
fn all_nodes_lose_power_under_load() {
    let mut cluster = DevCluster::start(options(3));
    cycle_power(&mut cluster, ROUNDS, 1, |_| {});
}

/// Cuts power to all nodes as soon as one of them reaches the given file operation.
fn lose_power_at((call, part): (FileCall, &str), cluster: &mut DevCluster, random: &mut Random) {
    for node in cluster.nodes() {
        cluster.allow_exit(node, caucus_tests::exits::KILLED);
    }
    let armed = cluster.power().die_at(call, part, 1 + random.below(4));
    armed.expect("the test directory is writable");
    wait_until(&format!("{call:?} of {part}"), LIMIT, || {
        cluster.nodes().any(|node| !cluster.is_up(node))
    });
    let loss = Loss::one(random);
    let lost = cluster.lose_power(loss, random);
    eprintln!("{call:?} of {part}, {loss:?}: {lost:?}");
    cluster.up();
}

/// Unflushed state is lost, so the Raft log must still contain its entries.
#[test]
fn all_nodes_lose_power_during_a_flush() {
    let mut cluster = DevCluster::start(purging());
    let mut random = Random::nth(6, 0);
    let load = WriteLoad::start(&cluster, WRITERS);
    let filling = Filling::start(&cluster);
    for step in STEPS {
        lose_power_at(step, &mut cluster, &mut random);
        load.await_progress(5, LIMIT);
    }
    drop(filling);
    check_final_state(&cluster, load);
}

/// Tests clusters in sequence for `SOAK_SECONDS`, with consecutive seeds starting at `SOAK_SEED`. Power is cut at a
/// random time or at a step of a flush.
#[test]
#[ignore = "runs for SOAK_SECONDS"]
fn soak() {
    let number = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
    let time = Duration::from_secs(number("SOAK_SECONDS").unwrap_or(1));
    let first = number("SOAK_SEED").unwrap_or(1000);
    let begun = Stopwatch::start();
    let (mut seed, mut failed) = (first, Vec::new());
    while seed == first || begun.elapsed() < time {
        if catch_unwind(|| soak_one(seed)).is_err() {
            failed.push(seed);
        }
        seed += 1;
    }
    let losses = (seed - first) * SOAK_ROUNDS;
    eprintln!("{losses} power losses, seeds {first} to {}", seed - 1);
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}

fn soak_one(seed: u64) {
    let mut cluster = DevCluster::start(purging());
    let mut random = Random::nth(seed, 0);
    let load = WriteLoad::start(&cluster, WRITERS);
    let filling = Filling::start(&cluster);
    for _ in 0..SOAK_ROUNDS {
        load.await_progress(1 + random.below(40), LIMIT);
        match STEPS.get(random.below(2 * STEPS.len() as u64) as usize) {
            Some(step) => lose_power_at(*step, &mut cluster, &mut random),
            None => {
                cluster.lose_power(Loss::one(&mut random), &mut random);
                cluster.up();
            }
        }
    }
    load.await_progress(10, LIMIT);
    drop(filling);
    check_final_state(&cluster, load);
}

#[test]
fn each_node_loses_power_in_turn() {
    let mut cluster = DevCluster::start(options(3));
    let mut random = Random::nth(2, 0);
    let load = WriteLoad::start(&cluster, WRITERS);
    for node in cluster.nodes() {
        load.await_progress(1 + random.below(40), LIMIT);
        cluster.lose_power_of(node, Loss::one(&mut random), &mut random);
        load.await_progress(20, LIMIT);
        cluster.revive(node);
    }
    load.await_progress(10, LIMIT);
    check_final_state(&cluster, load);
}

/// B2: a replica that has no peers to wait for must wait for its own fsync.
#[test]
fn b2_single_replica_keeps_acknowledged_writes_after_power_loss() {
    let mut cluster = DevCluster::start(options(1));
    cycle_power(&mut cluster, ROUNDS, 3, |_| {});
}

/// B3: neither the current revision nor the compacted revision decreases, and no key is lost.
#[test]
fn b3_power_loss_during_compaction_does_not_roll_back_revisions() {
    let mut cluster = DevCluster::start(options(1));
    let compactions = Compactions::start(&cluster);
    cycle_power(&mut cluster, ROUNDS, 4, |cluster| {
        let mut client = cluster.client(1);
        let shared_progress = compactions.snapshot();
        let put = kv::put(&mut client, "/compact/b", &json!("after"));
        assert!(
            revision(&put) > shared_progress.revision,
            "{put} after {shared_progress:?}"
        );
        // Read the revision just below the compacted revision.
        if let Some(gone) = shared_progress
            .compacted
            .checked_sub(1)
            .filter(|gone| *gone > 0)
        {
            let target = format!("{}?revision={gone}", kv::path("/compact/a"));
            let old = client.request("GET", &target, &[], b"");
            let old = old.expect("the node responds");
            assert_eq!(old.status, 410, "{shared_progress:?}: {}", old.text());
        }
    });
    let shared_progress = compactions.finish();
    assert!(
        shared_progress.compacted > 0 && shared_progress.defragmented > 0,
        "{shared_progress:?}"
    );
}

fn revision(response: &Value) -> u64 {
    response["revision"].as_u64().expect("a number")
}

/// The results that the cluster has acknowledged so far.
#[derive(Debug, Clone, Copy, Default)]
struct CompactionProgress {
    revision: u64,
    compacted: u64,
    defragmented: u64,
}

/// A background writer of large values, which forces flushes.
struct Filling {
    stop: Arc<AtomicBool>,
    worker: Option<JoinHandle<()>>,
}

impl Filling {
    fn start(cluster: &DevCluster) -> Filling {
        let stop = Arc::new(AtomicBool::new(false));
        let mut client = cluster.client(1);
        let worker = std::thread::spawn({
            let stop = Arc::clone(&stop);
            // Random data does not compress well.
            let mut random = Random::nth(7, 0);
            move || {
                while !stop.load(Ordering::Relaxed) {
                    let value: String = (0..FILLING_BYTES / 16)
                        .map(|_| format!("{:016x}", random.below(u64::MAX)))
                        .collect();
                    let key = format!("/filling/{}/x", random.below(50));
                    if kv::put_once(&mut client, &key, &json!(value), &[]).is_err() {
                        pause();
                    }
                }
            }
        });
        let worker = Some(worker);
        Filling { stop, worker }
    }
}

impl Drop for Filling {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let ended = self.worker.take().map(JoinHandle::join);
        // If the test is already failing, its own panic is more informative.
        assert!(std::thread::panicking() || matches!(ended, Some(Ok(()))));
    }
}

/// A background client that writes, compacts and defragments continuously.
struct Compactions {
    shared_progress: Arc<Mutex<CompactionProgress>>,
    stop: Arc<AtomicBool>,
    worker: JoinHandle<()>,
}

impl Compactions {
    fn start(cluster: &DevCluster) -> Compactions {
        let shared_progress = Arc::new(Mutex::new(CompactionProgress::default()));
        let stop = Arc::new(AtomicBool::new(false));
        let mut client = cluster.client(1);
        let worker = std::thread::spawn({
            let (shared_progress, stop) = (Arc::clone(&shared_progress), Arc::clone(&stop));
            move || {
                while !stop.load(Ordering::Relaxed) {
                    if compact(&mut client, &shared_progress).is_none() {
                        pause();
                    }
                }
            }
        });
        Compactions {
            shared_progress,
            stop,
            worker,
        }
    }

    fn snapshot(&self) -> CompactionProgress {
        *self
            .shared_progress
            .lock()
            .expect("the mutex is not poisoned")
    }

    fn finish(self) -> CompactionProgress {
        self.stop.store(true, Ordering::Relaxed);
        self.worker.join().expect("the worker panicked");
        *self
            .shared_progress
            .lock()
            .expect("the mutex is not poisoned")
    }
}

/// Runs one round of write, compaction and defragmentation. Returns `None` if the node did not respond or rejected the
/// write.
fn compact(client: &mut Client, shared_progress: &Mutex<CompactionProgress>) -> Option<()> {
    let note = |change: &dyn Fn(&mut CompactionProgress)| {
        change(&mut shared_progress.lock().expect("the mutex is not poisoned"))
    };
    let put = kv::put_once(client, "/compact/a", &json!("again"), &[]).ok()?;
    let written = [200, 201]
        .contains(&put.status)
        .then(|| revision(&put.json()))?;
    note(&|shared_progress| shared_progress.revision = shared_progress.revision.max(written));
    let least = written.saturating_sub(KEPT).max(1);
    let body = json!({"revision": least}).to_string();
    let response = client
        .request("POST", "/v1/compact", &[], body.as_bytes())
        .ok()?;
    if response.status == 200 {
        note(&|shared_progress| shared_progress.compacted = shared_progress.compacted.max(least));
    }
    let response = client
        .request("POST", "/v3/maintenance/defragment", &[], b"{}")
        .ok()?;
    if response.status == 200 {
        note(&|shared_progress| shared_progress.defragmented += 1);
    }
    Some(())
}

/// Injects a fault that skips the fsyncs of the WAL. The sync markers reveal the loss, and the nodes quarantine their
/// replicas. Without the markers, acknowledged writes are lost and the checker detects it.
#[test]
fn skipped_fsyncs_are_detected() {
    // With large write buffers there is only one WAL, and RocksDB cannot know how long it was.
    let planted = Options::nodes(3).power().env(variable::LIE, ".log");
    let mut cluster = DevCluster::start(planted);
    // Make the initial files durable so that the nodes can restart. Only the acknowledged writes are never synced.
    let data = cluster.dir().join("data");
    cluster
        .power()
        .settle_all(&data)
        .expect("the data directory exists");
    let marks: Vec<PathBuf> = cluster
        .nodes()
        .map(|node| cluster.node_dir(node).join("SYNCED"))
        .collect();
    let written = |mark: &PathBuf| {
        std::fs::metadata(mark)
            .and_then(|found| found.modified())
            .ok()
    };
    let before: Vec<_> = marks.iter().map(written).collect();
    let load = WriteLoad::start(&cluster, WRITERS);
    load.await_progress(20, LIMIT);
    wait_until("the sync markers to be written", LIMIT, || {
        marks
            .iter()
            .map(written)
            .zip(&before)
            .all(|(now, before)| now != *before)
    });
    let ledgers = load.finish();
    check_all(&cluster, &ledgers);
    cluster.lose_power(Loss::Bytes, &mut Random::new(5));

    let dev = cluster.try_up();
    wait_until("replicas to be quarantined", LIMIT, || {
        dev.stderr().contains("is quarantined")
    });
    for node in cluster.nodes() {
        cluster.allow_exit(node, caucus_tests::exits::ANY_ERROR);
    }
    cluster.kill_all();

    marks
        .iter()
        .for_each(|mark| std::fs::remove_file(mark).expect("the sync marker exists"));
    cluster.up();
    let found = catch_unwind(AssertUnwindSafe(|| check_all(&cluster, &ledgers)));
    assert!(found.is_err(), "the checker found no lost write");
}
