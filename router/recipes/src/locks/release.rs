//! Releases, force-releases and checks locks.

use bytes::Bytes;
use caucus_access::{Accessor, AuthAction, Upkeep};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::IdempotencyKey;
use tokio::time::Instant;

use super::Error;
use super::entry;
use crate::queue::{read_current, read_sample, release_entry};

/// Releases a lock or leaves its queue. A lease that was granted with the attempt is revoked, which deletes any other
/// keys attached to it.
pub async fn release(
    accessor: &Accessor,
    lock: &str,
    key: &Bytes,
    token: u64,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Revision, Error> {
    let (lease, own) = entry::queue(lock).lease(key).ok_or(Error::NotHeld)?;
    let own = own.then_some(lease);
    let given = release_entry(accessor, key, token, own, name, deadline).await?;
    given.ok_or(Error::NotHeld)
}

/// Forcibly removes a lease's attempt, regardless of its owner. Intended for operators.
pub async fn force(
    accessor: &Accessor,
    lock: &str,
    lease: u64,
    deadline: Instant,
) -> Result<Revision, Error> {
    let accessor = &accessor.for_upkeep(Upkeep::Release);
    let attempt = find_attempt(accessor, lock, lease, deadline).await?;
    let (key, token) = attempt.ok_or(Error::NotHeld)?;
    release(accessor, lock, &key, token, None, deadline).await
}

/// Returns the key and the token of a lease's oldest attempt. Requires read permission on the whole queue.
async fn find_attempt(
    accessor: &Accessor,
    lock: &str,
    lease: u64,
    deadline: Instant,
) -> Result<Option<(Bytes, u64)>, Error> {
    let queue = entry::queue(lock);
    let whole = read_sample(&queue).build();
    accessor.allow(AuthAction::Txn(&whole), deadline).await?;
    let keys = [true, false].map(|own| queue.key(lease, own));
    let steps = TxnBuilder::new().read(&keys[0]).read(&keys[1]);
    let mut done = accessor.execute(steps, None, deadline).await?;
    accessor.check_current(deadline).await?;
    let records = [done.record(0), done.record(1)];
    let attempts = keys.into_iter().zip(records).filter_map(|(key, record)| {
        let record = record.filter(|record| record.lease == lease)?;
        Some((key, record.create_revision))
    });
    let oldest = attempts.min_by_key(|(_, token)| *token);
    if oldest.is_some() {
        return Ok(oldest);
    }
    // A restore can give a lease a new ID, while the entry's key keeps the old one. Only the queue shows such an entry.
    let current = read_current(accessor, &queue, deadline).await?;
    Ok(current.oldest_entry_of(lease))
}

/// Checks that the attempt exists and holds the lock.
pub async fn check(
    accessor: &Accessor,
    lock: &str,
    key: &Bytes,
    token: u64,
    deadline: Instant,
) -> Result<Revision, Error> {
    let accessor = &accessor.for_upkeep(Upkeep::HolderCheck);
    let current = read_current(accessor, &entry::queue(lock), deadline).await?;
    match current.is_holder(key, token) {
        true => Ok(current.store),
        false => Err(Error::NotHeld),
    }
}
