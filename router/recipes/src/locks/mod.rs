//! Locks: mutexes, read/write locks and semaphores, all strictly FIFO.
//!
//! An attempt is a key in the lock's directory, attached to a lease, whose value describes the request. The [queue]
//! determines the holders. The key's create revision is the *fencing token*, which increases with every holder of a
//! lock. Only a resource that checks the token is safe from a holder that has not noticed losing the lock
//! (docs/use/guarantees.md, invariant 10).
//!
//! Unless the caller supplies a lease, the attempt grants one in the same group. Acquiring a free lock is therefore one
//! log entry in one group, and releasing it is another.
//!
//! [queue]: super::queue

mod acquire;
mod entry;
mod release;
mod show;

pub use self::acquire::acquire;
pub use self::entry::{LockKind, PERMITS_MAX};
pub use self::release::{check, force, release};
pub use self::show::{LockAttempt, show};

use std::time::Duration;

pub use super::queue::HeldEntry;

use super::queue::AttemptFailure;

/// The `kind` segment of the recipe's directory.
const KIND: &str = "lock";

/// The parameters for acquiring a lock.
#[derive(Debug, Clone)]
pub struct AcquireOptions {
    /// The kind of lock.
    pub kind: LockKind,
    /// The TTL in seconds. With `lease`, that lease's TTL applies instead.
    pub ttl_s: u64,
    /// The lock delay: the seconds after the TTL expires before the next waiter gets the lock.
    pub delay_s: u64,
    /// The maximum wait. Zero does not wait.
    pub wait: Duration,
    /// A description of the holder.
    pub owner: String,
    /// The caller's lease.
    pub lease: Option<u64>,
}

/// The error of a lock operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store request failed.
    #[error(transparent)]
    Store(#[from] caucus_router::Error),
    /// Other clients held the lock for the caller's entire wait.
    #[error("the lock is held by another client; {ahead} ahead in the queue")]
    NotAcquired {
        /// The number of earlier attempts.
        ahead: usize,
    },
    /// The attempt's lease ended, or its key was deleted.
    #[error("the attempt's lease has ended, or its key was deleted")]
    Lost,
    /// The lease does not exist.
    #[error("there is no such lease")]
    LeaseNotFound,
    /// Concurrent users of a lock must agree on its kind.
    #[error("the lock is in use as a different kind or with a different number of permits: {used}")]
    OtherKind {
        /// The kind in use.
        used: String,
    },
    /// No attempt holds the lock with this key and token.
    #[error("the lock is not held with this key and token")]
    NotHeld,
}

impl From<AttemptFailure> for Error {
    fn from(ended: AttemptFailure) -> Error {
        match ended {
            AttemptFailure::Store(error) => Error::Store(error),
            AttemptFailure::LeaseNotFound => Error::LeaseNotFound,
            AttemptFailure::Lost => Error::Lost,
            AttemptFailure::Late { ahead } => Error::NotAcquired { ahead },
        }
    }
}
