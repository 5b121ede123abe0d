//! Leader elections. The first candidate leads until it resigns or its lease ends.
//!
//! A candidate is a key in the election's directory, attached to a lease, and its value is the leader's proclamation.
//! The [queue](super::queue) determines the leader. The key's create revision is its term and its fencing token.

mod observe;

pub use self::observe::Observer;

use std::time::Duration;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::shard::{Put, Record};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::IdempotencyKey;
use tokio::time::Instant;

use super::directory;
use super::queue::{
    AttemptFailure, HeldEntry, HoldMode, QueueAttempt, QueueEntry, WaitQueue, read_in_order,
    release_entry,
};

/// The `kind` segment of the recipe's directory.
const KIND: &str = "election";

/// The parameters of a campaign.
#[derive(Debug, Clone)]
pub struct Candidacy {
    /// The TTL in seconds. With `lease`, that lease's TTL applies instead.
    pub ttl_s: u64,
    /// The maximum wait. Zero does not wait, and `None` waits until the caller cancels.
    pub wait: Option<Duration>,
    /// The value to proclaim.
    pub value: Bytes,
    /// The value's media type.
    pub content_type: String,
    /// The caller's lease.
    pub lease: Option<u64>,
}

/// A leader.
#[derive(Debug, Clone, PartialEq)]
pub struct ElectionCandidate {
    /// The candidate's key.
    pub key: Bytes,
    /// The candidate's record. Its create revision is the fencing token.
    pub record: Record,
}

/// The error of an election operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store request failed.
    #[error(transparent)]
    Store(#[from] caucus_router::Error),
    /// The candidacy ended without leadership.
    #[error(transparent)]
    AttemptFailure(#[from] AttemptFailure),
    /// The key and token do not identify the leader or a candidate.
    #[error("no candidate has this key and token, or the candidate is not the leader")]
    NotLeader,
    /// The election has no candidates.
    #[error("the election has no leader")]
    NoLeader,
}

/// Returns the queue of an election.
pub fn queue(election: &str) -> WaitQueue {
    WaitQueue {
        prefix: directory(KIND, election),
        share: |_| HoldMode::Exclusive,
    }
}

/// Becomes a candidate and waits for leadership. Retries with the same idempotency key campaign only once.
pub async fn campaign(
    accessor: &Accessor,
    election: &str,
    candidacy: &Candidacy,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<HeldEntry, Error> {
    let until = candidacy.wait.map(|wait| Instant::now() + wait);
    let queue = queue(election);
    let lease = match candidacy.lease {
        Some(lease) => lease,
        None => accessor.draw_for_key(&queue.prefix, name, deadline).await?,
    };
    let entry = QueueEntry {
        key: queue.key(lease, candidacy.lease.is_none()),
        put: Put {
            value: candidacy.value.clone(),
            content_type: candidacy.content_type.clone(),
            lease,
            ..Put::default()
        },
        grant_s: candidacy.lease.is_none().then_some(candidacy.ttl_s),
    };
    let at_once = until.is_some_and(|until| until <= Instant::now());
    let entered = QueueAttempt::enter(accessor, &queue, entry, at_once, name, deadline);
    let (attempt, seen) = entered.await?;
    Ok(attempt.wait(seen, until).await?)
}

/// Updates the leader's value.
pub async fn proclaim(
    accessor: &Accessor,
    election: &str,
    (key, token): (&Bytes, u64),
    put: Put,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Revision, Error> {
    let queue = queue(election);
    queue.lease(key).ok_or(Error::NotLeader)?;
    let leader = leader(accessor, &queue, deadline).await?;
    // A leader stays the leader as long as its key exists.
    let leads = leader
        .0
        .is_some_and(|leader| leader.key == *key && leader.record.create_revision == token);
    if !leads {
        return Err(Error::NotLeader);
    }
    let steps = TxnBuilder::new()
        .if_created(key, token)
        .put_under_same_lease(key, put);
    let done = accessor.execute(steps, name, deadline).await?;
    match done.held && done.problem.is_none() {
        true => Ok(done.revision),
        false => Err(Error::NotLeader),
    }
}

/// Gives up leadership or a candidacy.
pub async fn resign(
    accessor: &Accessor,
    election: &str,
    (key, token): (&Bytes, u64),
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Revision, Error> {
    let (lease, own) = queue(election).lease(key).ok_or(Error::NotLeader)?;
    let own = own.then_some(lease);
    let given = release_entry(accessor, key, token, own, name, deadline).await?;
    given.ok_or(Error::NotLeader)
}

/// Returns all candidates, leader first, with the revision of the read.
pub async fn show(
    accessor: &Accessor,
    election: &str,
    deadline: Instant,
) -> Result<(Vec<ElectionCandidate>, Revision), Error> {
    Ok(first(accessor, &queue(election), 0, deadline).await?)
}

/// Returns the current leader, if any.
pub async fn leader(
    accessor: &Accessor,
    queue: &WaitQueue,
    deadline: Instant,
) -> Result<(Option<ElectionCandidate>, Revision), caucus_router::Error> {
    let (first, revision) = first(accessor, queue, 1, deadline).await?;
    Ok((first.into_iter().next(), revision))
}

async fn first(
    accessor: &Accessor,
    queue: &WaitQueue,
    limit: u64,
    deadline: Instant,
) -> Result<(Vec<ElectionCandidate>, Revision), caucus_router::Error> {
    let (items, revision) = read_in_order(accessor, &queue.prefix, limit, deadline).await?;
    let leaders = items.into_iter().filter_map(|item| {
        let record = item.record?;
        Some(ElectionCandidate {
            key: item.key,
            record,
        })
    });
    Ok((leaders.collect(), revision))
}
