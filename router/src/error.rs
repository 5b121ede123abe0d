//! Errors returned by the router.

/// The error message for a znode key, which other protocols may only read or update.
pub const NODE_OF_TREE: &str = "this key is a znode: only ZooKeeper clients can create or delete it; other clients can update its \
 value if its ACL allows anyone to write, or delete a whole tree at once";

/// A failed request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Error {
    /// The cause of the failure.
    pub reason: Reason,
    /// Whether the request may have been applied.
    pub outcome: Outcome,
}

impl Error {
    /// Creates an error. A denial with an unknown outcome becomes [`Reason::Unavailable`], because the clients of every
    /// protocol take a denial as proof that nothing was applied, and some then repeat the request.
    pub fn new(reason: Reason, outcome: Outcome) -> Error {
        match (reason, outcome) {
            (Reason::Denied(denial), Outcome::Unknown) => {
                let why = format!("the write may have been applied before this denial: {denial}");
                Error::unavailable(why, outcome)
            }
            (reason, _) => Error { reason, outcome },
        }
    }

    /// Treats [`Reason::Compacted`] as success, for a request whose aim is already reached or has lapsed.
    pub fn unless_compacted(self) -> Result<(), Error> {
        match matches!(self.reason, Reason::Compacted { .. }) {
            true => Ok(()),
            false => Err(self),
        }
    }

    /// Whether a group did not serve the request in time, so that a retry can succeed without any action by a user.
    pub fn is_transient(&self) -> bool {
        matches!(
            self.reason,
            Reason::Busy(_)
                | Reason::Unavailable(_)
                | Reason::Deadline
                | Reason::Conflict
                | Reason::Expired
        )
    }

    pub(crate) fn unavailable(why: impl ToString, outcome: Outcome) -> Error {
        let reason = Reason::Unavailable(why.to_string());
        Error { reason, outcome }
    }

    /// Returns the error for a router that has no cluster map yet.
    pub(crate) fn no_map(outcome: Outcome) -> Error {
        Error::unavailable("there is no cluster map yet", outcome)
    }

    /// Returns the error for a request below the oldest available revision.
    pub fn compacted(revision: u64) -> Error {
        Error {
            reason: Reason::Compacted { revision },
            outcome: Outcome::NotApplied,
        }
    }

    /// Returns the error for attaching a key to a lease that does not exist.
    pub(crate) fn lease_not_found() -> Error {
        Error {
            reason: Reason::LeaseNotFound,
            outcome: Outcome::NotApplied,
        }
    }

    /// Returns the error for a key in the ZooKeeper namespace.
    pub(crate) fn node_of_tree() -> Error {
        Error {
            reason: Reason::Invalid(NODE_OF_TREE.to_owned()),
            outcome: Outcome::NotApplied,
        }
    }

    /// Returns whether a write was rejected only because its id is too old, so that it can be retried with a new id.
    pub(crate) fn is_stale_id(&self) -> bool {
        self.reason == Reason::Expired && self.outcome == Outcome::NotApplied
    }
}

/// The outcome of a failed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The request was read-only.
    Read,
    /// The write has not been applied and will not be.
    NotApplied,
    /// The write may have been applied, or may still be.
    Unknown,
}

/// An authentication or authorization failure. The frontend raises these; the router does not check identities.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// Authentication is enabled and the request has no credentials.
    #[error("authentication is required: sign in first")]
    NotSignedIn,
    /// The common name of a valid client certificate is not the name of a user.
    #[error(
        "the common name `{0}` of the client certificate is not a user: create that user, or sign in first"
    )]
    UnknownCommonName(String),
    /// The token has expired, or its user was deleted or changed the password. The client libraries recognize the text.
    #[error("the token is invalid or has expired: sign in again")]
    BadToken,
    /// The user name or the password is wrong.
    #[error("invalid user name or password")]
    BadPassword,
    /// Too many password checks, which are expensive, are in progress.
    #[error("too many concurrent sign-ins: try again")]
    Crowded,
    /// A permission is missing. The message names the principal and the operation.
    #[error("{0}")]
    NoRight(String),
}

/// The cause of a failed request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// The caller is not authenticated or lacks a permission.
    #[error(transparent)]
    Denied(Denial),
    /// A per-user limit or a quota is exceeded. As with [`Denial`], the frontend raises this error.
    #[error("{0}")]
    Limited(String),
    /// No quorum of a group has disk space for the write.
    #[error("{0}")]
    NoSpace(caucus_api::FullNodes),
    /// An alarm rejects the write. As with [`Denial`], the frontend raises this error.
    #[error("the alarm {} is active: clear it with `etcdctl alarm disarm`", .0.name())]
    Alarm(caucus_api::health::AlarmKind),
    /// Another store assigns the revisions. The message names it. The frontend raises this error for a new request, and
    /// the router for a write that was in flight when following began.
    #[error("{0}")]
    Following(String),
    /// The change cannot be recorded in the audit log. As with [`Denial`], the frontend raises this error.
    #[error("this node cannot write its audit log, so it refuses changes: use another node")]
    AuditFailing,
    /// The request id is older than the group's deduplication window.
    #[error("the request is older than the group's deduplication window")]
    Expired,
    /// A transaction committed, but its results are compacted or too large. The outcome is [`Outcome::Unknown`], because
    /// the transaction may have taken a branch without writes, or may be one step of the request.
    #[error(
        "the write committed at revision {revision} if its conditions held, but its results are no longer available; read the current state instead of repeating it"
    )]
    ResultsForgotten {
        /// The transaction's revision.
        revision: u64,
        /// The branches taken, or nothing if they are unknown.
        path: Box<[bool]>,
    },
    /// The requested revision does not exist yet.
    #[error("the revision has not been granted yet")]
    FutureRevision,
    /// The requested revision is compacted.
    #[error("history below revision {revision} has been compacted")]
    Compacted {
        /// The lowest readable revision.
        revision: u64,
    },
    /// The idempotency key belongs to a different request that was already executed.
    #[error("this Idempotency-Key was already used for a different request")]
    IdempotencyKeyReused,
    /// The lease to attach the key to does not exist.
    #[error("lease not found")]
    LeaseNotFound,
    /// The transaction conflicted with an older one.
    #[error("conflict with an older transaction")]
    Conflict,
    /// The group rejected the request as invalid.
    #[error("invalid request: {0}")]
    Invalid(String),
    /// Queues stayed full until the deadline, or another transient cause of [`caucus_api::Failure::Busy`] persisted.
    #[error("{}", caucus_api::Failure::busy_message(.0))]
    Busy(String),
    /// No node could serve the request before the deadline. Holds the error of the last attempt.
    #[error("no node could serve the request in time: {0}")]
    Unavailable(String),
    /// The request was in flight when the deadline passed.
    #[error("deadline exceeded while the request was in flight")]
    Deadline,
}
