//! The runbook "Lost disk".

use caucus_tests::runbook::Runbook;
use caucus_tests::site::Site;
use caucus_tests::wait::{LIMIT, wait_until};

/// Returns the IDs of the cluster's nodes, or none if the request fails.
pub(super) fn node_ids(site: &Site) -> Vec<u64> {
    let listed = site.run("node list -o json");
    let listed: serde_json::Value = serde_json::from_str(&listed.stdout).unwrap_or_default();
    let nodes = listed.as_array().into_iter().flatten();
    nodes.filter_map(|node| node["node"].as_u64()).collect()
}

/// Waits until the cluster is healthy and has exactly these nodes.
pub(super) fn await_nodes(site: &Site, ids: &[u64]) {
    wait_until(&format!("a healthy cluster of {ids:?}"), 3 * LIMIT, || {
        node_ids(site) == ids && site.run("cluster status").code == Some(0)
    });
}

/// Waits until a key has a value and can be written again. With one of three nodes down, this needs the other two in
/// every quorum.
pub(super) fn await_value(site: &Site, key: &str, value: &str) {
    wait_until("a write", LIMIT, || {
        site.run(&format!("kv put {key}-again 1")).code == Some(0)
    });
    let found = site.run(&format!("kv get {key}")).succeeds();
    assert!(found.contains(value), "{found}");
}

/// Starts a node that the cluster must refuse, and checks that the error names the remedy.
fn assert_refused(site: &mut Site, node: u32, code: i32, cause: &str) {
    site.spawn(node);
    let ended = site.process(node).wait(LIMIT);
    let log = site.log_output(node);
    site.kill(node);
    assert_eq!(ended, Some(code), "{log}");
    let command = format!(
        "`caucus rejoin --data-dir {}`",
        site.data_dir(node).display()
    );
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains(cause) && last.contains(&command), "{last}");
}

#[test]
fn a_placement_member_of_three_nodes_replaces_its_lost_disk() {
    let mut site = Site::start(3, "cluster.groups = 2");
    site.run("kv put /disk/a/key kept").succeeds();
    let (dir, old_disk) = (site.data_dir(3), site.dir().join("old-disk"));
    let rejoin = format!("rejoin --data-dir {}", dir.display());
    site.run(&rejoin).fails(2, &["in use by another process"]);
    let with_url = site.run(&format!("{rejoin} --seed http://{}", site.peer_address(1)));
    with_url.assert_stderr(2, &["warning: --seed", "is a URL"]);
    site.kill(3);
    std::fs::rename(&dir, &old_disk).expect("failed to move the directory");
    site.run(&rejoin).fails(2, &["does not exist"]);

    assert_refused(&mut site, 3, 2, "is registered with storage");
    let files = std::fs::read_dir(&dir).expect("the directory exists");
    let files: Vec<_> = files.flatten().map(|file| file.file_name()).collect();
    assert_eq!(files, ["LOCK"], "a refused start leaves no state");
    wait_until("the status to name the command", LIMIT, || {
        site.run("cluster status").stdout.contains("caucus rejoin")
    });

    let mut runbook = Runbook::section("Lost disk");
    runbook.replace("/var/lib/caucus", &dir.display().to_string());
    runbook.run_next(&site).succeeds();
    runbook.run_next(&site).succeeds();
    site.spawn(3);
    runbook.run_next(&site).succeeds();
    assert_eq!(node_ids(&site), [1, 2, 4]);

    // The old disk returns, in place of the new one.
    site.kill(3);
    std::fs::remove_dir_all(&dir).expect("failed to delete the directory");
    std::fs::rename(&old_disk, &dir).expect("failed to move the directory");
    assert_refused(&mut site, 3, 2, "was removed from the cluster");
    site.run(&rejoin).succeeds();
    site.spawn(3);
    await_nodes(&site, &[1, 2, 5]);
    assert!(dir.join("set-aside-1/store/db").is_dir());

    // The node keeps its new ID. A node that has lost only its store does not start under its old one.
    site.kill(3);
    site.spawn(3);
    site.await_ready(3);
    site.kill(1);
    std::fs::remove_dir_all(site.data_dir(1).join("store")).expect("failed to delete the store");
    assert_refused(&mut site, 1, 1, "is missing or empty");
    await_value(&site, "/disk/a/key", "kept");
}
