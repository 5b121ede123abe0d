//! The errors of follower mode.

use caucus_api::source::BadSourceData;

use crate::SourceError;

/// The reason why a request or a step of the driver has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FollowError {
    /// The current state does not allow the request. Nothing has changed.
    #[error("{0}")]
    Refused(String),
    /// A promotion was aborted, and the source accepts writes.
    #[error("the promotion was aborted, and the source remains in charge: {0}")]
    Aborted(String),
    /// The request is recorded, and the cluster continues to work on it.
    #[error("{0}; see `caucus follow status`")]
    Pending(String),
    /// The source's history does not continue this cluster's copy.
    #[error("{0}")]
    Diverged(String),
    /// Another driver or request has changed the state first.
    #[error("the state of the follower has changed")]
    Superseded,
    /// A request to the source has failed.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// A request to this cluster has failed. A change may have taken effect.
    #[error("{0}")]
    Unavailable(String),
}

impl From<caucus_router::Error> for FollowError {
    fn from(error: caucus_router::Error) -> FollowError {
        FollowError::Unavailable(error.to_string())
    }
}

impl From<BadSourceData> for FollowError {
    fn from(error: BadSourceData) -> FollowError {
        SourceError::Unavailable(error.to_string()).into()
    }
}

/// The result of a request or of a step.
pub(crate) type FollowResult<T = ()> = Result<T, FollowError>;

pub(crate) fn refused<T>(why: impl Into<String>) -> FollowResult<T> {
    Err(FollowError::Refused(why.into()))
}
