//! The errors returned by this crate.

/// The failure of a proposal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica is not the leader in the given term. The command was not appended.
    #[error("this replica is not the leader of the group in that term")]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<u32>,
    },
    /// Leadership was lost after the command was appended. The command may be committed, now or later.
    #[error("leadership was lost while the command was in flight")]
    Unknown,
    /// The replica has stopped.
    #[error("the replica has stopped: {0}")]
    Stopped(String),
}

/// The failure of a leadership confirmation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfirmError {
    /// This replica is not the leader.
    #[error("this replica is not the leader of the group")]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<u32>,
    },
    /// No quorum responded in time.
    #[error("no quorum of the group responded in time")]
    NoQuorum,
    /// The replica has stopped.
    #[error("the replica has stopped: {0}")]
    Stopped(String),
}

/// The failure of a leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("this replica is not the leader of the group")]
    NotLeader,
    /// The target replica is not a voter.
    #[error("the target replica is not a voter of the group")]
    NoVoter,
    /// Another transfer is in progress.
    #[error("a leadership transfer is already in progress")]
    InProgress,
    /// The target replica is lagging.
    #[error("the target replica is lagging and did not catch up in time")]
    Behind,
    /// The group has no leader yet, and recovers through an election.
    #[error("the target replica did not become the leader in time")]
    TargetNotElected,
    /// This replica has stopped.
    #[error("the replica has stopped: {0}")]
    Stopped(String),
}

/// A failure to start or remove a replica.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] caucus_engine::Error),
    /// The stored data is inconsistent. The replica stays stopped and keeps its data.
    #[error("replica {replica} of group {group} is quarantined: {reason}")]
    Quarantined {
        /// The group.
        group: u32,
        /// The replica.
        replica: u64,
        /// A description of the inconsistency.
        reason: String,
    },
    /// The replica was removed from this node. Ids are never reused, so the caller has a stale map.
    #[error("replica {replica} of group {group} was removed from this node")]
    Removed {
        /// The group.
        group: u32,
        /// The replica.
        replica: u64,
    },
    /// openraft reported a fatal error.
    #[error("replica {replica} of group {group} cannot run: {reason}")]
    Fatal {
        /// The group.
        group: u32,
        /// The replica.
        replica: u64,
        /// The cause.
        reason: String,
    },
}
