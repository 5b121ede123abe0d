//! Changes of a group's members.
//!
//! ```text
//!   add_learner ──▶ it gets the log, or the state ──▶ keeps_up ──▶ set_voters: old and new ones agree ──▶ only the new ones
//! ```
//!
//! A leader that stops in between leaves the group in a state in which the next one can go on: what is to be done follows
//! from the members as they are, see [`Members`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, Instant as _};

use crate::transfer::NEARLY_ENTRIES;
use crate::types::{LogId, Member, TypeConfig};
use crate::{Group, ProposeError};

/// A replica that has said nothing for so long may be gone.
const HEARD_WITHIN: Duration = Duration::from_secs(2);

/// The members of a group, as a leader has them in its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// Those that vote; while they change, those before and those after.
    pub voters: BTreeSet<u64>,
    /// Those that only get the log.
    pub learners: BTreeSet<u64>,
    /// Whether a change is half done: both those before and those after have to agree.
    pub is_joint: bool,
    /// Whether a majority has the entry that names them.
    pub is_committed: bool,
    /// The entry that names them.
    entry: Option<LogId>,
}

impl Members {
    /// Whether a replica is one of them, or may still be.
    pub fn may_have(&self, replica: u64) -> bool {
        let is_settled = self.is_committed && !self.is_joint;
        !is_settled || self.voters.contains(&replica) || self.learners.contains(&replica)
    }
}

impl Group {
    /// The members, if this replica leads.
    pub fn members(&self) -> Option<Members> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        metrics.replication.as_ref()?;
        let stored = &metrics.membership_config;
        let membership = stored.membership();
        Some(Members {
            voters: membership.voter_ids().collect(),
            learners: membership.learner_ids().collect(),
            is_joint: membership.get_joint_config().len() > 1,
            is_committed: metrics.committed_membership_config.log_id() == stored.log_id(),
            entry: *stored.log_id(),
        })
    }

    /// Whether a replica has caught up with this one, which leads, and was heard lately.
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
        let heard = metrics
            .heartbeat
            .as_ref()
            .and_then(|all| *all.get(&replica)?);
        let is_heard = heard.is_some_and(|heard| heard.elapsed() <= HEARD_WITHIN);
        let last = metrics.last_log_index.unwrap_or(0);
        is_heard && matched.is_some_and(|matched| matched.index + NEARLY_ENTRIES >= last)
    }

    /// The entries that the slowest of the other replicas lacks, of those that were heard lately; 0 if this one doesn't lead.
    pub fn behind(&self) -> u64 {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let (Some(matched), Some(heard)) = (&metrics.replication, &metrics.heartbeat) else {
            return 0;
        };
        let is_heard = |id: &u64| {
            let heard = heard.get(id).copied().flatten();
            heard.is_some_and(|heard| heard.elapsed() <= HEARD_WITHIN)
        };
        let last = metrics.last_log_index.unwrap_or(0);
        let others = matched
            .iter()
            .filter(|(id, _)| **id != self.replica() && is_heard(id));
        let behind = others.map(|(_, matched)| {
            last.saturating_sub(matched.as_ref().map_or(0, |matched| matched.index))
        });
        behind.max().unwrap_or(0)
    }

    /// Sends the log to replicas that don't vote yet; they are on these nodes.
    ///
    /// # Errors
    ///
    /// As [`Group::set_voters`].
    pub fn add_learners(
        &self,
        replicas: BTreeMap<u64, u32>,
        seen: &Members,
    ) -> BoxFuture<'_, Result<(), ProposeError>> {
        let nodes = replicas.into_iter();
        let nodes = nodes.map(|(replica, node)| (replica, Member { node }));
        self.change(ChangeMembers::AddNodes(nodes.collect()), seen)
    }

    /// Sends the log no more to replicas that don't vote.
    ///
    /// # Errors
    ///
    /// As [`Group::set_voters`].
    pub fn drop_learners(
        &self,
        replicas: BTreeSet<u64>,
        seen: &Members,
    ) -> BoxFuture<'_, Result<(), ProposeError>> {
        self.change(ChangeMembers::RemoveNodes(replicas), seen)
    }

    /// Lets exactly these replicas vote, who are all members already. Who voted and doesn't any more is no member afterwards.
    ///
    /// # Errors
    ///
    /// Nothing was changed if the members aren't those that were `seen`, or this replica doesn't lead. Else the change may be
    /// half done, and is finished by whoever asks for it again.
    pub fn set_voters(
        &self,
        voters: BTreeSet<u64>,
        seen: &Members,
    ) -> BoxFuture<'_, Result<(), ProposeError>> {
        self.change(ChangeMembers::ReplaceAllVoters(voters), seen)
    }

    fn change(
        &self,
        change: ChangeMembers<u64, Member>,
        seen: &Members,
    ) -> BoxFuture<'_, Result<(), ProposeError>> {
        let unchanged = Precondition::<TypeConfig>::LastMembershipLogId {
            last_membership_log_id: seen.entry,
        };
        Box::pin(async move {
            let changed = self.raft().change_membership_if(change, false, [unchanged]);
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
        })
    }
}
