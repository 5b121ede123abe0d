//! Adding and removing nodes, replicas and groups under load, both by operator commands and automatically.

use std::ops::RangeInclusive;
use std::time::Duration;

use caucus_tests::http::Client;
use caucus_tests::load::WriteLoad;
use caucus_tests::process::{Finished, run_at};
use caucus_tests::site::Site;
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::wait_until;
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(120);

/// Runs a command against the first three nodes.
fn at(cluster: &DevCluster, args: &str) -> Finished {
    by(cluster, 1..=3, args)
}

/// Runs a command against the given nodes, which must remain in the cluster.
fn by(cluster: &DevCluster, nodes: RangeInclusive<u32>, args: &str) -> Finished {
    let urls = nodes.map(|node| format!("http://{}", cluster.address(node)));
    let endpoints = urls.collect::<Vec<_>>().join(",");
    run_at(&endpoints, &format!("{args} -o json"))
}

fn shown(cluster: &DevCluster, args: &str) -> Value {
    at(cluster, args).json()
}

/// Returns the nodes that have a replica of the group.
fn places(group: &Value) -> Vec<u64> {
    let replicas = group["replicas"].as_array().expect("replicas").iter();
    replicas
        .map(|replica| replica["node"].as_u64().expect("a node"))
        .collect()
}

#[test]
fn replicas_move_and_nodes_are_removed_under_load() {
    let options = Options::nodes(5)
        // These timeouts exceed the heartbeat delays that a busy machine causes.
        .set("balance.suspect_after_seconds=5")
        .set("balance.dead_after_seconds=10");
    let mut cluster = DevCluster::start(options);
    let load = WriteLoad::start(&cluster, 3);
    load.await_progress(20, LIMIT);
    // `cluster upgrade` succeeds once the placement leader, which may have changed, has heard from every node.
    wait_until("a report from every node", LIMIT, || {
        at(&cluster, "cluster upgrade").code == Some(0)
    });

    let before = places(&shown(&cluster, "group show 1"));
    let free = (1..=5)
        .find(|node| !before.contains(node))
        .expect("one of the five nodes has no replica of the group");
    let moves = format!("group move-replica 1 --from {} --to {free}", before[0]);
    at(&cluster, &format!("{moves} --wait")).succeeds();
    let after = places(&shown(&cluster, "group show 1"));
    assert_eq!(after, [free, before[1], before[2]]);
    at(&cluster, &moves).succeeds();
    let other = format!("group move-replica 1 --from {free} --to {}", before[1]);
    at(&cluster, &other).fails(1, &["replica_exists"]);
    load.await_progress(20, LIMIT);

    a_removed_node_exits_and_cannot_return(&mut cluster);

    for (change, state) in [("drain", "draining"), ("undrain", "up")] {
        at(&cluster, &format!("node {change} 4")).succeeds();
        wait_until("the node's new state to be shown", LIMIT, || {
            shown(&cluster, "node show 4")["state"] == json!(state)
        });
    }
    at(&cluster, "node remove 4 --dead").fails(1, &["node_alive"]);
    cluster.kill(4);
    wait_until("the dead node's replicas to be replaced", LIMIT, || {
        shown(&cluster, "node show 4")["replicas"] == json!(0)
    });
    at(&cluster, "node remove 4 --dead --wait").succeeds();
    at(&cluster, "node drain 3").fails(1, &["too_few_nodes"]);
    load.await_progress(20, LIMIT);
    let ledgers = load.finish();
    for node in 1..=3 {
        let (who, mut client) = (format!("node {node}"), cluster.client(node));
        ledgers
            .iter()
            .for_each(|ledger| ledger.check(&mut client, &who));
    }
    let nodes = shown(&cluster, "node list");
    assert_eq!(nodes.as_array().map(Vec::len), Some(3));
    wait_until("a healthy cluster", LIMIT, || {
        at(&cluster, "cluster status").code == Some(0)
    });
}

fn a_removed_node_exits_and_cannot_return(cluster: &mut DevCluster) {
    at(cluster, "node remove 5").fails(1, &["node_in_use", "drain it first"]);
    at(cluster, "node drain 5 --wait").succeeds();
    let drained = shown(cluster, "node show 5");
    assert_eq!(
        (&drained["replicas"], &drained["state"]),
        (&json!(0), &json!("draining"))
    );
    cluster.allow_exit(5, caucus_tests::exits::REMOVED);
    at(cluster, "node remove 5").succeeds();
    // The node serves until load balancers have dropped it.
    wait_until("the removed node to become unready", LIMIT, || {
        cluster.client(5).get("/readyz").status == 503
    });
    kv::put(&mut cluster.client(5), "/late", &json!(5));
    wait_until("the removed node to exit with its reason", LIMIT, || {
        let reason = "node 5 ended: the cluster refuses this node: it was removed";
        cluster.dev().stderr().contains(reason)
    });
    let log = cluster.log_output(5);
    assert!(log.contains("leadership transfers finished"), "{log}");
    at(cluster, "node remove 5").succeeds();
    let again = cluster.try_revive(5);
    assert_eq!(again.wait(LIMIT), Some(2), "{}", again.stderr());
    assert!(again.stderr().contains("was removed"), "{}", again.stderr());
}

#[test]
fn a_new_node_gets_a_group_without_further_commands() {
    let mut site = Site::start_without_users(3, "");
    let run = |site: &Site, command: &str| site.run_anonymously(command);
    for number in 0..20 {
        run(&site, &format!("kv put /{number}/key {number}")).succeeds();
    }
    site.configure(4);
    site.spawn(4);
    site.await_ready(4);
    wait_until("the announcement of a fourth group", LIMIT, || {
        let explained = run(&site, "rebalance explain").succeeds();
        explained.contains("4 shard nodes should have 4 groups instead of 3")
    });
    // The group is added after a minute. The log is cheaper to poll than a command.
    wait_until("a fourth group", LIMIT, || {
        let logs = (1..=4).map(|node| site.log_output(node));
        logs.collect::<String>()
            .contains("adding groups for new nodes")
    });
    wait_until("the fourth group's share of the ring", LIMIT, || {
        run(&site, "group list -o json").json()[3]["arc_share"].as_f64() > Some(0.2)
    });
    let groups = run(&site, "group list -o json").json();
    assert_eq!(groups.as_array().map(Vec::len), Some(4), "{groups}");
    // Replicas move only after the new group has its vnodes.
    wait_until("a second replica on the new node", LIMIT, || {
        run(&site, "node show 4 -o json").json()["replicas"].as_u64() >= Some(2)
    });
    for number in 0..20 {
        let value = run(&site, &format!("kv get /{number}/key")).succeeds();
        assert_eq!(value, number.to_string());
    }
}

/// Collects the values of a key from a watch until the value is `null`.
fn follow(mut watching: NdjsonMessages, key: &str) -> Vec<Value> {
    let mut values = Vec::new();
    loop {
        let message = watching.expect_next();
        let changes = message["changes"].as_array().into_iter().flatten();
        for change in changes.filter(|change| change["key"] == key) {
            if change["value"].is_null() {
                return values;
            }
            values.push(change["value"].clone());
        }
    }
}

/// Vnodes move with all their data, transparently to clients.
#[test]
fn groups_are_added_and_removed_under_load() {
    let mut cluster = DevCluster::start(Options::nodes(3).set("cluster.groups=2"));
    let load = WriteLoad::start(&cluster, 3);
    load.await_progress(20, LIMIT);
    let mut client = cluster.client(1);
    let watching = NdjsonMessages::open(&cluster.address(2), "/v1/watch?prefix=/");
    let watcher = std::thread::spawn(|| follow(watching, "/counted"));
    let held = json!({"ttl": 3600, "owner": "me"});
    let held = client.post("/v1/locks/trip/acquire", &held).done();
    wait_until("a report from every node", LIMIT, || {
        at(&cluster, "cluster upgrade").code == Some(0)
    });
    kv::put(&mut client, "/counted", &json!(1));
    at(&cluster, "group add --count 2").succeeds();
    let share = |group: &Value| group["arc_share"].as_f64().unwrap_or(0.0);
    let have = |cluster: &DevCluster, groups: usize| {
        let shown = shown(cluster, "rebalance");
        let all = shown["groups"].as_array().expect("groups");
        let is_even = |group: &&Value| (share(group) * groups as f64 - 1.0).abs() <= 0.05;
        shown["moves"] == json!([]) && all.iter().filter(is_even).count() == groups
    };
    // Abort the moves in progress, then restart the rebalance.
    at(&cluster, "rebalance abort").succeeds();
    let plan = shown(&cluster, "rebalance plan");
    let held_up = plan["waits_for"].as_str().unwrap_or("nothing");
    assert!(held_up.contains("caucus rebalance resume"), "{plan}");
    let planned = plan["groups"].as_array().expect("groups").iter();
    let planned = planned.map(|group| group["planned_share"].as_f64().unwrap_or(0.0));
    assert!(
        planned.clone().all(|share| (0.2..0.3).contains(&share)),
        "{plan}"
    );
    at(&cluster, "rebalance resume").succeeds();
    cluster.kill(3);
    load.await_progress(20, LIMIT);
    cluster.revive(3);
    wait_until("four groups to be balanced", LIMIT, || have(&cluster, 4));
    kv::put(&mut client, "/counted", &json!(2));
    load.await_progress(20, LIMIT);

    at(&cluster, "rebalance pause").succeeds();
    a_lease_outlives_a_group_of_its_keys(&cluster, &mut client);
    at(&cluster, "rebalance resume").succeeds();
    at(&cluster, "vnode move 70000 --to 2").fails(1, &["vnode_not_found"]);
    wait_until("three groups to be balanced", LIMIT, || have(&cluster, 3));
    plans_are_applied_and_undone(&cluster);
    at(&cluster, "rebalance pause").succeeds();
    a_watch_of_one_group_follows_its_key(&cluster, &mut client);
    kv::put(&mut client, "/counted", &json!(3));
    load.await_progress(20, LIMIT);
    kv::put(&mut client, "/counted", &Value::Null);
    assert_eq!(
        watcher.join().expect("the watch was interrupted"),
        [1, 2, 3]
    );
    for ledger in load.finish() {
        ledger.check(&mut client, "node 1");
    }
    let shown = client.get("/v1/locks/trip").done();
    assert_eq!(shown["holders"][0]["token"], held["token"]);
}

/// Removes group 1, which is registered with a lease of group 2.
fn a_lease_outlives_a_group_of_its_keys(cluster: &DevCluster, client: &mut Client) {
    const KEYS: usize = 32;
    // A lease's home is its ID modulo the number of vnodes, and 0 is not an ID.
    let here = shown(cluster, "vnode list --group 2")[1]["vnode"].clone();
    let id = format!("{:x}", here.as_u64().expect("a vnode"));
    client
        .post("/v1/leases", &json!({"ttl": 3600, "lease": id}))
        .done();
    for number in 0..KEYS {
        let path = kv::path(&format!("/leased/{number}/key"));
        client.put(&format!("{path}?lease={id}"), &json!(0)).done();
    }
    at(cluster, "group remove 1").succeeds();
    let back = format!("vnode move {here} --to 1");
    at(cluster, &back).fails(1, &["--undo"]);
    at(cluster, "group remove 1 --wait").succeeds();
    at(cluster, &back).fails(1, &["group_not_found"]);
    at(cluster, "group remove 1").succeeds();
    wait_until("the keys of the lease", LIMIT, || {
        let lease = client.get(&format!("/v1/leases/{id}?keys")).json();
        lease["keys"].as_array().map(Vec::len) == Some(KEYS)
    });
}

/// Applies and undoes rebalance plans. Expects the balanced groups 2, 3 and 4.
fn plans_are_applied_and_undone(cluster: &DevCluster) {
    let vnodes = |group: u32| {
        let listed = shown(cluster, &format!("vnode list --group {group}"));
        let listed = listed.as_array().expect("vnodes").iter();
        listed
            .map(|vnode| vnode["vnode"].to_string())
            .collect::<Vec<_>>()
    };
    let some = vnodes(2)[..200].join(" ");
    at(cluster, &format!("vnode move {some} --to 3 --wait")).succeeds();
    // A resume must not reverse the move.
    at(cluster, "rebalance resume").succeeds();
    let plan = shown(cluster, "rebalance plan");
    let held_up = plan["waits_for"].as_str().unwrap_or("nothing");
    assert!(held_up.contains("caucus rebalance apply"), "{plan}");
    at(cluster, "rebalance pause").succeeds();
    let plan = shown(cluster, "rebalance plan");
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), plan.to_string()).expect("failed to write the plan");
    let (before, apply) = (
        vnodes(3).len(),
        format!("rebalance apply {}", file.path().display()),
    );
    at(cluster, &format!("{apply} --wait")).succeeds();
    assert!(vnodes(3).len() < before);
    assert_eq!(shown(cluster, "rebalance history")[0]["state"], "completed");
    at(cluster, &apply).fails(1, &["stale_plan", "make a new plan"]);
    at(cluster, &format!("{apply} --undo --wait")).succeeds();
    assert_eq!(vnodes(3).len(), before);
    at(cluster, "rebalance apply --wait").succeeds();
    assert!(vnodes(3).len() < before);
    wait_until("the request rates to be reported", LIMIT, || {
        let busiest = shown(cluster, "top --by vnode")[0]["writes_per_s"].clone();
        busiest.as_f64().is_some_and(|writes| writes > 0.0)
    });
    assert_eq!(shown(cluster, "top").as_array().map(Vec::len), Some(3));
}

/// A single-group watch resumes in the group that its key moves to. Expects the groups 2, 3 and 4.
fn a_watch_of_one_group_follows_its_key(cluster: &DevCluster, client: &mut Client) {
    kv::put(client, "/followed", &json!(0));
    let watch = "/v1/watch?key=/followed&order=group";
    let watching = NdjsonMessages::open(&cluster.address(2), watch);
    let watcher = std::thread::spawn(|| follow(watching, "/followed"));
    for value in 1..=3 {
        kv::put(client, "/followed", &json!(value));
        let place = shown(cluster, "ring show --key /followed");
        let other = if place["group"] == 2 { 3 } else { 2 };
        let moves = format!("vnode move {} --to {other} --wait", place["vnode"]);
        at(cluster, &moves).succeeds();
    }
    kv::put(client, "/followed", &Value::Null);
    assert_eq!(
        watcher.join().expect("the watch was interrupted"),
        [1, 2, 3]
    );
}

#[test]
fn all_initial_nodes_can_be_replaced() {
    const STAY: RangeInclusive<u32> = 4..=6;
    let mut cluster = DevCluster::start(Options::nodes(3));
    for expected in STAY {
        assert_eq!(cluster.join(), expected);
    }
    let load = WriteLoad::start(&cluster, 3);
    load.await_progress(20, LIMIT);
    let mut client = cluster.client(5);
    let watching = NdjsonMessages::open(&cluster.address(5), "/v1/watch?prefix=/");
    let watcher = std::thread::spawn(|| follow(watching, "/counted"));
    let held = json!({"ttl": 3600, "owner": "me"});
    let held = client.post("/v1/locks/trip/acquire", &held).done();
    wait_until("a report from every node", LIMIT, || {
        by(&cluster, STAY, "cluster upgrade").code == Some(0)
    });
    let leader = |cluster: &DevCluster| by(cluster, STAY, "group show 0").json()["leader"].clone();
    by(&cluster, STAY, "group add-replica 0 --on 4 --wait").succeeds();
    by(&cluster, STAY, "group transfer-leader 0 --to 4").succeeds();
    wait_until("a joined node to lead the placement group", LIMIT, || {
        leader(&cluster) == json!(4)
    });
    by(&cluster, STAY, "group remove-replica 0 --on 1 --wait").succeeds();
    by(&cluster, STAY, "group remove-replica 0 --on 2")
        .fails(1, &["bad_target", "at least 3 replicas"]);
    for leaves in 1..=3 {
        kv::put(&mut client, "/counted", &json!(leaves));
        let goes = match leaves {
            3 => "node replace 3 --with 5".to_owned(),
            _ => format!("node drain {leaves}"),
        };
        by(&cluster, STAY, &goes).succeeds();
        // Kill a node while the leaving node's replicas are moving.
        let dies = [4, 6][leaves as usize % 2];
        cluster.kill(dies);
        load.await_progress(5, LIMIT);
        cluster.revive(dies);
        by(&cluster, STAY, &format!("{goes} --wait")).succeeds();
        by(&cluster, STAY, &format!("node remove {leaves}")).succeeds();
        cluster.allow_exit(leaves, caucus_tests::exits::REMOVED);
        cluster.kill(leaves);
        load.await_progress(5, LIMIT);
    }
    kv::put(&mut client, "/counted", &Value::Null);
    assert_eq!(
        watcher.join().expect("the watch was interrupted"),
        [1, 2, 3]
    );
    let placement = places(&by(&cluster, STAY, "group show 0").json());
    assert_eq!(placement.iter().sum::<u64>(), 4 + 5 + 6, "{placement:?}");
    let ledgers = load.finish();
    // The seed addresses of these nodes all belong to removed nodes.
    STAY.for_each(|node| cluster.kill(node));
    for node in STAY {
        cluster.try_revive(node);
    }
    for node in STAY {
        cluster.await_ready(node);
        let (who, mut client) = (format!("node {node}"), cluster.client(node));
        ledgers
            .iter()
            .for_each(|ledger| ledger.check(&mut client, &who));
    }
    let shown = cluster.client(6).get("/v1/locks/trip").done();
    assert_eq!(shown["holders"][0]["token"], held["token"]);
}

#[test]
fn the_only_replica_of_a_group_moves_to_another_node() {
    let options = Options::nodes(3).set("cluster.replication=1");
    let cluster = DevCluster::start(options.set("cluster.groups=1"));
    let mut client = cluster.client(1);
    let run = |command: &str| run_at(&cluster.endpoints(), command);
    run("kv put /key value").succeeds();
    let mut nodes = || -> Vec<u64> {
        let group = client.get("/v1/groups/1").done();
        let replicas = group["replicas"].as_array().expect("replicas").iter();
        replicas.filter_map(|it| it["node"].as_u64()).collect()
    };
    let from = nodes()[0];
    let to = from % 3 + 1;
    run(&format!(
        "group move-replica 1 --from {from} --to {to} --wait"
    ))
    .succeeds();
    wait_until("the new map", LIMIT, || nodes() == [to]);
    assert_eq!(run("kv get /key").succeeds(), "value");
}
