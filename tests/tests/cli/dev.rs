//! `caucus dev --add-node`.

use std::time::Duration;

use caucus_tests::exits::REMOVED;
use caucus_tests::process::{ChildProcess, command, run, run_at};
use caucus_tests::wait::wait_until;
use caucus_tests::{DevCluster, Options};

#[test]
fn restart_keeps_added_nodes_and_omits_removed_ones() {
    let mut cluster = DevCluster::prepare(Options::nodes(1).set("balance.auto=false"));
    let data = cluster.dir().join("data");
    let data = data.to_str().expect("the path is valid UTF-8");
    let add_node = || run(&["dev", "--add-node", "--data-dir", data]);
    add_node().fails(2, &["no `caucus dev` is running"]);

    cluster.up();
    assert!(add_node().succeeds().starts_with("Node 2 is ready"));
    assert!(add_node().succeeds().starts_with("Node 3 is ready"));
    run_at(&cluster.endpoints(), "node drain 2 --wait").succeeds();
    cluster.dev().allow_node_exit(2, REMOVED);
    run_at(&cluster.endpoints(), "node remove 2").succeeds();
    cluster.down();
    add_node().fails(2, &["no `caucus dev` is running"]);

    cluster.up();
    cluster.await_ready(3);
    cluster.dev().allow_node_exit(2, REMOVED);
    cluster.down();

    // Only the cluster remembers the removed ID.
    std::fs::remove_dir_all(cluster.node_dir(2)).expect("the directory exists");
    cluster.up();
    assert!(add_node().succeeds().starts_with("Node 4 is ready"));
    cluster.dev().allow_node_exit(2, REMOVED);
    assert!(!cluster.node_dir(2).exists());
}

#[test]
fn refused_added_node_does_not_prevent_a_restart() {
    let mut cluster = DevCluster::start(Options::nodes(1).set("balance.auto=false"));
    let data = cluster.dir().join("data");
    let data = data.to_str().expect("the path is valid UTF-8");
    run(&["dev", "--add-node", "--data-dir", data]).succeeds();
    cluster.down();

    // A new directory under a registered ID is also the result of an interrupted addition.
    std::fs::remove_dir_all(cluster.node_dir(2)).expect("the directory exists");
    let address = cluster.address(1);
    let (_, port) = address.split_once(':').expect("the address has a port");
    let dev = command(&["dev", "--nodes", "2", "--port", port, "--data-dir", data]);
    let mut dev = ChildProcess::start_nodes(dev, cluster.dir(), "restart");
    wait_until("the cluster to start", Duration::from_secs(60), || {
        assert_eq!(dev.ended(), None, "{}", dev.stderr());
        dev.stdout().contains("ready ")
    });
    dev.allow_node_exit(2, "is registered with storage");
    assert!(dev.stderr().contains("is registered with storage"));
}
