//! A write that is queued for a log entry.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::WriteAction;
use caucus_api::shard::{EarlyGrant, ReadMark, Write};
use caucus_state::WriteKeys;
use tokio::time::Instant;

use crate::caller::Caller;

/// A queued write.
pub(crate) struct WriteJob {
    pub(crate) caller: Caller,
    pub(crate) keys: WriteKeys,
    /// The write's role in a transaction, as far as the sequencer needs it.
    pub(crate) step: Option<Step>,
    pub(crate) session: u64,
    /// The sequence number in the session, if the log rejects the write once its router has finished that number.
    pub(crate) sequence: Option<u64>,
    /// Whether the write [passes ordinary ones](Write::is_liveness) in the queue.
    pub(crate) is_liveness: bool,
    /// The only term in which the write may be sequenced, if restricted.
    pub(crate) term: Option<u64>,
    pub(crate) encoded: Bytes,
    /// The number of consecutive revisions that the write takes.
    pub(crate) revisions: u32,
    pub(crate) deadline: Instant,
    /// The write's place in the group's lock queue, once it has waited there.
    pub(crate) queue_place: Option<QueuePlace>,
    pub(crate) early_grant: Option<MarkedGrant>,
}

/// A write's place in a lock queue. Places with the same number are ordered by arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueuePlace {
    pub(crate) number: u64,
    pub(crate) since: Instant,
    pub(crate) ends_lease: bool,
}

/// The most time that a waiting Prepare reserves for its log entry and its vote.
const VOTE_RESERVE_MAX: Duration = Duration::from_millis(250);

/// An early grant, with a read mark of this leader that is older than it.
pub(crate) type MarkedGrant = (Box<EarlyGrant>, Box<ReadMark>);

/// The priority of an attempt that waits for locks in the order of home keys, and not by age. It counts as the youngest
/// toward all attempts that have an age (shard/protocols/transactions.md).
pub(crate) const KEY_ORDERED: u64 = u64::MAX;

impl WriteJob {
    /// Returns the time from the write's arrival to its deadline.
    pub(crate) fn timeout(&self) -> Duration {
        self.deadline.saturating_duration_since(self.caller.arrived)
    }

    /// Returns the time at which the write leaves the lock queue. A participant's Prepare leaves before its deadline:
    /// an overloaded queue would otherwise pass the lock only to attempts that are about to be aborted.
    pub(crate) fn wait_deadline(&self) -> Instant {
        match (self.joined_attempt(), self.queue_place) {
            (Some(_), Some(place)) => {
                self.deadline - VOTE_RESERVE_MAX.min((self.deadline - place.since) / 8)
            }
            _ => self.deadline,
        }
    }

    /// Returns the attempt of a participant's Prepare.
    pub(crate) fn joined_attempt(&self) -> Option<u64> {
        match self.step {
            Some(Step::Join { attempt, .. }) => Some(attempt),
            Some(_) | None => None,
        }
    }

    /// Returns the attempt of a participant's Commit or Abort.
    pub(crate) fn ended_attempt(&self) -> Option<u64> {
        match self.step {
            Some(Step::End { attempt, .. }) => Some(attempt),
            Some(_) | None => None,
        }
    }

    /// Whether the write takes locks.
    pub(crate) fn is_prepare(&self) -> bool {
        matches!(self.step, Some(Step::Join { .. }))
    }

    /// Whether the write completes a transaction whose outcome is known. Usually no client waits for it.
    pub(crate) fn is_cleanup(&self) -> bool {
        matches!(self.step, Some(Step::End { .. } | Step::Forget))
    }

    /// Whether the write uses its revision. A Commit brings its own, and a participant's Prepare changes no key.
    pub(crate) fn needs_revision(&self) -> bool {
        match self.step {
            Some(Step::Join { needs_revision, .. }) => needs_revision,
            Some(_) | None => !self.is_cleanup(),
        }
    }
}

/// A transaction or a step of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// A router's cross-group transaction. It never enters the log: this leader drives its steps.
    Drive,
    /// A participant's Prepare, with its request's wait-die priority: the older of two transactions waits. Priority 0
    /// means that the transaction holds no locks elsewhere and always waits.
    Join {
        attempt: u64,
        priority: u64,
        /// Whether the vote may depend on the entry's revision.
        needs_revision: bool,
    },
    /// The coordinator's decision, with its request's priority and home key.
    Settle { priority: u64, home: Bytes },
    /// A participant's Commit or Abort.
    End { attempt: u64, commits: bool },
    /// The removal of decision records.
    Forget,
    /// Any other step.
    Follow,
}

impl Step {
    /// Classifies a step that continues work which is already in the state, whether it comes from a request or from recovery.
    pub(crate) fn continuing(write: &Write) -> Step {
        let end = |attempt, commits| Step::End { attempt, commits };
        match &write.action {
            Some(WriteAction::Commit(commit)) => end(commit.attempt, true),
            Some(WriteAction::Abort(abort)) => end(abort.attempt, false),
            Some(WriteAction::Forget(_)) => Step::Forget,
            Some(_) | None => Step::Follow,
        }
    }
}
