//! Lists the holders and waiters of a lock.

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_ring::Revision;
use tokio::time::Instant;

use super::Error;
use super::entry::{self, LockKind, QueueEntry};
use crate::queue::{QueueOrder, read_in_order};

/// An attempt in a lock's queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockAttempt {
    /// The attempt's key.
    pub key: Bytes,
    /// The key's create revision, which is the fencing token.
    pub token: u64,
    /// The lease that the key is attached to.
    pub lease: u64,
    /// The requested kind; `None` if the key was not written by this recipe.
    pub kind: Option<LockKind>,
    /// The description of the holder.
    pub owner: String,
    /// Whether the attempt holds the lock.
    pub holds: bool,
}

/// Returns all attempts in order, with the revision of the read.
pub async fn show(
    accessor: &Accessor,
    lock: &str,
    deadline: Instant,
) -> Result<(Vec<LockAttempt>, Revision), Error> {
    let queue = entry::queue(lock);
    let (items, revision) = read_in_order(accessor, &queue.prefix, 0, deadline).await?;
    // The holders are a prefix of the queue.
    let last_holder = QueueOrder::of(queue.share, &items).holders().last();
    let attempts = items.into_iter().filter_map(|item| {
        let record = item.record?;
        let entry = QueueEntry::read(&record);
        Some(LockAttempt {
            key: item.key,
            token: record.create_revision,
            lease: record.lease,
            kind: entry.as_ref().map(|entry| entry.kind),
            owner: entry.map(|entry| entry.owner).unwrap_or_default(),
            holds: Some(record.create_revision) <= last_holder,
        })
    });
    Ok((attempts.collect(), revision))
}
