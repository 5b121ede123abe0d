//! etcd's v3 API, compared with a real etcd if one is installed.

mod alarms;
mod audit;
mod bench;
mod coordination;
mod errors;
mod import;
mod large;
mod leaderless;
mod leases;
mod migrated_users;
mod operator;
mod python;
mod range_stream;
mod requests;
mod script;
mod serial;
mod serializable;
mod terms;
mod tool;
mod unchanged;
mod unknown_numbers;
mod watch;

use caucus_etcd_wire::real::Etcd;
use caucus_tests::{DevCluster, report_skip};
use tonic::transport::{Channel, Endpoint};

/// Starts a real etcd for comparison. Reports a skip and returns `None` if etcd is not installed.
fn real_etcd() -> Option<Etcd> {
    let etcd = run(Etcd::start());
    if etcd.is_none() {
        report_skip("etcd is not installed");
    }
    etcd
}

/// Returns a channel to one address that connects lazily.
fn channel(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    endpoint.expect("an address").connect_lazy()
}

fn node(cluster: &DevCluster, node: u32) -> Channel {
    channel(&cluster.address(node))
}

/// Runs the client side of a test on a new runtime.
fn run<T>(work: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().expect("a runtime");
    runtime.block_on(work)
}
