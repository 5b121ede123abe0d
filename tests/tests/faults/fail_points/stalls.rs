//! Nodes stall for a second or return an error at each fail point. Two of the three nodes stall, and the third fails
//! wherever a point can fail. Each point triggers once on each node that reaches it.

use std::collections::BTreeSet;
use std::time::Duration;

use caucus_planted::{POINTS, Point};
use caucus_tests::DevCluster;
use caucus_tests::wait::{Stopwatch, pause, wait_until};

use crate::fail_points::traffic::{self, BackgroundTraffic};
use crate::fail_points::{TRIGGER, armed, trigger_line};

/// The timeout for all fail points together.
const LIMIT: Duration = Duration::from_secs(240);
/// The time without a new fail point after which a node is restarted, because some points are reached only after a
/// restart.
const TURN: Duration = Duration::from_secs(8);
/// The fail points at which an error stops replicas until the node restarts. They are tested last, one at a time.
const STOPS: [&str; 2] = ["log-writing", "state-applying"];

fn stops(point: &Point) -> bool {
    STOPS.contains(&point.name())
}

/// The pairs of fail point and action that have not triggered yet.
type PendingActions = BTreeSet<(usize, &'static str)>;

/// Returns a node's armed actions for the remaining fail points.
fn places(wanted: &PendingActions, node: u32) -> String {
    let fails = node == 3;
    let all = wanted.iter().filter(|(_, action)| {
        (*action == "fail") == fails || !wanted.iter().any(|(_, other)| (*other == "fail") == fails)
    });
    let all = all.map(|(at, action)| armed(node, &POINTS[*at], action));
    all.collect::<Vec<_>>().join(",")
}

#[test]
fn nodes_stall_or_fail_at_each_fail_point() {
    let mut wanted = PendingActions::new();
    for (at, point) in POINTS.iter().enumerate() {
        wanted.insert((at, "stall"));
        if point.can_fail() && !stops(point) {
            wanted.insert((at, "fail"));
        }
    }
    let each: Vec<String> = (1..=3).map(|node| places(&wanted, node)).collect();
    // With this timeout, a leader that stalls for a second stays leader and reaches the later fail points.
    let options = traffic::options().set("raft.election_timeout_ms_max=1400");
    let mut cluster = DevCluster::start(options.armed(&each.join(",")));
    let traffic = BackgroundTraffic::start(&cluster);
    let begun = Stopwatch::start();
    let (mut since, mut next) = (Stopwatch::start(), 1);
    while !wanted.is_empty() {
        let before = wanted.len();
        for node in cluster.nodes() {
            let output = cluster.log_output(node);
            let output: String = output.lines().filter(|it| it.contains(TRIGGER)).collect();
            wanted.retain(|(at, action)| !output.contains(&trigger_line(&POINTS[*at], action)));
        }
        if wanted.len() < before {
            since = Stopwatch::start();
        }
        if since.elapsed() > TURN {
            // A node restart causes elections, recovery and snapshot transfers.
            cluster.kill(next);
            traffic.await_progress();
            traffic.cut_logs();
            cluster.revive_armed(next, Some(&places(&wanted, next)));
            cluster.await_ready(next);
            next = next % 3 + 1;
            since = Stopwatch::start();
        }
        let left = || {
            wanted
                .iter()
                .map(|(at, action)| (POINTS[*at].name(), action))
        };
        assert!(
            begun.elapsed() < LIMIT,
            "fail points not reached: {:?}",
            left().collect::<Vec<_>>()
        );
        // Each poll reads the whole logs, and takes CPU time from the nodes.
        (0..25).for_each(|_| pause());
    }
    for point in POINTS.iter().filter(|point| stops(point)) {
        fail_and_revive(&mut cluster, point, next, &traffic);
        next = next % 3 + 1;
    }
    traffic.finish(&cluster);
}

/// The node's replicas stop, and the other nodes continue without it. The node rejoins after a restart.
fn fail_and_revive(
    cluster: &mut DevCluster,
    point: &Point,
    node: u32,
    traffic: &BackgroundTraffic,
) {
    cluster.kill(node);
    cluster.revive_armed(node, Some(&armed(node, point, "fail")));
    cluster.allow_exit(node, caucus_tests::exits::ANY_ERROR);
    wait_until("a node to fail", LIMIT, || {
        cluster
            .log_output(node)
            .contains(&trigger_line(point, "fail"))
    });
    traffic.await_progress();
    cluster.kill(node);
    cluster.revive(node);
}
