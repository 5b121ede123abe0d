//! ZooKeeper clients against Caucus, which must return the same responses as a real ZooKeeper server.

mod authentication;
mod backup;
mod bad_input;
mod calls;
mod children;
mod clients;
mod connections;
mod differential;
mod guarantees;
mod herds;
mod idle;
mod import;
mod import_files;
mod kafka;
mod lapsed;
mod monitoring;
mod other_protocols;
mod permissions;
mod reads;
mod real;
mod restore_conflicts;
mod restored_versions;
mod sizes;
mod snapshots;
mod threads;

use std::time::Duration;

use caucus_tests::DevCluster;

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
