//! All addresses change at once.

use std::process::Command;

use caucus_tests::ports;
use caucus_tests::runbook::Runbook;
use caucus_tests::site::Site;
use caucus_tests::wait::{LIMIT, wait_until};

/// Replaces text in a node's configuration file.
fn edit(site: &Site, node: u32, change: impl FnOnce(String) -> String) {
    let text = std::fs::read_to_string(site.config_file(node)).expect("the configuration");
    std::fs::write(site.config_file(node), change(text)).expect("the configuration");
}

/// Exchanges the addresses that the site has reserved for two nodes.
fn swap(site: &Site, text: String, (one, other): (u32, u32)) -> String {
    let pairs = [
        (site.address(one), site.address(other)),
        (site.peer_address(one), site.peer_address(other)),
    ];
    pairs.iter().fold(text, |text, (one, other)| {
        let text = text.replace(one, "\0").replace(other, one);
        text.replace('\0', other)
    })
}

/// Returns the peer addresses in the catalog, ordered by node; none while the cluster does not respond.
fn peer_addresses(site: &Site) -> Vec<String> {
    let listed = site.run("node list -o json").stdout;
    let nodes: Vec<serde_json::Value> = serde_json::from_str(&listed).unwrap_or_default();
    let addresses = nodes.iter().filter_map(|it| it["peer_address"].as_str());
    addresses.map(str::to_owned).collect()
}

fn await_addresses(site: &Site, places: &[u32]) {
    let expected: Vec<String> = places.iter().map(|it| site.peer_address(*it)).collect();
    wait_until("the catalog to have the new addresses", 2 * LIMIT, || {
        peer_addresses(site) == expected
    });
}

#[test]
fn all_nodes_move_including_a_placement_member_that_joined_through_a_seed() {
    let mut site = Site::start(3, "cluster.groups = 2\nbalance.auto = false");
    site.configure(4);
    site.spawn(4);
    site.await_ready(4);
    site.run("group move-replica 0 --from 3 --to 4 --wait")
        .succeeds();
    site.run("kv put /kept before").succeeds();
    (1..=4).for_each(|node| site.stop(node));

    site.base_port = ports::free_base(8);
    (1..=4).for_each(|node| site.configure(node));
    // The only seed of node 4 is not a placement member, and no configuration names node 4.
    let (first, second) = (site.peer_address(1), site.peer_address(2));
    edit(&site, 4, |text| {
        text.replace(&format!("{first:?}, {second:?}, "), "")
    });
    let mut runbook = Runbook::section("New addresses");
    runbook.replace("/etc/caucus/caucus.toml", &site.config_file(4));
    runbook.run_next(&site).succeeds();
    // Nodes 2 and 4 are a quorum of the placement group.
    for node in [4, 2, 3] {
        site.spawn(node);
    }
    site.await_ready(4);
    site.spawn(1);
    site.await_ready(1);
    let listed = runbook.run_next(&site);
    listed.succeeds();
    await_addresses(&site, &[1, 2, 3, 4]);
    assert_eq!(site.run("kv get /kept").stdout, "before");
    site.run("kv put /kept after").succeeds();
}

#[test]
fn two_nodes_swap_addresses_and_copies_of_a_running_node_are_refused() {
    let mut site = Site::start(3, "cluster.groups = 2");
    site.run("kv put /kept before").succeeds();
    for node in [2, 3] {
        site.stop(node);
        edit(&site, node, |text| swap(&site, text, (2, 3)));
    }
    [2, 3].into_iter().for_each(|node| site.spawn(node));
    await_addresses(&site, &[1, 3, 2]);
    site.run("cluster status --wait").succeeds();
    site.run("kv put /kept after").succeeds();

    // Node 1 moves to the addresses of node 5, and leaves two copies of its data directory behind.
    site.stop(1);
    let original = std::fs::read_to_string(site.config_file(1)).expect("the configuration");
    for copy in [6, 7] {
        let mut cp = Command::new("cp");
        let copied = cp.arg("-a").arg(site.data_dir(1)).arg(site.data_dir(copy));
        assert!(copied.status().expect("cp").success());
    }
    let configure = |site: &Site, process: u32, place: u32| {
        let text = swap(site, original.clone(), (1, place));
        let text = text.replace("/node-1\"", &format!("/node-{process}\""));
        std::fs::write(site.config_file(process), text).expect("the configuration");
    };
    configure(&site, 1, 5);
    site.spawn(1);
    await_addresses(&site, &[5, 3, 2]);
    // One copy starts at the former address, and the other at a new one.
    std::fs::write(
        site.config_file(6),
        original.replace("/node-1\"", "/node-6\""),
    )
    .expect("a file");
    configure(&site, 7, 7);
    for copy in [6, 7] {
        site.spawn(copy);
        let code = site.process(copy).wait(LIMIT);
        let log = site.log_output(copy);
        assert_eq!(code, Some(2), "{log}");
        let running = format!("node 1 is already running at {}", site.peer_address(5));
        assert!(log.contains(&running), "{log}");
        site.kill(copy);
    }
    // A clone advertises the address of its original.
    let advertised = format!("listen.advertise_peer = {:?}\n", site.peer_address(5));
    edit(&site, 7, |text| {
        let lines = text.lines().map(|line| match line.starts_with("listen.") {
            true => line.to_owned(),
            false => swap(&site, line.to_owned(), (7, 5)),
        });
        advertised + &Vec::from_iter(lines).join("\n")
    });
    site.spawn(7);
    assert_eq!(site.process(7).wait(LIMIT), Some(2));
    assert!(site.log_output(7).contains("this node is already running"));
    site.kill(7);
    await_addresses(&site, &[5, 3, 2]);
    site.run("cluster status --wait").succeeds();
    assert_eq!(site.run("kv get /kept").stdout, "after");
}

#[test]
fn a_running_clone_stops_when_its_original_returns() {
    let mut site = Site::start(1, "cluster.groups = 1\ncluster.replication = 1");
    site.stop(1);
    let mut cp = Command::new("cp");
    let copied = cp.arg("-a").arg(site.data_dir(1)).arg(site.data_dir(2));
    assert!(copied.status().expect("cp").success());
    let original = std::fs::read_to_string(site.config_file(1)).expect("the configuration");
    let lines = original
        .lines()
        .map(|line| match line.starts_with("listen.") {
            true => swap(&site, line.to_owned(), (1, 2)),
            false => line.replace("/node-1\"", "/node-2\""),
        });
    let (rest, advertised) = (Vec::from_iter(lines).join("\n"), site.peer_address(1));
    let text = format!("listen.advertise_peer = {advertised:?}\n{rest}");
    std::fs::write(site.config_file(2), text).expect("the configuration");
    site.spawn(2);
    // The first registration follows the check at startup.
    wait_until("the clone to call its seed", LIMIT, || {
        site.log_output(2).contains("peer is unreachable")
    });
    site.spawn(1);
    assert_eq!(site.process(2).wait(2 * LIMIT), Some(2));
    assert!(site.log_output(2).contains("this node is already running"));
    site.kill(2);
    site.await_ready(1);
}
