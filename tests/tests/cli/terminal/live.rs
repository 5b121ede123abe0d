//! Commands that keep running: `top` and `events --follow`.

use std::collections::HashSet;
use std::time::Duration;

use caucus_tests::process::{ChildProcess, command, run_at};
use caucus_tests::wait::wait_until;
use caucus_tests::{DevCluster, Options};

use super::{assert_shows, on_terminal};

const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn top_and_events_outlast_their_endpoint() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let endpoints = cluster.endpoints();
    let top = ChildProcess::start(on_terminal(&cluster, "top --every 1"), cluster.dir(), "top");
    let follow = command(&format!("events --follow -o json --endpoints {endpoints}"));
    let events = ChildProcess::start(follow, cluster.dir(), "events");
    wait_until("a frame with latencies", LIMIT, || {
        run_at(&endpoints, "kv put /a 1");
        top.stdout().contains(" ms")
    });
    wait_until("earlier events", LIMIT, || {
        events.stdout().contains("leader_elected")
    });

    cluster.kill(1);
    wait_until("a frame without node 1", LIMIT, || {
        top.stdout().contains("unreachable")
    });
    assert_shows(&top.stdout(), "\x1b[H… ms…\x1b[H…NO DATA");
    cluster.revive(1);
    wait_until("the pause", LIMIT, || {
        run_at(&endpoints, "rebalance pause").code == Some(0)
    });
    wait_until("a new event", LIMIT, || {
        events.stdout().contains("rebalancing_paused")
    });
    let (printed, mut ids) = (events.stdout(), HashSet::new());
    for line in printed
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'))
    {
        let event: serde_json::Value = serde_json::from_str(line).expect(line);
        assert!(ids.insert(event["id"].to_string()), "{printed}");
    }
    let piped = run_at(
        &endpoints,
        "events --kind rebalancing_paused --since 1h --limit 1",
    )
    .succeeds();
    assert_eq!(piped.split('\t').nth(2), Some("rebalancing_paused"));
    run_at(&endpoints, "events --kind nonsense").fails(1, &["kind"]);
}
