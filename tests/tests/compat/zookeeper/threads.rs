//! Several threads of the Java client on one session, against Caucus and a real ZooKeeper.

use caucus_tests::{DevCluster, Options};

use crate::zookeeper::clients::java;
use crate::zookeeper::{address, real};

const THREADS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/suites/clients/java/Threads.java"
);
const EXPECTED: &str = "\
zxids of creates: 300
events follow the zxids: true
versions follow the zxids: true
events of updates: 300
handoffs with a higher token: 39
";

#[test]
fn threads_on_one_session_see_the_order_of_zookeeper() {
    let (Some(jars), Some(zookeeper)) = (real::jars(), real::Server::start()) else {
        return;
    };
    let cluster = DevCluster::start(Options::nodes(3));
    for server in [zookeeper.address(), address(&cluster, 2)] {
        let done = java(&jars).args([THREADS, &server]).output();
        let done = done.expect("failed to start Java");
        let errors = String::from_utf8_lossy(&done.stderr);
        assert_eq!(
            String::from_utf8_lossy(&done.stdout),
            EXPECTED,
            "{server}: {errors}"
        );
    }
}
