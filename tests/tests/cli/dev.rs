//! `caucus dev --add-node`.

use caucus_tests::process::{run, run_at};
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
    run_at(&cluster.endpoints(), "node remove 2").succeeds();
    cluster.down();
    add_node().fails(2, &["no `caucus dev` is running"]);

    cluster.up();
    cluster.await_ready(3);
    cluster.down();

    // Only the cluster remembers the removed ID.
    std::fs::remove_dir_all(cluster.node_dir(2)).expect("the directory exists");
    cluster.up();
    assert!(add_node().succeeds().starts_with("Node 4 is ready"));
    assert!(!cluster.node_dir(2).exists());
}
