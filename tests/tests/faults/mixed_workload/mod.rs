//! A mixed workload: configuration, a lock, an election, a service registry, a topic and a lease are used concurrently
//! while random nodes are killed. Every guarantee is checked afterwards.

mod workers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use caucus_tests::random::Random;
use caucus_tests::wait::{Stopwatch, pause};
use caucus_tests::{DevCluster, Options};

/// The duration of the run in the full tier. The fast tier runs a quarter of it.
const RUN_TIME_S: u32 = 120;
/// The time for which all nodes are up between two kills.
const UPTIME: Duration = Duration::from_secs(3);
/// The time for which a killed node stays down.
const DOWNTIME: Duration = Duration::from_secs(4);

/// Waits while the workers run.
fn wait_while_workers_run(time: Duration) {
    let begun = Stopwatch::start();
    while begun.elapsed() < time {
        pause();
    }
}

#[track_caller]
fn join<T>(worker: JoinHandle<T>) -> T {
    worker
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Spawns a worker that runs until `over` is set.
fn begin<T: Send + 'static>(
    over: &Arc<AtomicBool>,
    any: workers::FailoverClient,
    work: fn(workers::FailoverClient, &AtomicBool) -> T,
) -> JoinHandle<T> {
    let over = Arc::clone(over);
    std::thread::spawn(move || work(any, &over))
}

#[test]
fn mixed_recipe_workload_survives_node_failures() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let over = Arc::new(AtomicBool::new(false));
    let any = |at| workers::FailoverClient::of(&cluster).starting_at(at);
    workers::prepare(&mut any(0));
    let publisher = begin(&over, any(0), workers::publish_configuration);
    let lockers = [0, 1, 2].map(|at| begin(&over, any(at), workers::count_under_lock));
    let candidates = [0, 1].map(|at| begin(&over, any(at), workers::lead_and_resign));
    let instance = begin(&over, any(0), workers::stay_registered);
    let speaker = begin(&over, any(0), workers::publish_messages);
    let reader = begin(&over, any(0), workers::read_messages);
    let keeper = begin(&over, any(0), workers::keep_a_lease);
    let kills = kill_at_random(&mut cluster);
    over.store(true, Ordering::Release);
    assert!(kills >= caucus_sample::count(8), "only {kills} kills");

    let mut any = workers::FailoverClient::of(&cluster);
    workers::check_configuration(&mut any, &join(publisher));
    let tokens: Vec<u64> = lockers.into_iter().flat_map(join).collect();
    workers::check_lock(&mut any, tokens);
    let tokens: Vec<u64> = candidates.into_iter().flat_map(join).collect();
    workers::check_election(tokens);
    assert!(join(instance) > 50, "too few heartbeats");
    let published = join(speaker);
    workers::check_messages(&mut any, &published, &join(reader));
    assert!(join(keeper) > 50, "too few keepalives");
    workers::check_lease_expiry(&mut any);
}

/// Repeatedly kills and restarts a random node. Returns the number of kills.
fn kill_at_random(cluster: &mut DevCluster) -> u32 {
    let mut random = Random::nth(0x5eed_0f0d_a15a_daca, caucus_sample::seed().unwrap_or(0));
    let run_time = Duration::from_secs(caucus_sample::count(RUN_TIME_S).into());
    let begun = Stopwatch::start();
    let mut kills = 0;
    while begun.elapsed() < run_time {
        wait_while_workers_run(UPTIME);
        let node = 1 + random.below(3) as u32;
        cluster.kill(node);
        wait_while_workers_run(DOWNTIME);
        cluster.revive(node);
        kills += 1;
    }
    kills
}
