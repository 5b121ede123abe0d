//! ZooKeeper clients against Caucus, which must return the same responses as a real ZooKeeper server.

mod authentication;
mod backup;
mod bad_input;
mod calls;
mod children;
mod clients;
mod guarantees;
mod idle;
mod import;
mod import_files;
mod kafka;
mod monitoring;
mod permissions;
mod reads;
mod real;
mod restored_versions;
mod script;
mod sizes;
mod threads;

use std::time::Duration;

use caucus_tests::{DevCluster, Options};

/// The session timeout. It exceeds any pause on a busy machine.
const SESSION_MS: i32 = 40_000;

/// The digest of the superuser `super:secret`.
const SUPER: &str = "super:lK75jTNcA+U9vtVEw5vB51mj/w4=";

/// Returns a node's ZooKeeper address. `caucus dev` uses the port after the peer port.
fn address(cluster: &DevCluster, node: u32) -> String {
    caucus_tests::ports::zookeeper_address(&cluster.address(node)).to_string()
}

fn run<T>(work: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().expect("a runtime");
    let work = async { tokio::time::timeout(Duration::from_secs(240), work).await };
    runtime.block_on(work).expect("the test timed out")
}

/// Runs the same generated requests on two sessions against both servers. Compares every response and every event,
/// including the event's order relative to the responses.
#[test]
fn responses_match_zookeeper() {
    // Each server deletes empty containers on its own timer, which must not fire during the test.
    const DAY_MS: u64 = 86_400_000;
    let interval = format!("znode.container.checkIntervalMs={DAY_MS}");
    let Some(zookeeper) = real::Server::start_with(&[&interval]) else {
        return;
    };
    let options = Options::nodes(3)
        .set(&format!("zookeeper.super_digest={SUPER}"))
        .set(&format!("zookeeper.expiry_interval_ms={DAY_MS}"));
    let cluster = DevCluster::start(options);
    let theirs = || [zookeeper.address(), zookeeper.address()];
    let mut differences = Vec::new();
    for seed in 0..script::SEEDS {
        let ours = [1, 2].map(|at| address(&cluster, (seed as u32 + at) % 3 + 1));
        let expected = run(script::run(theirs(), seed));
        let found = run(script::run(ours.clone(), seed));
        differences.extend(script::difference(seed, &expected, &found));
        let (expected, due) = run(script::run_pipelined(theirs(), seed));
        let (found, arrived) = run(script::run_pipelined(ours, seed));
        differences.extend(script::difference(seed, &expected, &found));
        // An event may precede the responses to earlier pipelined requests, but must never be late.
        let late = due.iter().zip(&arrived).position(|(due, got)| got < due);
        differences.extend(late.map(|step| format!("seed {seed}: a late event at step {step}")));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
