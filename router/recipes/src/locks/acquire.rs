//! Acquires a lock by joining its queue and waiting.

use caucus_access::Frontend;
use caucus_api::shard::Item;
use caucus_router::IdempotencyKey;
use tokio::time::Instant;

use super::entry::{self, Entry};
use super::{Ask, Error, Held};
use crate::queue::{self, Attempt};

/// Acquires a lock, waiting if necessary. Retries with the same idempotency key acquire it only once.
pub async fn acquire(
    router: &Frontend,
    lock: &str,
    ask: &Ask,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Held, Error> {
    let until = Instant::now() + ask.wait;
    let queue = entry::queue(lock);
    let lease = match ask.lease {
        Some(lease) => lease,
        None => router.draw_beside(&queue.prefix, name, deadline).await?,
    };
    let entry = queue::Entry {
        key: queue.key(lease, ask.lease.is_none()),
        put: Entry::of(ask).put(lease),
        grant_s: match ask.lease {
            None => Some(ask.ttl_s.saturating_add(ask.delay_s)),
            Some(_) => None,
        },
    };
    let at_once = ask.wait.is_zero();
    let entered = Attempt::enter(router, &queue, entry, at_once, name, deadline);
    let (mut attempt, seen) = entered.await?;
    check_kinds(&attempt.value, &seen.items, ask)?;
    let revision = attempt.wait(&queue, seen, Some(until)).await?;
    Ok(attempt.keep(revision))
}

/// Checks that the requested kind is compatible with the queue. `mine` is the value of the attempt's own entry: a lease
/// has one entry per lock and cannot reacquire it as another kind.
fn check_kinds(mine: &[u8], items: &[Item], ask: &Ask) -> Result<(), Error> {
    let mine = Entry::parse(mine).map(|entry| entry.kind);
    let other = mine.filter(|kind| *kind != ask.kind).or_else(|| {
        let mut kinds = items.iter().filter_map(|item| {
            let record = item.record.as_ref()?;
            Some(Entry::read(record)?.kind)
        });
        kinds.find(|kind| !kind.agrees(ask.kind))
    });
    match other {
        Some(kind) => Err(Error::OtherKind { used: kind.name() }),
        None => Ok(()),
    }
}
