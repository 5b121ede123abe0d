//! Acquires a lock by joining its queue and waiting.

use caucus_access::Accessor;
use caucus_api::shard::Item;
use caucus_router::IdempotencyKey;
use tokio::time::Instant;

use super::entry::{self, LockKind, QueueEntry};
use super::{AcquireOptions, Error, HeldEntry};
use crate::queue::{self, QueueAttempt};
use crate::stored::encode;

/// Acquires a lock, waiting if necessary. Retries with the same idempotency key acquire it only once.
pub async fn acquire(
    accessor: &Accessor,
    lock: &str,
    acquire_options: &AcquireOptions,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<HeldEntry, Error> {
    let until = Instant::now() + acquire_options.wait;
    let queue = entry::queue(lock);
    let lease = match acquire_options.lease {
        Some(lease) => lease,
        None => accessor.draw_for_key(&queue.prefix, name, deadline).await?,
    };
    let stored = QueueEntry {
        kind: acquire_options.kind,
        owner: acquire_options.owner.clone(),
        ttl: acquire_options.ttl_s,
        delay: acquire_options.delay_s,
    };
    let owns_lease = acquire_options.lease.is_none();
    let entry = queue::QueueEntry {
        key: queue.key(lease, owns_lease),
        put: encode(&stored, lease),
        grant_s: owns_lease.then_some(stored.ttl.saturating_add(stored.delay)),
    };
    let at_once = acquire_options.wait.is_zero();
    let entered = QueueAttempt::enter(accessor, &queue, entry, at_once, name, deadline);
    let (mut attempt, seen) = entered.await?;
    let mut conflict = conflicting_kind(&attempt.value, &seen.items, stored.kind);
    if conflict.is_none() {
        let modes = attempt.unsampled_modes(until.max(deadline)).await?;
        let mut kinds = modes.into_iter().filter_map(LockKind::of_mode);
        conflict = kinds.find(|kind| !kind.agrees(stored.kind));
    }
    if let Some(kind) = conflict {
        attempt.abandon().await?;
        return Err(Error::OtherKind { used: kind.name() });
    }
    Ok(attempt.wait(seen, Some(until)).await?)
}

/// Returns a kind that is incompatible with the requested one. `mine` is the value of the attempt's own entry: a lease
/// has one entry per lock and cannot reacquire it as another kind.
fn conflicting_kind(mine: &[u8], items: &[Item], requested: LockKind) -> Option<LockKind> {
    let mine = QueueEntry::parse(mine).map(|entry| entry.kind);
    mine.filter(|kind| *kind != requested).or_else(|| {
        let mut kinds = items.iter().filter_map(|item| {
            let record = item.record.as_ref()?;
            Some(QueueEntry::read(record)?.kind)
        });
        kinds.find(|kind| !kind.agrees(requested))
    })
}
