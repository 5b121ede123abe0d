//! The errors of a restore.

use caucus_router::{Error, LeaseError};

/// The reason why a step of a restore has failed. Each text is the message for the client.
#[derive(Debug)]
pub enum RestoreError {
    /// The request or one of its entries is invalid.
    Invalid(String),
    /// A key of this length is empty or too long.
    KeyLength(usize),
    /// A value or the attributes of a record exceed their limit.
    TooLarge(String),
    /// The destination has keys of another client.
    Occupied(String),
    /// A znode's ACL forbids the restore.
    Forbidden(&'static str),
    /// The entries cannot be applied to the destination.
    Impossible(&'static str),
    /// A retry may succeed.
    Unavailable(&'static str),
    /// A lease cannot be granted.
    Lease(LeaseError),
    /// A request to the store failed or was denied.
    Store(Error),
}

impl From<Error> for RestoreError {
    fn from(error: Error) -> RestoreError {
        RestoreError::Store(error)
    }
}
