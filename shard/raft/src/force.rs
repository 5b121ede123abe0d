//! Forced continuation of a group that has lost its quorum for good (router/protocols/group-recovery.md).
//!
//! The surviving replica receives an append from a leader that does not exist, in a term above all earlier ones. The
//! append takes the ordinary path to the disk, so a crash leaves a prefix of it. The caller must first ensure that the
//! other members can never form a quorum again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;

use crate::types::{
    Entry, EntryPayload, LogId, Member, Membership, Payload, TypeConfig, committed,
};
use crate::{Group, Position, wire};

/// The sender of a forced append: a replica id that is never assigned.
const NO_LEADER: u64 = u64::MAX - 1;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The end of a replica's log, and the membership at that point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEnd {
    /// The last entry; term and index are 0 for an empty log.
    pub last: Position,
    /// The index of the latest membership entry.
    pub membership_index: u64,
    /// The voters with their nodes: one set, or two during joint consensus.
    pub voters: Vec<BTreeMap<u64, u32>>,
}

/// The reason why a forced append failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForceError {
    /// The log has changed since the caller inspected it.
    #[error("the group has changed since the recovery was planned")]
    Changed,
    /// The replica does not run.
    #[error("the replica has stopped: {0}")]
    Stopped(String),
}

impl Group {
    /// Returns the end of the log and its membership, whether committed or not.
    pub fn log_end(&self) -> LogEnd {
        let (term, index) = self.log.last().map_or((0, 0), |id| (id.term, id.index));
        let metrics = self.raft().metrics();
        let stored = metrics.borrow_watched().membership_config.clone();
        let membership = stored.membership();
        let with_node = |id: &u64| Some((*id, membership.get_node(id)?.node));
        let sets = membership.get_joint_config().iter();
        LogEnd {
            last: Position { term, index },
            membership_index: stored.log_id().map_or(0, |id| id.index),
            voters: sets
                .map(|set| set.iter().filter_map(with_node).collect())
                .collect(),
        }
    }

    /// Commits and applies the whole log in a term above `term_min`. The membership stays, so the group remains without
    /// a leader, and its state can be inspected. `membership_index` is that of the caller's [`LogEnd`].
    pub async fn force_commit(
        &self,
        term_min: u64,
        membership_index: u64,
    ) -> Result<(), ForceError> {
        match self.log_end().last.term {
            // The first entry of a log must be a membership.
            0 => Ok(()),
            _ => {
                let blank = vec![EntryPayload::Blank];
                self.force(term_min, membership_index, blank).await
            }
        }
    }

    /// Like [`Group::force_commit`], and then commits `commands` and makes this replica on `node` the only member. The
    /// commands are applied before the replica can lead. A repeated call has no effect.
    pub async fn force_sole_voter(
        &self,
        node: u32,
        (term_min, membership_index): (u64, u64),
        commands: Vec<Bytes>,
    ) -> Result<(), ForceError> {
        if self.log_end().voters == [BTreeMap::from([(self.replica(), node)])] {
            return Ok(());
        }
        let voters = vec![BTreeSet::from([self.replica()])];
        let nodes = BTreeMap::from([(self.replica(), Member { node })]);
        let alone = Membership::new(voters, nodes).expect("the voter has a node");
        let commands = commands.into_iter().map(Payload).map(EntryPayload::Normal);
        let payloads = commands.chain([EntryPayload::Membership(alone)]);
        self.force(term_min, membership_index, payloads.collect())
            .await
    }

    async fn force(
        &self,
        term_min: u64,
        membership_index: u64,
        payloads: Vec<EntryPayload>,
    ) -> Result<(), ForceError> {
        if self.log_end().membership_index != membership_index {
            return Err(ForceError::Changed);
        }
        let stopped = |fatal| ForceError::Stopped(self.log.stop.reason(&fatal));
        let look = |state: &openraft::RaftState<TypeConfig>| {
            (*state.vote_ref(), state.log_ids.last().copied())
        };
        let (vote, last) = self.raft().with_raft_state(look).await.map_err(stopped)?;
        let term = wire::Vote::from(vote).term.max(term_min) + 1;
        let entry = |(index, payload)| Entry {
            log_id: LogId::new(committed(term), index),
            payload,
        };
        let indexes = last.map_or(0, |last| last.index + 1)..;
        let entries: Vec<Entry> = indexes.zip(payloads).map(entry).collect();
        let end = entries.last().map(|entry| entry.log_id);
        let vote = wire::Vote {
            term,
            replica: NO_LEADER,
            committed: true,
        };
        let request = AppendEntriesRequest {
            vote: vote.into(),
            prev_log_id: last,
            entries,
            leader_commit: end,
        };
        let response = self.raft().append_entries(request).await;
        let appended = response.map_err(|fatal| ForceError::Stopped(fatal.to_string()))?;
        appended.map_err(|_| ForceError::Changed)?;
        let end = end.map_or(0, |end| end.index);
        while self.log.applied() < end {
            if let Some(reason) = self.progress().stopped {
                return Err(ForceError::Stopped(reason));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
