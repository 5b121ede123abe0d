//! The timeline of events.

use caucus_tests::process::{is_alive, run_at, send};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::rows;

fn messages(cluster: &DevCluster, node: u32, filter: &str) -> Vec<String> {
    let events = rows(
        cluster,
        node,
        &format!("/v1/events?limit=10000&{filter}"),
        "events",
    );
    assert!(
        events
            .iter()
            .rev()
            .is_sorted_by_key(|event| event["time_ms"].as_u64())
    );
    let message = |event: &Value| event["message"].as_str().expect("a message").to_owned();
    events.iter().map(message).collect()
}

/// Waits for events whose message contains `text`, and returns their number.
fn await_events(cluster: &DevCluster, filter: &str, text: &str) -> usize {
    wait_for(&format!("the event `{text}`"), LIMIT, || {
        let messages = messages(cluster, 1, filter);
        let count = messages
            .iter()
            .filter(|message| message.contains(text))
            .count();
        (count > 0).then_some(count)
    })
}

fn change_the_cluster(cluster: &mut DevCluster) {
    let endpoints = cluster.endpoints();
    assert_eq!(cluster.join(), 4);
    let owner = cluster.client(1).get("/v1/vnodes/7").done()["group"].clone();
    let target = if owner == 1 { 2 } else { 1 };
    let vnode_move = format!("vnode move 7 --to {target} --wait");
    let backup = format!("backup create {}/manual", cluster.dir().display());
    for (command, filter, text) in [
        (
            "split /a/ --at /a/5 --wait",
            "kind=split",
            r#""/a/" was split across 2 groups"#,
        ),
        ("merge /a/ --wait", "kind=split", r#""/a/" was merged"#),
        ("rebalance pause", "kind=cluster", "was paused"),
        (&vnode_move, "kind=move", "1 vnode moved"),
        (&backup, "kind=backup", "sent a manual"),
    ] {
        run_at(&endpoints, command).succeeds();
        assert_eq!(await_events(cluster, filter, text), 1, "{text}");
    }
    assert_eq!(await_events(cluster, "kind=node_joined", "joined"), 4);
    await_events(cluster, "kind=backup_completed", "A scheduled full backup");
    await_events(cluster, "kind=election&group=0", "the placement group");
}

#[test]
fn events_are_recorded_once_and_survive_restarts() {
    let cluster = DevCluster::prepare(Options::nodes(3));
    let destination = format!("backup.to={}/scheduled", cluster.dir().display());
    let mut cluster = cluster.with(&destination);
    cluster.up();
    change_the_cluster(&mut cluster);
    let filter = "kind=node_joined,split,cluster";
    let timeline = messages(&cluster, 1, filter);

    // A rolling restart also replaces the placement leader. Each node loses its own copy of the timeline.
    for node in cluster.nodes() {
        cluster.kill(node);
        std::fs::write(cluster.node_dir(node).join("events.json"), "corrupt")
            .expect("the file is written");
        cluster.revive(node);
        wait_until("the copied timeline", LIMIT, || {
            messages(&cluster, node, filter) == timeline
        });
    }
    assert!(await_events(&cluster, "kind=election&group=0", "leader") > 1);

    // A single node has the timeline after a full stop, without a quorum.
    let pids: Vec<_> = cluster.nodes().map(|node| cluster.pid(node)).collect();
    pids.iter().for_each(|pid| send(*pid, Signal::TERM));
    wait_until("the nodes to stop", LIMIT, || {
        !pids.iter().copied().any(is_alive)
    });
    cluster.try_revive(1);
    wait_until("the restarted node", LIMIT, || {
        let response = cluster.client(1).request("GET", "/v1/events", &[], b"");
        response.is_ok_and(|response| response.status == 200)
    });
    assert_eq!(messages(&cluster, 1, filter), timeline);
    assert_eq!(messages(&cluster, 1, "kind=node_stopping&node=1").len(), 1);
    assert_eq!(
        cluster.client(1).get("/v1/events?limit=1").done()["more"],
        json!(true)
    );
    assert!(messages(&cluster, 1, "until_ms=1").is_empty());
    assert!(messages(&cluster, 1, "since_ms=9000000000000").is_empty());
    cluster
        .client(1)
        .get("/v1/events?kind=vote")
        .assert_problem(400, "bad_query_value");
}
