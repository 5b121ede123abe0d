//! A node crashes at each fail point. All three nodes are armed with every point that has not triggered yet. A node
//! that reaches one crashes and is restarted with the remaining points, so leader placement does not matter. The
//! snapshot transfer points follow one by one, because the log must first be truncated past the receiver's position.

use std::collections::BTreeSet;
use std::time::Duration;

use caucus_planted::{POINTS, Point};
use caucus_tests::DevCluster;
use caucus_tests::wait::{Stopwatch, pause, wait_for};

use crate::fail_points::traffic::{self, BackgroundTraffic};
use crate::fail_points::{armed, trigger_line};

/// The timeout for all crashes together.
const LIMIT: Duration = Duration::from_secs(300);
/// The time after which a node that has reached no fail point is restarted.
const TURN: Duration = Duration::from_secs(8);
/// The same timeout when only log truncation points remain. Truncation is timed from a node's start and takes a second
/// each time.
const TURN_OF_CUTS: Duration = Duration::from_secs(40);
/// The fail points of a snapshot transfer.
const SNAPSHOT_POINTS: [&str; 4] = [
    "snapshot-sending",
    "snapshot-receiving",
    "snapshot-installing",
    "snapshot-installed",
];
/// The fail points that are reached only after a log has grown substantially, which may take long between two crashes.
const TRUNCATION_POINTS: [&str; 3] = ["log-purging", "log-purged", "snapshot-building"];
/// The timeout for a crashed node's last output, which arrives through a pipe.
const OUTPUT_LIMIT: Duration = Duration::from_secs(10);

/// The indexes of the fail points at which no node has crashed yet.
type PendingCrashes = BTreeSet<usize>;

fn places(wanted: &PendingCrashes, node: u32) -> String {
    let places = wanted.iter().map(|at| armed(node, &POINTS[*at], "die"));
    places.collect::<Vec<_>>().join(",")
}

#[test]
fn node_crashes_at_each_fail_point() {
    let all = 0..POINTS.len();
    let (sent, mut wanted): (PendingCrashes, PendingCrashes) =
        all.partition(|at| SNAPSHOT_POINTS.contains(&POINTS[*at].name()));
    let mut cluster = DevCluster::start(traffic::options());
    let traffic = BackgroundTraffic::start(&cluster);
    traffic.await_progress();
    let begun = Stopwatch::start();
    let mut since: [Option<Stopwatch>; 3] = [None; 3];
    while !wanted.is_empty() {
        let only_cuts = wanted
            .iter()
            .all(|at| TRUNCATION_POINTS.contains(&POINTS[*at].name()));
        let turn = if only_cuts { TURN_OF_CUTS } else { TURN };
        for node in cluster.nodes() {
            let since = &mut since[node as usize - 1];
            let lingers = since.is_none_or(|since| since.elapsed() > turn);
            if !cluster.is_up(node) {
                wanted.remove(&died_at(&cluster, node));
            } else if lingers {
                cluster.kill(node);
            } else {
                continue;
            }
            cluster.revive_armed(node, Some(&places(&wanted, node)));
            *since = Some(Stopwatch::start());
        }
        let left = || wanted.iter().map(|at| POINTS[*at].name());
        assert!(
            begun.elapsed() < LIMIT,
            "fail points not reached: {:?}",
            left().collect::<Vec<_>>()
        );
        match only_cuts && !wanted.is_empty() {
            true => traffic.cut_logs(),
            false => pause(),
        }
    }
    // Some nodes are still armed with points that have triggered elsewhere, and would crash while the first node waits
    // for them.
    for node in cluster.nodes() {
        if cluster.is_up(node) {
            cluster.kill(node);
        }
        cluster.try_revive(node);
    }
    for node in cluster.nodes() {
        cluster.await_ready(node);
    }
    for at in sent {
        dies_when_sent(&mut cluster, &traffic, at);
    }
    traffic.finish(&cluster);
}

/// Crashes the sender or the receiver of a snapshot.
fn dies_when_sent(cluster: &mut DevCluster, traffic: &BackgroundTraffic, at: usize) {
    let point = &POINTS[at];
    let victims = match point.name() {
        "snapshot-sending" => vec![1, 2],
        _ => vec![3],
    };
    for node in victims.iter().filter(|node| **node != 3) {
        cluster.kill(*node);
        cluster.revive_armed(*node, Some(&armed(*node, point, "die")));
        cluster.await_ready(*node);
    }
    let places = armed(3, point, "die");
    let places = victims.contains(&3).then_some(&places[..]);
    let mut since: Option<Stopwatch> = None;
    let dead = wait_for("a node to crash during a snapshot transfer", LIMIT, || {
        if since.is_none_or(|since| since.elapsed() > 2 * TURN) {
            cluster.kill(3);
            traffic.await_progress();
            traffic.cut_logs();
            cluster.revive_armed(3, places);
            since = Some(Stopwatch::start());
        }
        victims.iter().find(|node| !cluster.is_up(**node))
    });
    assert_eq!(died_at(cluster, *dead), at, "{}", point.name());
    for node in victims {
        if cluster.is_up(node) {
            cluster.kill(node);
        }
        cluster.revive(node);
    }
    cluster.await_ready(3);
}

/// Returns the fail point at which a node crashed. Panics if the node exited for another reason.
fn died_at(cluster: &DevCluster, node: u32) -> usize {
    let begun = Stopwatch::start();
    wait_for("the crashed node's last output", 2 * OUTPUT_LIMIT, || {
        let output = cluster.log_output(node);
        let at = POINTS
            .iter()
            .position(|point: &Point| output.contains(&trigger_line(point, "die")));
        if at.is_none() && begun.elapsed() > OUTPUT_LIMIT {
            panic!("node {node} exited for another reason:\n{output}");
        }
        at
    })
}
