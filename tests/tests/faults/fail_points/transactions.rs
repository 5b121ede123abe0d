//! A node crashes at each step of a cross-group transaction, each time in a new cluster. The keys must be unlocked
//! promptly.

use std::time::Duration;

use caucus_planted::{POINTS, Point};
use caucus_tests::{DevCluster, Options};

use crate::fail_points::armed;
use crate::fail_points::transfers::TransferOutcomes;

/// The maximum time that keys may stay locked after a node crashes.
const UNLOCK_LIMIT: Duration = Duration::from_secs(5);
/// An upper bound on the transfers that a node's groups need to reach any step.
const TRANSFERS_MAX: u64 = 500;

/// Returns the fail points before the commit decision, and those from the decision on.
fn steps() -> (Vec<&'static Point>, Vec<&'static Point>) {
    // Recovery is reached only after another failure, so the other tests cover it.
    let steps = POINTS
        .iter()
        .filter(|point| point.name().starts_with("txn-") && point.name() != "txn-recovering");
    let steps: Vec<&Point> = steps.collect();
    let decided = steps.iter().position(|point| point.name() == "txn-decided");
    let (before, after) = steps.split_at(decided.expect("txn-decided is a fail point"));
    (before.to_vec(), after.to_vec())
}

fn dies_at(step: &Point) {
    let victim = 2;
    let options = Options::nodes(3).armed(&armed(victim, step, "die"));
    let mut cluster = DevCluster::start(options);
    let mut client = cluster.client(1);
    let mut outcomes = TransferOutcomes::default();
    while cluster.is_up(victim) {
        let name = step.name();
        assert!(
            outcomes.sent() < TRANSFERS_MAX,
            "{name}: no transfer reached this fail point"
        );
        outcomes.transfer(&mut client);
    }
    // This covers all keys, including those that the crashed node left locked.
    outcomes.await_unlocked(&mut cluster.client(3), UNLOCK_LIMIT);
    outcomes.check(&mut cluster.client(3), step.name());
    cluster.revive(victim);
    outcomes.check(&mut cluster.client(victim), step.name());
}

#[test]
fn a_coordinator_dies_before_the_decision() {
    steps().0.into_iter().for_each(dies_at);
}

#[test]
fn node_crashes_after_the_commit_decision() {
    steps().1.into_iter().for_each(dies_at);
}
