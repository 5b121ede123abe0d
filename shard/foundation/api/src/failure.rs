//! The errors that a group returns, in a form that can be sent between nodes.

use crate::FullNodes;
use crate::shard::{Error, error::Code};

/// The queue name of [`Failure::too_many_listings`]. It is sent between nodes, so the text must not change.
const LISTINGS: &str = "long listings";
/// The cause in [`Failure::overloaded`]. It is sent between nodes, so the text must not change.
const OVERLOADED: &str = "the group is overloaded";
/// The cause in [`Failure::compacted_during_read`]. It is sent between nodes, so the text must not change.
const COMPACTED: &str = "the revision was compacted";
/// The end of the cause in [`Failure::leader_short_of_space`]. It is sent between nodes, so the text must not change.
const SHORT_OF_SPACE: &str = "is short of disk space and is transferring its leadership";

/// The failure of a request to a group.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// This replica is not the leader.
    #[error("this replica is not the leader of the group")]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<u32>,
    },
    /// The group does not own the key's vnode at this point in its log.
    #[error("the key has moved to another group")]
    Moved {
        /// The minimum epoch of a map that has the new owner.
        epoch: u64,
    },
    /// A retry may succeed soon. The text names a full queue, or describes another transient cause.
    #[error("{}", Failure::busy_message(.0))]
    Busy(String),
    /// No quorum of the group has disk space for the write.
    #[error("{0}")]
    NoSpace(FullNodes),
    /// The request cannot complete at the moment, for example without a quorum or behind a lock.
    #[error("unavailable: {reason}")]
    Unavailable {
        /// A description of what the request was waiting for.
        reason: String,
        /// Whether the write may have been applied or may still be.
        unknown: bool,
    },
    /// The request id is older than the group's deduplication window.
    #[error("the request is older than the group's deduplication window")]
    Expired,
    /// The requested revision does not exist yet.
    #[error("the revision has not been granted yet")]
    FutureRevision,
    /// The group rejected the request as invalid.
    #[error("invalid request: {0}")]
    Invalid(String),
    /// This node has no replica of the group.
    #[error("this node has no replica of the group")]
    NoReplica,
    /// The node cannot serve the group because its replica has stopped.
    #[error("internal: {0}")]
    Internal(String),
    /// The caller's deadline passed.
    #[error("deadline exceeded")]
    Deadline {
        /// Whether the write may have been applied or may still be.
        unknown: bool,
    },
    /// The sender and the group have different routing rules.
    #[error("the group has a different routing rules version")]
    Rules,
    /// The requested revision is compacted.
    #[error("history below revision {revision} has been compacted")]
    Compacted {
        /// The lowest readable revision.
        revision: u64,
    },
    /// The idempotency key belongs to a different request that was already executed.
    #[error("this idempotency key was already used for a different request")]
    IdempotencyKeyReused,
    /// The transaction conflicted with an older one and must restart with its original age (wait-die).
    #[error("conflict with an older transaction")]
    Conflict,
}

impl Failure {
    /// The cause in [`Failure::outdated_accounts`]. It is sent between nodes, so the text must not change.
    pub const OUTDATED_ACCOUNTS: &str = "users or roles have changed during the request";

    /// The node cannot start a long listing before its deadline.
    pub fn too_many_listings() -> Failure {
        Failure::Busy(LISTINGS.to_owned())
    }

    /// Whether this is [`Failure::too_many_listings`]. Unlike other full queues, that one does not drain within a retry.
    pub fn is_too_many_listings(&self) -> bool {
        matches!(self, Failure::Busy(queue) if queue == LISTINGS)
    }

    /// The replica refused the request before any work, because its queue is too long for the request's deadline.
    pub fn overloaded() -> Failure {
        Failure::Busy(OVERLOADED.to_owned())
    }

    /// Whether this is [`Failure::overloaded`]. A retry within the same deadline would only add load.
    pub fn is_overloaded(&self) -> bool {
        matches!(self, Failure::Busy(cause) if cause == OVERLOADED)
    }

    /// A compaction passed the revision of a read-only transaction. A retry reads at a newer revision.
    pub fn compacted_during_read() -> Failure {
        Failure::Busy(COMPACTED.to_owned())
    }

    /// The leader of `group` has no disk space for a write, but a quorum has. A retry reaches the next leader.
    pub fn leader_short_of_space(group: u32) -> Failure {
        Failure::Busy(format!("the leader of group {group} {SHORT_OF_SPACE}"))
    }

    /// The node knows of newer accounts than those that have authorized the request.
    pub fn outdated_accounts() -> Failure {
        Failure::Busy(Failure::OUTDATED_ACCOUNTS.to_owned())
    }

    /// Whether this is [`Failure::outdated_accounts`]. A retry must be authorized again.
    pub fn is_outdated_accounts(&self) -> bool {
        matches!(self, Failure::Busy(cause) if cause == Failure::OUTDATED_ACCOUNTS)
    }

    /// Returns the error message for the text of a [`Failure::Busy`].
    pub fn busy_message(cause: &str) -> String {
        if cause == COMPACTED {
            "the revision was compacted during the read; retry the request".to_owned()
        } else if cause.ends_with(SHORT_OF_SPACE) || cause == Failure::OUTDATED_ACCOUNTS {
            format!("{cause}; retry the request")
        } else {
            format!("too many requests are waiting: {cause}")
        }
    }

    /// Returns whether a write that failed with this error may have been applied, or may still be.
    pub fn is_unknown(&self) -> bool {
        match self {
            Failure::Unavailable { unknown, .. } | Failure::Deadline { unknown } => *unknown,
            Failure::Internal(_) => true,
            Failure::NotLeader { .. }
            | Failure::Moved { .. }
            | Failure::Busy(_)
            | Failure::NoSpace(_)
            | Failure::Expired
            | Failure::FutureRevision
            | Failure::Invalid(_)
            | Failure::NoReplica
            | Failure::Compacted { .. }
            | Failure::Conflict
            | Failure::IdempotencyKeyReused
            | Failure::Rules => false,
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        let (code, leader_node, epoch) = match &failure {
            Failure::NotLeader { leader } => (Code::NotLeader, leader.unwrap_or(0), 0),
            Failure::Moved { epoch } => (Code::Moved, 0, *epoch),
            Failure::Busy(_) => (Code::Busy, 0, 0),
            Failure::NoSpace(_) => (Code::NoSpace, 0, 0),
            Failure::Unavailable { .. } => (Code::Unavailable, 0, 0),
            Failure::Expired => (Code::Expired, 0, 0),
            Failure::FutureRevision => (Code::FutureRevision, 0, 0),
            Failure::Invalid(_) => (Code::Invalid, 0, 0),
            Failure::NoReplica => (Code::NoReplica, 0, 0),
            Failure::Internal(_) => (Code::Internal, 0, 0),
            Failure::Deadline { .. } => (Code::Deadline, 0, 0),
            Failure::Rules => (Code::Rules, 0, 0),
            Failure::Compacted { .. } => (Code::Compacted, 0, 0),
            Failure::Conflict => (Code::Conflict, 0, 0),
            Failure::IdempotencyKeyReused => (Code::IdempotencyKeyReused, 0, 0),
        };
        let revision = match &failure {
            Failure::Compacted { revision } => *revision,
            _ => 0,
        };
        let message = match &failure {
            Failure::Invalid(text) | Failure::Internal(text) | Failure::Busy(text) => text.clone(),
            Failure::Unavailable { reason, .. } => reason.clone(),
            Failure::NoSpace(nodes) => nodes.to_list(),
            _ => String::new(),
        };
        Error {
            code: code as i32,
            message,
            leader_node,
            epoch,
            outcome_unknown: failure.is_unknown(),
            revision,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let unknown = error.outcome_unknown;
        match error.code() {
            Code::NotLeader => Failure::NotLeader {
                leader: Some(error.leader_node).filter(|node| *node != 0),
            },
            Code::Moved => Failure::Moved { epoch: error.epoch },
            Code::Busy => Failure::Busy(error.message),
            Code::NoSpace => Failure::NoSpace(FullNodes::from_list(&error.message)),
            Code::Unavailable => Failure::Unavailable {
                reason: error.message,
                unknown,
            },
            Code::Expired => Failure::Expired,
            Code::FutureRevision => Failure::FutureRevision,
            Code::Invalid => Failure::Invalid(error.message),
            Code::NoReplica => Failure::NoReplica,
            Code::Internal | Code::Unspecified => Failure::Internal(error.message),
            Code::Deadline => Failure::Deadline { unknown },
            Code::Rules => Failure::Rules,
            Code::Compacted => Failure::Compacted {
                revision: error.revision,
            },
            Code::Conflict => Failure::Conflict,
            Code::IdempotencyKeyReused => Failure::IdempotencyKeyReused,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_round_trip_through_the_wire_format() {
        for failure in [
            Failure::NotLeader { leader: Some(3) },
            Failure::NotLeader { leader: None },
            Failure::Moved { epoch: 9 },
            Failure::Busy("the group's queue of reads".to_owned()),
            Failure::NoSpace(FullNodes::default()),
            Failure::NoSpace(FullNodes(vec![2, 13])),
            Failure::IdempotencyKeyReused,
            Failure::Unavailable {
                reason: "the oracle".to_owned(),
                unknown: true,
            },
            Failure::Expired,
            Failure::FutureRevision,
            Failure::Invalid("no".to_owned()),
            Failure::NoReplica,
            Failure::Internal("x".to_owned()),
            Failure::Deadline { unknown: false },
            Failure::Rules,
            Failure::Compacted { revision: 7 },
            Failure::Conflict,
        ] {
            assert_eq!(Failure::from(Error::from(failure.clone())), failure);
        }
    }
}
