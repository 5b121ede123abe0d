//! Releases, force-releases and checks locks.

use bytes::Bytes;
use caucus_access::{Frontend, Upkeep};
use caucus_ring::Revision;
use caucus_router::IdempotencyKey;
use tokio::time::Instant;

use super::Error;
use super::entry;
use crate::queue::release_entry;

/// Releases a lock or leaves its queue. A lease that was granted with the attempt is revoked, which deletes any other
/// keys attached to it.
pub async fn release(
    frontend: &Frontend,
    lock: &str,
    key: &Bytes,
    token: u64,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Revision, Error> {
    let (lease, own) = entry::queue(lock).lease(key).ok_or(Error::NotHeld)?;
    let own = own.then_some(lease);
    let given = release_entry(frontend, key, token, own, name, deadline).await?;
    given.ok_or(Error::NotHeld)
}

/// Forcibly removes a lease's attempt, regardless of its owner. Intended for operators.
pub async fn force(
    frontend: &Frontend,
    lock: &str,
    lease: u64,
    deadline: Instant,
) -> Result<Revision, Error> {
    let frontend = &frontend.for_upkeep(Upkeep::Release);
    let (attempts, _) = super::show(frontend, lock, deadline).await?;
    let mut attempts = attempts.into_iter();
    let attempt = attempts.find(|attempt| attempt.lease == lease);
    let attempt = attempt.ok_or(Error::NotHeld)?;
    release(frontend, lock, &attempt.key, attempt.token, None, deadline).await
}

/// Checks that the attempt exists and holds the lock.
pub async fn check(
    frontend: &Frontend,
    lock: &str,
    key: &Bytes,
    token: u64,
    deadline: Instant,
) -> Result<Revision, Error> {
    let frontend = &frontend.for_upkeep(Upkeep::HolderCheck);
    let (attempts, revision) = super::show(frontend, lock, deadline).await?;
    let mut attempts = attempts.into_iter();
    match attempts.find(|attempt| attempt.key == *key && attempt.token == token) {
        Some(attempt) if attempt.holds => Ok(revision),
        Some(_) | None => Err(Error::NotHeld),
    }
}
