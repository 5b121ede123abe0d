//! Nodes crash, stall for a second or return an error at each fail point (`caucus_planted::POINTS`) under client load.
//! Afterwards, no acknowledged write is lost or applied twice, no transaction is partially applied, watchers have
//! received every change exactly once, no renewed lease has expired, and the cluster is available.
//!
//! All fail points are armed, and a fail point that no node reaches fails these tests.

mod crashes;
mod revocations;
mod stalls;
mod traffic;
mod transactions;
mod transfers;

use caucus_planted::Point;

/// The beginning of a [`trigger_line`].
const TRIGGER: &str = "fail point: ";

/// Returns the number of times that a node passes a fail point before it triggers. Points that every node passes at
/// startup must trigger under load instead.
fn passes(point: &Point) -> u32 {
    match point.name() {
        "log-writing" | "log-written" | "log-synced" | "state-applying" | "state-applied" => 40,
        "router-answered" => 20,
        // Skip one per group at startup, and a few more.
        "snapshot-building" => 12,
        _ => 0,
    }
}

/// Formats a fail point for a node's environment.
fn armed(node: u32, point: &Point, action: &str) -> String {
    let (name, passes) = (point.name(), passes(point));
    format!("{node}/{name}={action}@{passes}")
}

/// Returns the line that a node logs when it triggers a fail point.
fn trigger_line(point: &Point, action: &str) -> String {
    format!("{TRIGGER}{}={action}", point.name())
}
