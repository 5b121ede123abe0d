//! The record of a cluster that follows another store (router/protocols/follower-mode.md). It is stored with the accounts, because it holds
//! the source's credentials, and every node consults it before a write.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use prost::{Enumeration, Message};

/// The role of a cluster, or its step between two roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Phase {
    /// The cluster assigns its own revisions.
    Primary = 0,
    /// The cluster replaces its keys with a snapshot of the source.
    Copying = 1,
    /// The cluster applies the source's changes.
    Following = 2,
    /// The cluster fences the source and applies its last changes.
    Promoting = 3,
    /// A promotion has failed, and the cluster lifts the fence.
    Aborting = 4,
    /// The cluster takes over without the source.
    Forcing = 5,
    /// The cluster assigns its own revisions, and restarts the TTLs of the leases.
    Opening = 6,
    /// The cluster has stopped following, on request or because the source has diverged.
    Stopped = 7,
    /// A standby is being promoted, and this primary completes its last writes.
    Demoting = 8,
    /// This former primary awaits the outcome of its standby's promotion.
    Demoted = 9,
    /// A standby has taken over by force, and lacks this cluster's last writes.
    Deposed = 10,
}

impl Phase {
    /// All phases.
    pub const ALL: [Phase; 11] = [
        Phase::Primary,
        Phase::Copying,
        Phase::Following,
        Phase::Promoting,
        Phase::Aborting,
        Phase::Forcing,
        Phase::Opening,
        Phase::Stopped,
        Phase::Demoting,
        Phase::Demoted,
        Phase::Deposed,
    ];

    /// Returns the name in the API and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Phase::Primary => "primary",
            Phase::Copying => "copying",
            Phase::Following => "following",
            Phase::Promoting => "promoting",
            Phase::Aborting => "aborting",
            Phase::Forcing => "forcing",
            Phase::Opening => "opening",
            Phase::Stopped => "stopped",
            Phase::Demoting => "demoting",
            Phase::Demoted => "demoted",
            Phase::Deposed => "deposed",
        }
    }

    /// Whether the cluster assigns its own revisions.
    pub fn accepts_writes(self) -> bool {
        matches!(self, Phase::Primary | Phase::Opening)
    }

    /// Whether the cluster applies the source's changes, or resumes that shortly.
    pub fn replicates(self) -> bool {
        matches!(self, Phase::Following | Phase::Promoting | Phase::Aborting)
    }
}

/// The part of a follower's state that the catalog and the access layer enforce.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct Following {
    /// Increases by one with each change of the record.
    #[prost(uint64, tag = "1")]
    pub serial: u64,
    /// The fencing number of the current driver.
    #[prost(uint64, tag = "2")]
    pub driver: u64,
    /// Whether the oracle grants no revisions. Its ceiling is then the frontier.
    #[prost(bool, tag = "3")]
    pub is_active: bool,
    /// Whether clients cannot read either.
    #[prost(bool, tag = "4")]
    pub hides_data: bool,
    /// The message for a rejected request.
    #[prost(string, tag = "5")]
    pub refusal: String,
    /// The ceiling at the last change of `is_active`. The catalog sets this field. In a proposal, it limits the skip of
    /// revisions that a recovery has deferred.
    #[prost(uint64, tag = "6")]
    pub switched_at: u64,
    /// The rest of the state, which the follower defines. See also [`facts`](Self::facts).
    #[prost(bytes = "bytes", tag = "7")]
    pub state: Bytes,
}

/// The fields of a follower's state that other crates need, under the same tags. Records of release 0.4.0 have the phase too.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FollowerFacts {
    /// The [`Phase`].
    #[prost(enumeration = "Phase", tag = "1")]
    pub phase: i32,
    #[prost(message, optional, tag = "2")]
    source: Option<()>,
    /// Whether the keys are a state that the source had.
    #[prost(bool, tag = "4")]
    pub is_complete: bool,
    #[prost(uint64, tag = "6")]
    attempt: u64,
    /// The current problem of the driver, or the reason why following has stopped.
    #[prost(string, tag = "9")]
    pub problem: String,
    /// The encoded lineage, if the cluster has stored one.
    #[prost(bytes = "bytes", optional, tag = "21")]
    pub lineage: Option<Bytes>,
    /// The reason why the source does not continue the copy.
    #[prost(string, tag = "23")]
    pub divergence_reason: String,
    #[prost(uint64, tag = "30")]
    retired_secrets: u64,
    /// The changes of the source that the history lacks.
    #[prost(message, repeated, tag = "40")]
    pub gaps: Vec<EventGap>,
}

impl FollowerFacts {
    /// Whether the cluster is a former primary that gets no more changes until an operator intervenes.
    pub fn is_abandoned(&self) -> bool {
        self.phase() == Phase::Deposed
    }

    /// Returns a number that changes when a secret of the source becomes obsolete, or 0 if none has.
    pub fn erasure_epoch(&self) -> u64 {
        match self.retired_secrets {
            // A promotion by a release before 0.5.0 has recorded neither its lineage nor the end of its secrets.
            0 => u64::from(self.attempt > 0 && self.source.is_none() && self.lineage.is_none()),
            count => count.saturating_add(1),
        }
    }

    /// Whether a successor may accept writes that do not reach this cluster.
    pub fn is_outdated(&self) -> bool {
        self.is_abandoned() || self.phase() == Phase::Demoted
    }
}

/// A range of keys whose events up to a revision differ from those of the source.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EventGap {
    /// The first key.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// The exclusive end; empty for none.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
    /// The last affected revision.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

impl Following {
    /// Decodes the fields of the state that other crates need.
    pub fn facts(&self) -> FollowerFacts {
        // Only the follower writes the state, and protobuf ignores its other fields.
        FollowerFacts::decode(self.state.clone()).unwrap_or_default()
    }

    /// Returns a source's floor if it applies to both clusters, and otherwise 0. A floor from before the last change of role
    /// may be the start of one cluster's copy, and the other cluster keeps its older history.
    pub fn shared_floor(&self, floor: u64) -> u64 {
        if floor > self.switched_at { floor } else { 0 }
    }
}

impl fmt::Debug for Following {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "serial {}, active: {}", self.serial, self.is_active)
    }
}

/// The inputs of request IDs that differ between clusters.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct RequestIdentity {
    /// The version of the accounts, which no incarnation has exceeded.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// The key that names and encrypts recorded responses. It does not reveal the token secret.
    #[prost(bytes = "bytes", tag = "2")]
    pub seal_key: Bytes,
    /// The incarnations by user name.
    #[prost(btree_map = "string, uint64", tag = "3")]
    pub incarnations: BTreeMap<String, u64>,
}

impl fmt::Debug for RequestIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {}", self.version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_floor_above_the_change_of_role_is_shared() {
        let record = Following {
            switched_at: 9,
            ..Following::default()
        };
        assert_eq!([4, 9, 10].map(|it| record.shared_floor(it)), [0, 0, 10]);
        assert_eq!(Following::default().shared_floor(4), 4);
    }
}
