//! The findings of a check or a reconciliation.

use std::collections::BTreeSet;
use std::fmt;

use caucus_api::relations::LeaseAttachment;
use caucus_ring::GroupId;

/// The maximum number of lease IDs in one finding.
const LEASES_MAX: usize = 1000;

/// A kind of state on which a group can disagree with the catalog or with another group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharedState {
    /// The cluster ID and the number of vnodes.
    Settings,
    /// The decisions of the transactions that the group has prepared.
    PreparedTransactions,
    /// The vnodes and key ranges of the group.
    Ownership,
    /// The routing rules.
    RoutingRules,
    /// The voters of the group.
    Membership,
    /// The granted revisions.
    Revisions,
    /// Whether the cluster follows another store.
    FollowerMode,
    /// Whether the group's copy of a followed store is complete, and known to the catalog.
    FollowerCopy,
    /// The history floor.
    HistoryFloor,
    /// Whether the history of the holds exists.
    Holds,
    /// Whether the leases of the group's keys exist.
    Leases,
    /// Whether those leases list the group.
    LeaseRegistrations,
}

impl SharedState {
    /// Returns the name in the API.
    pub fn name(self) -> &'static str {
        self.texts().0
    }

    /// Whether a reconciliation repairs a disagreement on this state.
    pub fn is_repairable(self) -> bool {
        self.texts().2.is_some()
    }

    /// Returns the name, the problem of a group, and the result of its repair.
    fn texts(self) -> (&'static str, &'static str, Option<&'static str>) {
        match self {
            SharedState::Settings => (
                "settings",
                "disagrees with the cluster map on the cluster ID or the number of vnodes",
                None,
            ),
            SharedState::PreparedTransactions => (
                "prepared_transactions",
                "holds the locks of a transaction that its coordinator does not resolve",
                None,
            ),
            SharedState::Ownership => (
                "ownership",
                "disagrees with the cluster map on the owner of some keys",
                None,
            ),
            SharedState::RoutingRules => (
                "routing_rules",
                "disagrees with the cluster map on a routing rule",
                None,
            ),
            SharedState::Membership => (
                "membership",
                "disagrees with the cluster map on its voters",
                None,
            ),
            SharedState::Revisions => (
                "revisions",
                "has revisions that the oracle has not granted",
                None,
            ),
            SharedState::FollowerMode => (
                "follower_mode",
                "has missed the start or the end of follower mode",
                Some("now has the cluster's follower mode"),
            ),
            SharedState::FollowerCopy => (
                "follower_copy",
                "has an incomplete copy of a followed store, or one that the catalog does not record",
                None,
            ),
            SharedState::HistoryFloor => (
                "history_floor",
                "has missed a compaction",
                Some("now enforces the cluster's history floor"),
            ),
            SharedState::Holds => (
                "holds",
                "lacks the history of an intact hold",
                Some("lacks the history of holds that are now marked as broken"),
            ),
            SharedState::Leases => (
                "leases",
                "has keys whose leases have ended",
                Some("has deleted keys whose leases had ended or were lost"),
            ),
            SharedState::LeaseRegistrations => (
                "lease_registrations",
                "has keys that would outlive their leases",
                Some("has registered keys with their leases again"),
            ),
        }
    }
}

/// A state on which a data group disagrees with the catalog or with other groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disagreement {
    /// The group.
    pub group: u32,
    /// The state.
    pub state: SharedState,
    /// Whether a reconciliation has repaired the state.
    pub is_repaired: bool,
    /// The number of affected keys with leases.
    pub keys: u64,
    /// The IDs of the first 1,000 of those leases.
    pub leases: BTreeSet<u64>,
}

impl Disagreement {
    pub(crate) fn new(group: GroupId, state: SharedState, repairs: bool) -> Disagreement {
        Disagreement {
            group: group.0,
            state,
            is_repaired: repairs && state.is_repairable(),
            keys: 0,
            leases: BTreeSet::new(),
        }
    }

    pub(super) fn add(&mut self, item: &LeaseAttachment) {
        self.keys += 1;
        if self.leases.len() < LEASES_MAX {
            self.leases.insert(item.lease);
        }
    }
}

/// Describes the repair, or the problem with its remedy. The text names no key and no lease.
impl fmt::Display for Disagreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, problem, repair) = self.state.texts();
        let (text, remedy) = match repair {
            Some(repair) if self.is_repaired && self.state == SharedState::Leases => (
                repair,
                ": each lock among them can have two holders until its old holder's next keepalive",
            ),
            Some(repair) if self.is_repaired => (repair, ""),
            Some(_) => (problem, ": `caucus group recover --all` repairs that"),
            None if self.state == SharedState::PreparedTransactions => {
                (problem, ": look for an outage with `caucus cluster status`")
            }
            None => (problem, ": rebuild the cluster with `caucus recover`"),
        };
        match self.keys {
            0 => write!(f, "group {} {text}{remedy}", self.group),
            keys => write!(f, "group {} {text} ({keys}){remedy}", self.group),
        }
    }
}
