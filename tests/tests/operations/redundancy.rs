//! The replication factor, the spread over zones, and reservations to stop a node.

use caucus_tests::json::{count, fields};
use caucus_tests::kv;
use caucus_tests::process::run_at;
use caucus_tests::servers::{NodeClock, Servers};
use caucus_tests::wait::{LIMIT, wait_until};
use serde_json::{Value, json};

fn cluster(servers: &Servers, node: u32) -> Value {
    servers.client(node).get("/v1/cluster").json()
}

/// Returns the number of replicas of each group, the placement group first.
fn sizes(cluster: &Value) -> Vec<usize> {
    let groups = fields(&cluster["groups"], "replicas");
    let all = [&cluster["placement"]["replicas"]]
        .into_iter()
        .chain(groups);
    all.map(count).collect()
}

fn await_tolerance(servers: &Servers, node: u32, expected: &Value) {
    wait_until(&format!("a tolerance of {expected}"), LIMIT, || {
        cluster(servers, node)["tolerates"] == *expected
    });
}

#[test]
fn five_replicas_survive_two_failures_and_shrink_again() {
    let mut servers = Servers::start_with_room(3, 2, "");
    let endpoints = format!("http://{}", servers.address(3));
    let run = |command: &str| run_at(&endpoints, command);
    kv::put(&mut servers.client(3), "/kept/a/key", &json!(1));
    run("cluster replication 5").fails(1, &["too_few_nodes", "add nodes first"]);
    run("cluster replication 0").fails(1, &["must be 1 to 7"]);
    run("cluster status 5").fails(2, &["takes a factor"]);
    servers.join();
    servers.join();
    run("cluster replication 5").succeeds();
    run("node drain 3").fails(1, &["too_few_nodes"]);
    run("cluster replication 5 --wait --wait-timeout 120").succeeds();
    assert_eq!(sizes(&cluster(&servers, 3)), [5; 4]);
    await_tolerance(&servers, 3, &json!({"nodes": 2, "zones": null}));

    servers.kill(1);
    servers.kill(2);
    kv::put(&mut servers.client(3), "/kept/b/key", &json!(2));
    await_tolerance(&servers, 3, &json!({"nodes": 0, "zones": null}));

    run("cluster replication 3 --wait --wait-timeout 120").succeeds();
    assert_eq!(sizes(&cluster(&servers, 3)), [3; 4]);
    await_tolerance(&servers, 3, &json!({"nodes": 1, "zones": null}));
    assert_eq!(kv::list(&mut servers.client(4), "/kept/").len(), 2);
}

#[test]
fn all_groups_spread_to_a_new_zone() {
    let mut servers = Servers::start_with_room(3, 1, "");
    for (node, zone) in [(1, "a"), (2, "b"), (3, "a"), (4, "c")] {
        servers.set_zone(node, zone);
    }
    servers.kill_all();
    (1..=3).for_each(|node| servers.spawn(node, NodeClock::Right));
    (1..=3).for_each(|node| servers.await_ready(node));
    await_tolerance(&servers, 2, &json!({"nodes": 1, "zones": 0}));
    assert_eq!(cluster(&servers, 2)["warnings"], json!([]));

    let endpoints = servers.endpoints();
    run_at(&endpoints, "rebalance pause").succeeds();
    servers.join();
    wait_until("the warning", LIMIT, || {
        let status = run_at(&endpoints, "cluster status");
        status.stdout == "healthy\n" && status.stderr.contains("share a zone")
    });
    run_at(&endpoints, "rebalance resume").succeeds();
    await_tolerance(&servers, 2, &json!({"nodes": 1, "zones": 1}));
    wait_until("the warning to end", LIMIT, || {
        cluster(&servers, 2)["warnings"] == json!([])
    });
}

#[test]
fn only_one_node_can_reserve_its_stop() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let audit = dir.path().join("audit.jsonl").display().to_string();
    let mut servers = Servers::start(3, &format!("[audit]\nfile = {audit:?}"));
    let endpoints = servers.endpoints();
    let check = |options: &str| run_at(&endpoints, &format!("node safe-to-stop {options}"));
    (1..=3).for_each(|node| _ = check(&format!("{node} --wait")).succeeds());
    check("1 --reserve=1").fails(1, &["must be 5 to 3600"]);

    let codes = std::thread::scope(|scope| {
        let reserve = |node| scope.spawn(move || check(&format!("{node} --reserve=3600")).code);
        [1, 2].map(reserve).map(|it| it.join().expect("no panic"))
    });
    let holder = match codes {
        [Some(0), Some(1)] => 1,
        [Some(1), Some(0)] => 2,
        other => panic!("exactly one node must pass: {other:?}"),
    };
    let refused = check("3");
    let reason = format!("node {holder} has reserved its stop");
    assert!(refused.stdout.contains(&reason), "{refused:?}");
    let about = format!("ReserveStop(ReserveStop {{ node: {holder}, seconds: 3600 }})");
    wait_until("the reservation's audit line", LIMIT, || {
        let text = std::fs::read_to_string(&audit).unwrap_or_default();
        text.lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok())
            .any(|it| it["did"] == "operate" && it["about"] == about && it["result"] == "done")
    });

    // The last report of a killed node passes the first check of a renewal, but not the decisive one.
    servers.kill(3);
    // The failed renewal neither ends nor shortens the reservation.
    assert_ne!(check(&format!("{holder} --reserve=6")).code, Some(0));
    servers.revive(3, NodeClock::Right);
    check(&format!("{holder} --wait --wait-timeout 60")).succeeds();
    let refused = check("3");
    assert!(refused.stdout.contains(&reason), "{refused:?}");
    let audited = std::fs::read_to_string(&audit).expect("the audit log exists");
    assert!(!audited.contains("seconds: 6 "), "{audited}");

    // The reservation ends with the restart of its node, or else with its time.
    servers.stop(holder);
    servers.revive(holder, NodeClock::Right);
    check("3 --reserve=5 --wait --wait-timeout 60").succeeds();
    check("1 --reserve --wait --wait-timeout 60").succeeds();
}
