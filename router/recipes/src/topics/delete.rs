//! Deletion of topics. One transaction removes all keys, or replaces the counter with a tombstone if they are too many.

use std::time::Duration;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::shard::compare::Target;
use caucus_api::shard::{Item, Put, TxnDone};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::{Completion, Listing, Outcome, Reason, Transacted};
use caucus_sync::Backoff;
use tokio::time::{Instant, sleep};

use super::view::{TOMBSTONE, is_tombstone};
use super::{Error, KIND, inside, maintain};
use crate::mirror::prefix_range;
use crate::{directory, key_in};

/// The initial number of keys per transaction of a purge, which is halved if they are too large.
const PURGED_KEYS: usize = 1000;
/// The number of index entries that a sweep or a listing reads.
const INDEXED_MAX: usize = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn index_key(topic: &str) -> Bytes {
    key_in("trash", "topics", &[topic])
}

/// Removes a topic with its consumers, which ends its generation.
pub async fn remove(
    accessor: &Accessor,
    topic: &str,
    deadline: Instant,
) -> Result<Revision, Error> {
    // The router would divide a transaction with a single operation into chunks.
    let steps = TxnBuilder::new().remove(&inside(topic, "n"));
    let done = apply(
        accessor,
        steps.remove_below(&directory(KIND, topic)),
        deadline,
    )
    .await?;
    if done.problem.is_none() {
        return Ok(Revision(done.revision));
    }
    let (accessor, topic) = (accessor.clone(), topic.to_owned());
    Completion::new(async move { remove_large(&accessor, &topic, deadline).await }).await
}

async fn remove_large(
    accessor: &Accessor,
    topic: &str,
    deadline: Instant,
) -> Result<Revision, Error> {
    let tombstone = Put {
        value: Bytes::from_static(TOMBSTONE),
        ..Put::default()
    };
    // The client's part only removes, so neither a quota nor an alarm refuses it.
    let own = TxnBuilder::new().remove(&inside(topic, "b"));
    let marks = TxnBuilder::new().put(&inside(topic, "n"), tombstone);
    let marks = marks.put(&index_key(topic), Put::default());
    match accessor.execute_with_index(own, marks, deadline).await {
        // A nearly full disk admits only deletions.
        Err(error)
            if matches!(error.reason, Reason::NoSpace(_)) && error.outcome != Outcome::Unknown =>
        {
            remove_in_chunks(accessor, topic, deadline).await
        }
        marked => {
            let revision = marked?.possible()?.revision;
            maintain::start(accessor, topic);
            // The deletion has committed, and the purge reports its own failures.
            _ = wait_for_purge(accessor, topic, maintain::halfway_to(deadline)).await;
            Ok(revision)
        }
    }
}

/// Removes a large topic without a tombstone. The counter goes last, with the messages that were published meanwhile.
async fn remove_in_chunks(
    accessor: &Accessor,
    topic: &str,
    deadline: Instant,
) -> Result<Revision, Error> {
    let below = |part: &str| TxnBuilder::new().remove_below(&inside(topic, part));
    apply(accessor, below("m/"), deadline).await?;
    let rest = apply(accessor, below(""), deadline)
        .await
        .and_then(accepted);
    Ok(Revision(rest.map_err(Error::after_write)?.revision))
}

/// Executes a deletion, which reports an exceeded limit as a problem.
async fn apply(
    accessor: &Accessor,
    steps: TxnBuilder,
    deadline: Instant,
) -> Result<TxnDone, Error> {
    let transacted = accessor.txn(steps.build(), None, deadline).await;
    Ok(transacted.or_else(Transacted::revision_only)?.done)
}

fn accepted(done: TxnDone) -> Result<TxnDone, Error> {
    let Some(problem) = done.problem else {
        return Ok(done);
    };
    let why = format!("cannot delete the topic's keys: {:?}", problem.kind());
    Err(not_applied(Reason::Invalid(why)))
}

fn not_applied(reason: Reason) -> Error {
    let outcome = Outcome::NotApplied;
    Error::Store(caucus_router::Error { reason, outcome })
}

async fn has_tombstone(system: &Accessor, topic: &str, deadline: Instant) -> Result<bool, Error> {
    let read = system.get(inside(topic, "n"), false, Revision(0), deadline);
    Ok(is_tombstone(read.await?.record.as_ref()))
}

/// Waits until the name is free for a new generation. Returns whether the topic had a tombstone.
pub(super) async fn wait_for_purge(
    accessor: &Accessor,
    topic: &str,
    deadline: Instant,
) -> Result<bool, Error> {
    let (system, mut has_waited) = (accessor.as_system(), false);
    while has_tombstone(&system, topic, deadline).await? {
        // The router that wrote the tombstone may have crashed.
        maintain::start(&system, topic);
        if Instant::now() + 2 * POLL_INTERVAL >= deadline {
            let why = "the messages of a deleted topic with this name are still being removed";
            return Err(not_applied(Reason::Busy(why.to_owned())));
        }
        has_waited = true;
        sleep(Backoff::jitter(POLL_INTERVAL)).await;
    }
    Ok(has_waited)
}

/// Removes the keys behind a tombstone, then the tombstone, and then its index entry. Concurrent runs are safe.
pub(super) async fn purge(system: &Accessor, topic: &str) -> Result<(), Error> {
    let deadline = || Instant::now() + system.options().timeout;
    let (all, counter) = (directory(KIND, topic), inside(topic, "n"));
    let tombstone = Target::Value(Bytes::from_static(TOMBSTONE));
    let guard = TxnBuilder::new().if_equal(&counter, tombstone);
    let mut listing = keys_below(&all, PURGED_KEYS);
    loop {
        let page = system.list(&listing, Revision(0), deadline()).await?;
        let mut steps = guard.clone();
        if page.next.is_none() {
            steps = steps.remove_below(&all);
        }
        for item in &page.items {
            if page.next.is_some() && item.key != counter {
                steps = steps.remove(&item.key);
            }
        }
        let done = apply(system, steps, deadline()).await?;
        if done.problem.is_some() && page.items.len() > 1 {
            listing.limit = page.items.len() / 2;
            continue;
        }
        let held = accepted(done)?.path.first() == Some(&true);
        match page.next {
            Some(next) if held => listing.start = next,
            Some(_) | None => break,
        }
    }
    let unless_tombstone = guard.otherwise().remove(&index_key(topic));
    apply(system, unless_tombstone, deadline()).await.map(drop)
}

fn keys_below(prefix: &Bytes, limit: usize) -> Listing {
    let (start, end) = prefix_range(prefix);
    Listing {
        start,
        end,
        limit,
        keys_only: true,
        ..Listing::default()
    }
}

async fn indexed(system: &Accessor, deadline: Instant) -> Result<Vec<String>, Error> {
    let listing = keys_below(&index_key(""), INDEXED_MAX);
    let page = system.list(&listing, Revision(0), deadline).await?;
    let name =
        |item: &Item| String::from_utf8(item.key.strip_prefix(&listing.start[..])?.to_vec()).ok();
    Ok(page.items.iter().filter_map(name).collect())
}

/// Returns the deleted topics whose keys remain. The caller needs no permission, and must not reveal the names.
pub async fn deleted(accessor: &Accessor, deadline: Instant) -> Result<Vec<String>, Error> {
    let (system, mut found) = (accessor.as_system(), Vec::new());
    for topic in indexed(&system, deadline).await? {
        if has_tombstone(&system, &topic, deadline).await? {
            found.push(topic);
        }
    }
    Ok(found)
}

/// Completes the interrupted purges.
pub(super) async fn purge_all(system: &Accessor) -> Result<(), Error> {
    let mut swept = Ok(());
    for topic in indexed(system, Instant::now() + system.options().timeout).await? {
        // A restore may not have written all keys of the topic yet.
        if system.unfinished_restore_count() == 0 {
            swept = purge(system, &topic).await.and(swept);
        }
    }
    swept
}
