//! ZooKeeper's clients against Caucus: what the real server answers is what they hear here.

mod bad_input;
mod calls;
mod clients;
mod idle;
mod import;
mod kafka;
mod real;
mod rights;
mod saved;
mod script;

use std::time::Duration;

use caucus_tests::{Cluster, Options};

/// Longer than any pause of a busy machine.
const SESSION_MS: i32 = 40_000;

/// Who may do everything: `super:secret`.
const SUPER: &str = "super:lK75jTNcA+U9vtVEw5vB51mj/w4=";

/// Where a node's ZooKeeper port is: `caucus dev` puts it behind the one for other nodes.
fn address(cluster: &Cluster, node: u32) -> String {
    caucus_tests::ports::zookeeper_address(&cluster.address(node)).to_string()
}

fn run<T>(work: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().expect("a runtime");
    let work = async { tokio::time::timeout(Duration::from_secs(240), work).await };
    runtime.block_on(work).expect("it ends in time")
}

/// The same generated requests of two sessions: every answer is compared, and every event, with its place among the answers.
#[test]
fn no_answer_differs_from_zookeepers() {
    let Some(zookeeper) = real::Server::start() else {
        return;
    };
    let cluster = Cluster::start(Options::nodes(3).set(&format!("zookeeper.super_digest={SUPER}")));
    let mut differences = Vec::new();
    for seed in 0..script::SEEDS {
        let theirs = run(script::run(
            [zookeeper.address(), zookeeper.address()],
            seed,
        ));
        let ours = run(script::run(
            [address(&cluster, 1), address(&cluster, 2)],
            seed,
        ));
        differences.extend(script::difference(seed, &theirs, &ours));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
