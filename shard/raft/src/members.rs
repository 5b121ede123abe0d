//! Membership changes.
//!
//! ```text
//!   add_learner ──▶ log or snapshot replication ──▶ keeps_up ──▶ set_voters: joint consensus if needed ──▶ new voters only
//! ```
//!
//! If the leader fails partway, its successor can resume the change, because the next step follows from the current
//! [`Members`]. The successor first commits an entry of its own term. Until then, a replica with an uncommitted membership
//! of the former leader can still win an election, with a quorum that does not intersect the successor's new one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_planted as planted;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::impls::ChangeMembers;
use openraft::raft::Precondition;
use openraft::{Instant as _, RaftMetrics};

use crate::types::{LogId, Member, TypeConfig, committed};
use crate::{ConfirmError, Group, ProposeError};

/// The lag up to which a voter counts as caught up, because that many entries may be in flight.
pub(crate) const CAUGHT_UP_LAG_ENTRIES_MAX: u64 = 1000;
/// The time without a response after which a replica may be down.
const RESPONSIVE_WITHIN: Duration = Duration::from_secs(2);

/// The membership of a group, as recorded in the leader's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// The voters. During joint consensus, this includes both the old and the new ones.
    pub voters: BTreeSet<u64>,
    /// The learners, which receive the log but do not vote.
    pub learners: BTreeSet<u64>,
    /// Whether the group is in joint consensus, which needs a majority of both the old and the new voters.
    pub is_joint: bool,
    /// Whether the membership entry is committed.
    pub is_committed: bool,
    /// The id of the membership entry.
    entry: Option<LogId>,
    /// The leader's term.
    term: u64,
}

impl Members {
    /// Returns whether a replica is a member, or may be one because a change is in progress.
    pub fn may_have(&self, replica: u64) -> bool {
        let is_settled = self.is_committed && !self.is_joint;
        !is_settled || self.voters.contains(&replica) || self.learners.contains(&replica)
    }
}

impl Group {
    /// Returns whether a replica has recently acknowledged a heartbeat of this leader. A replica whose disk hangs does that
    /// too, but reports a stall.
    pub(crate) fn is_responsive(&self, metrics: &RaftMetrics<TypeConfig>, replica: u64) -> bool {
        let all = metrics.heartbeat.as_ref();
        let acknowledged = all.and_then(|all| *all.get(&replica)?);
        let stall = self.acked.stall(replica, RESPONSIVE_WITHIN);
        acknowledged.is_some_and(|at| at.elapsed() <= RESPONSIVE_WITHIN)
            && stall <= Some(RESPONSIVE_WITHIN)
    }

    /// Returns the membership, if this replica is the leader.
    pub fn members(&self) -> Option<Members> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        metrics.replication.as_ref()?;
        let stored = &metrics.membership_config;
        let membership = stored.membership();
        Some(Members {
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
            is_joint: membership.get_joint_config().len() > 1,
            is_committed: metrics.committed_membership_config.log_id() == stored.log_id(),
            entry: *stored.log_id(),
            term: metrics.current_term,
        })
    }

    /// Returns whether a replica has caught up with this leader and has responded recently.
    pub fn keeps_up(&self, replica: u64) -> bool {
        if replica == self.replica() {
            return true;
        }
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|all| *all.get(&replica)?);
        let last = metrics.last_log_index.unwrap_or(0);
        self.is_responsive(&metrics, replica)
            && matched.is_some_and(|matched| matched.index + CAUGHT_UP_LAG_ENTRIES_MAX >= last)
    }

    /// Returns the lag in entries of the slowest recently responsive follower, or 0 if this replica is not the leader.
    pub fn behind(&self) -> u64 {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let Some(matched) = &metrics.replication else {
            return 0;
        };
        let last = metrics.last_log_index.unwrap_or(0);
        let others = matched
            .iter()
            .filter(|(id, _)| **id != self.replica() && self.is_responsive(&metrics, **id));
        let behind = others.map(|(_, matched)| {
            last.saturating_sub(matched.as_ref().map_or(0, |matched| matched.index))
        });
        behind.max().unwrap_or(0)
    }

    /// Adds learners, given as a map from replica to node.
    ///
    /// # Errors
    ///
    /// Fails like [`Group::set_voters`].
    pub async fn add_learners(
        &self,
        replicas: BTreeMap<u64, u32>,
        seen: &Members,
    ) -> Result<(), ProposeError> {
        let nodes = replicas.into_iter();
        let nodes = nodes.map(|(replica, node)| (replica, Member { node }));
        self.change(ChangeMembers::AddNodes(nodes.collect()), seen)
            .await
    }

    /// Removes learners.
    ///
    /// # Errors
    ///
    /// Fails like [`Group::set_voters`].
    pub async fn drop_learners(
        &self,
        replicas: BTreeSet<u64>,
        seen: &Members,
    ) -> Result<(), ProposeError> {
        self.change(ChangeMembers::RemoveNodes(replicas), seen)
            .await
    }

    /// Replaces the set of voters. All new voters must already be members, and former voters leave the group.
    ///
    /// # Errors
    ///
    /// Nothing is changed if the membership or the term differs from `seen`, if this replica is not a leader that has
    /// committed an entry of its term, or if no quorum of the new voters responds now. After any other error, the change
    /// may be partially done, and a retry completes it.
    pub async fn set_voters(
        &self,
        voters: BTreeSet<u64>,
        seen: &Members,
    ) -> Result<(), ProposeError> {
        self.change(ChangeMembers::ReplaceAllVoters(voters), seen)
            .await
    }

    async fn change(
        &self,
        change: ChangeMembers<u64, Member>,
        seen: &Members,
    ) -> Result<(), ProposeError> {
        let unchanged = Precondition::<TypeConfig>::LastMembershipLogId {
            last_membership_log_id: seen.entry,
        };
        // openraft does not wait for an entry of the leader's term. A confirmation does.
        let refused = |error| match error {
            ConfirmError::NotLeader { leader } => ProposeError::NotLeader { leader },
            ConfirmError::NoQuorum => ProposeError::NotLeader { leader: None },
            ConfirmError::Stopped(reason) => ProposeError::Stopped(reason),
        };
        let confirmed = self.confirm().await.map_err(refused)?;
        if confirmed.term != seen.term {
            return Err(ProposeError::NotLeader { leader: None });
        }
        // The entry takes effect when it is appended, and only a quorum of the new voters could revert it.
        if let ChangeMembers::ReplaceAllVoters(voters) = &change
            && !planted::is(planted::UNCONFIRMED_VOTERS)
        {
            let supported = self.confirmer.supported(seen.term, Some(voters.clone()));
            supported.await.map_err(refused)?;
        }
        let same_term = Precondition::CommittedLeaderId {
            committed_leader_id: committed(confirmed.term),
        };
        let conditions = [same_term, unchanged];
        let changed = self.raft().change_membership_if(change, false, conditions);
        match changed.await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(ProposeError::NotLeader {
                    leader: forward.leader_node.map(|member| member.node),
                })
            }
            Err(RaftError::APIError(_)) => Err(ProposeError::Unknown),
            Err(RaftError::Fatal(fatal)) => Err(self.stopped(&fatal)),
        }
    }
}
