//! The messages of a usage report, and its ranking. Tags must never change.

use std::collections::BTreeMap;

use prost::Message;

/// The number of bytes that rank like one request.
const COST_UNIT_BYTES: f64 = 4096.0;

/// Selects the users of a report.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct UserSelection {
    /// The only user to report, or `None` for all users.
    #[prost(string, optional, tag = "1")]
    pub(crate) only: Option<String>,
}

/// A user's current usage of one or more nodes.
#[derive(Clone, PartialEq, Message)]
pub struct UserLoad {
    /// The user name.
    #[prost(string, tag = "1")]
    pub user: String,
    /// The rate of requests, including those that a limit refused.
    #[prost(double, tag = "2")]
    pub requests_per_s: f64,
    /// The rate of bytes written and returned.
    #[prost(double, tag = "3")]
    pub bytes_per_s: f64,
    /// The rate of bytes scanned.
    #[prost(double, tag = "4")]
    pub scanned_bytes_per_s: f64,
    /// The rate of waits at a limit.
    #[prost(double, tag = "5")]
    pub waits_per_s: f64,
    /// The rate of refusals at a limit.
    #[prost(double, tag = "6")]
    pub refusals_per_s: f64,
    /// The number of established connections.
    #[prost(uint64, tag = "7")]
    pub connections: u64,
    /// The number of open watches.
    #[prost(uint64, tag = "8")]
    pub watches: u64,
}

impl UserLoad {
    pub(super) fn cost_per_s(&self) -> f64 {
        self.requests_per_s + (self.bytes_per_s + self.scanned_bytes_per_s) / COST_UNIT_BYTES
    }
}

/// Adds up the loads of each user, and returns up to `limit` users, busiest first.
pub(crate) fn busiest(loads: impl IntoIterator<Item = UserLoad>, limit: usize) -> Vec<UserLoad> {
    let mut sums = BTreeMap::<String, UserLoad>::new();
    for load in loads {
        let sum = sums.entry(load.user).or_default();
        sum.requests_per_s += load.requests_per_s;
        sum.bytes_per_s += load.bytes_per_s;
        sum.scanned_bytes_per_s += load.scanned_bytes_per_s;
        sum.waits_per_s += load.waits_per_s;
        sum.refusals_per_s += load.refusals_per_s;
        sum.connections = sum.connections.saturating_add(load.connections);
        sum.watches = sum.watches.saturating_add(load.watches);
    }
    let mut users = Vec::from_iter(sums.into_iter().map(|(user, sum)| UserLoad { user, ..sum }));
    users.sort_by(|one, other| other.cost_per_s().total_cmp(&one.cost_per_s()));
    users.truncate(limit);
    users
}
