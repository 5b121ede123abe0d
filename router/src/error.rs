//! Reasons of the router to give a request up.

/// What is said of a key that others may only read, and whose value they may change.
pub const NODE_OF_TREE: &str = "this is a node of ZooKeeper's clients: only they create and delete it; others may \
    change its value, if its ACL lets everybody write, and delete a whole tree at once";

/// A request that was given up.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Error {
    /// The reason.
    pub reason: Reason,
    /// The fate of the request.
    pub outcome: Outcome,
}

impl Error {
    /// Nothing can be asked of anybody yet.
    pub(crate) fn no_map(outcome: Outcome) -> Error {
        Error {
            reason: Reason::Unavailable("there is no cluster map yet".to_owned()),
            outcome,
        }
    }

    /// A key was to be attached to a lease that there isn't.
    pub(crate) fn lease_not_found() -> Error {
        Error {
            reason: Reason::LeaseNotFound,
            outcome: Outcome::NotApplied,
        }
    }

    /// The key lies where ZooKeeper's clients have their nodes.
    pub(crate) fn node_of_tree() -> Error {
        Error {
            reason: Reason::Invalid(NODE_OF_TREE.to_owned()),
            outcome: Outcome::NotApplied,
        }
    }

    /// Whether a write was refused only because its id is too old: under another one it may go on.
    pub(crate) fn is_stale_id(&self) -> bool {
        self.reason == Reason::Expired && self.outcome == Outcome::NotApplied
    }
}

/// The fate of a request that was given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It only reads.
    Read,
    /// The write has not been applied and will not be.
    NotApplied,
    /// The write may have been applied, or may still be.
    Unknown,
}

/// A reason to let somebody not do something. The router doesn't ask who somebody is: those in front of it do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// Without a name nobody may do anything.
    #[error("rights are checked here: sign in first")]
    NotSignedIn,
    /// The common name of a valid client certificate is not the name of a user.
    #[error(
        "the common name `{0}` of the client certificate is not a user: create that user, or sign in first"
    )]
    UnknownCommonName(String),
    /// It has ended, or the user is gone or has another password.
    #[error("the token is not valid, or not any more: sign in again")]
    BadToken,
    /// One of the two.
    #[error("the user name or the password is wrong")]
    BadPassword,
    /// Passwords take long to check.
    #[error("too many are signing in: try again")]
    Crowded,
    /// Whom, and what.
    #[error("{0}")]
    NoRight(String),
}

/// A reason to give a request up.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// Whoever asks may not do it.
    #[error(transparent)]
    Denied(Denial),
    /// Whoever asks has had all that they get for now, or there is as much as there may be; as with [`Denial`], the router doesn't
    /// know.
    #[error("{0}")]
    Limited(String),
    /// No quorum of a group has disk space for the write.
    #[error("{0}")]
    NoSpace(caucus_api::FullNodes),
    /// Older than what the group remembers.
    #[error("the request is older than what the group remembers")]
    Expired,
    /// The asked-for revision does not exist yet.
    #[error("the revision has not been granted yet")]
    FutureRevision,
    /// The asked-for revision is compacted.
    #[error("nothing below revision {revision} is kept")]
    Compacted {
        /// The lowest that can be read.
        revision: u64,
    },
    /// The client gave this request the name of another one, which was executed.
    #[error("this Idempotency-Key was given to another request before")]
    NameTaken,
    /// The lease that a key was to be attached to isn't there.
    #[error("there is no such lease")]
    LeaseNotFound,
    /// A transaction met an older one.
    #[error("an older transaction is in the way")]
    Conflict,
    /// It makes no sense to the group.
    #[error("invalid request: {0}")]
    Invalid(String),
    /// Queues stayed full until the deadline.
    #[error("too many requests are waiting: {0}")]
    Busy(String),
    /// Nobody could do it until the deadline; what the last attempt ended with.
    #[error("no node could answer in time: {0}")]
    Unavailable(String),
    /// It was under way when the deadline passed.
    #[error("the deadline passed while the request was under way")]
    Deadline,
}
