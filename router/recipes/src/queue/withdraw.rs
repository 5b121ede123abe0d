//! Removes the queue entry of a request that does not become a holder.

use std::time::Duration;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::limits::TXN_OPERATIONS_MAX;
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::{Completion, Error, IdempotencyKey, Outcome, Reason};
use caucus_sync::Backoff;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::follow::QueueQueryReply;
use super::line::{EntryPosition, SearchFrom};
use super::read::read_shared;
use super::{HoldMode, QueueOrder, QueueSnapshot, WaitQueue, followed_position, query_follower};

/// The maximum number of entries that one removal can compare, beside its own compare and its two operations.
const BLOCKERS_MAX: usize = 2 * TXN_OPERATIONS_MAX - 3;

/// The number of removals that rely on the follower's view, which may be stale: one for each end of the queue.
const FOLLOWED_REMOVALS_MAX: usize = 2;

/// The delays before a failed read of the queue is retried.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// A request's claim on a queue entry. Several requests can wait on one entry, because they share a lease or an
/// idempotency key. Only the request that wrote the entry last may remove it.
#[derive(Debug, Clone)]
pub(super) struct EntryClaim {
    /// A system handle, so that a limit or a revoked permission cannot block the removal.
    pub(super) accessor: Accessor,
    pub(super) queue: WaitQueue,
    pub(super) key: Bytes,
    pub(super) created: u64,
    /// The entry's mod revision after this request's last write, or 0 if the request has not written it.
    pub(super) modified: u64,
    /// The lease that ends with the entry.
    pub(super) own_lease: Option<u64>,
    /// Whether another request may have created the entry, and reported it as held.
    pub(super) found: bool,
    /// Whether the queue may have exceeded the sample when the request entered it.
    pub(super) is_queue_long: bool,
}

/// The result of a withdrawal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Withdrawal {
    /// The request has left the queue behind this number of entries.
    Left { ahead: usize },
    /// The entry is a holder at this revision, and stays.
    Holds(Revision),
    /// The entry no longer exists.
    Gone,
}

impl EntryClaim {
    /// Removes the entry unless it is a holder. The removal is conditional on entries that block this one, so a
    /// withdrawn entry was never a holder at any revision. `seen` saves the first read.
    pub(super) async fn withdraw(
        &self,
        mut seen: Option<QueueSnapshot>,
        deadline: Instant,
    ) -> Result<Withdrawal, Error> {
        let (mut from, mut removals) = (SearchFrom::Front, 0);
        loop {
            let position = match seen.take() {
                Some(seen) => {
                    let line = QueueOrder::of(self.queue.share, &seen.items);
                    line.position(self.created, from, seen.revision)
                }
                None => self.position(from, removals, deadline).await?,
            };
            let Some(position) = position else {
                return Ok(Withdrawal::Gone);
            };
            if position.blockers.is_empty() {
                return Ok(Withdrawal::Holds(position.revision));
            }
            let ahead = position.ahead;
            if position.blockers.len() > BLOCKERS_MAX && !self.found {
                self.remove_then_verify(position.mode, deadline).await?;
                return Ok(Withdrawal::Left { ahead });
            }
            let guard = self.if_blocked(&position);
            if position.modified > self.modified || self.remove(guard, deadline).await? {
                return Ok(Withdrawal::Left { ahead });
            }
            // Holders leave from the front of a busy queue, and waiters that time out leave from anywhere.
            from = from.opposite();
            removals += 1;
        }
    }

    /// Requires that the entry is unchanged and still blocked. Too many blockers to compare are counted instead, which also
    /// fails after the arrival of another entry.
    fn if_blocked(&self, position: &EntryPosition) -> TxnBuilder {
        let guard = self.if_unchanged();
        if position.blockers.len() > BLOCKERS_MAX {
            let count = position.blocking_keys_min as u64;
            return guard.if_remaining(&self.queue.prefix, count, position.newest);
        }
        let blockers = position.blockers.iter();
        blockers.fold(guard, |guard, (key, created)| {
            guard.if_created(key, *created)
        })
    }

    /// Returns the entry's position after a number of failed removals, or `None` if the entry is gone.
    async fn position(
        &self,
        from: SearchFrom,
        removals: usize,
        deadline: Instant,
    ) -> Result<Option<EntryPosition>, Error> {
        if self.is_queue_long && self.modified != 0 && removals < FOLLOWED_REMOVALS_MAX {
            let revisions = (self.created, self.modified);
            let followed = followed_position(&self.accessor, &self.queue, revisions, from).await;
            // A removal that cannot compare its blockers needs the current state.
            if let Some(position) = followed.filter(|it| it.blockers.len() <= BLOCKERS_MAX) {
                return Ok(Some(position));
            }
        }
        let current = read_shared(&self.accessor, &self.queue, deadline).await?;
        Ok(current.order.position(self.created, from, current.revision))
    }

    /// Returns the distinct modes of all earlier entries. Transient failures are retried until `until`.
    pub(super) async fn modes_ahead(&self, until: Instant) -> Result<Vec<HoldMode>, Error> {
        let revisions = (self.created, self.modified.max(self.created));
        let mut backoff = BACKOFF;
        loop {
            let (reply, response) = oneshot::channel();
            let reply = QueueQueryReply::ModesAhead(reply);
            let followed = query_follower(&self.accessor, &self.queue, revisions, reply, response);
            if let Some(modes) = followed.await {
                return Ok(modes);
            }
            let deadline = Instant::now() + self.accessor.options().timeout;
            match read_shared(&self.accessor, &self.queue, deadline).await {
                Ok(current) => return Ok(current.order.modes_ahead(self.created)),
                Err(error) if error.is_transient() && Instant::now() < until => {
                    sleep(backoff.next_delay()).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Withdraws an entry that no other request uses from a semaphore with too many holders to compare. Earlier entries
    /// only leave, so an entry that they still block after its removal was never a holder.
    async fn remove_then_verify(&self, mode: HoldMode, deadline: Instant) -> Result<(), Error> {
        self.remove(self.if_unchanged(), deadline).await?;
        let current = read_shared(&self.accessor, &self.queue, deadline).await?;
        if current
            .order
            .blockers(self.created, mode, SearchFrom::Front)
            .is_empty()
        {
            return Err(Error {
                reason: Reason::Busy("a permit was released as the wait ended".to_owned()),
                outcome: Outcome::Unknown,
            });
        }
        Ok(())
    }

    /// Removes the entry of a request that no longer wants it, even if it is a holder. An entry that another request
    /// may have reported as held stays.
    pub(super) async fn abandon(&self, deadline: Instant) -> Result<(), Error> {
        match self.found {
            true => self.withdraw(None, deadline).await.map(drop),
            false => self.remove(self.if_unchanged(), deadline).await.map(drop),
        }
    }

    fn if_unchanged(&self) -> TxnBuilder {
        TxnBuilder::new().if_changed(&self.key, self.modified)
    }

    async fn remove(&self, guard: TxnBuilder, deadline: Instant) -> Result<bool, Error> {
        let entry = (&self.key, self.own_lease);
        let removed = remove_entry(&self.accessor, guard, entry, None, deadline).await?;
        Ok(removed.is_some())
    }
}

/// Requires that the entry with this token exists. No entry has the token 0, which would match a missing key.
pub(crate) fn if_entry(key: &Bytes, token: u64) -> TxnBuilder {
    TxnBuilder::new().if_created(key, if token == 0 { u64::MAX } else { token })
}

/// Releases a held entry or leaves the queue. Returns `None` if the entry does not exist. A lease that was granted with
/// the entry is revoked, which deletes any other keys attached to it.
pub(crate) async fn release_entry(
    accessor: &Accessor,
    key: &Bytes,
    created: u64,
    own_lease: Option<u64>,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Option<Revision>, Error> {
    let guard = if_entry(key, created);
    remove_entry(accessor, guard, (key, own_lease), name, deadline).await
}

/// Removes what remains of an entry whose key or lease has ended.
pub(crate) async fn remove_lost(
    accessor: &Accessor,
    key: &Bytes,
    created: u64,
    own_lease: Option<u64>,
    deadline: Instant,
) -> Result<(), Error> {
    let (accessor, key) = (accessor.clone(), key.clone());
    let steps = async move {
        release_entry(&accessor, &key, created, None, None, deadline).await?;
        match own_lease {
            Some(lease) => accessor.revoke_released(lease, deadline).await,
            None => Ok(()),
        }
    };
    Completion::new(steps).await
}

/// Removes a key and its own lease if the compares of `guard` succeed. Returns the store's revision, or `None` if they
/// fail.
pub(crate) async fn remove_entry(
    accessor: &Accessor,
    guard: TxnBuilder,
    (key, own_lease): (&Bytes, Option<u64>),
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Option<Revision>, Error> {
    let removal = guard.remove(key);
    let steps = match own_lease {
        Some(lease) => removal.clone().drop(lease),
        None => removal.clone(),
    };
    let mut done = accessor.execute(steps, name, deadline).await?;
    if done.problem.is_some() {
        // The lease has other keys, so it must be revoked separately. A refused transaction leaves its idempotency key
        // unused, and a retry then receives the result of this one.
        let accessor = accessor.clone();
        let steps = async move {
            let done = accessor.execute(removal, name, deadline).await?;
            let done = done.possible()?;
            if let Some(lease) = own_lease.filter(|_| done.held) {
                accessor.revoke_released(lease, deadline).await?;
            }
            Ok::<_, Error>(done)
        };
        done = Completion::new(steps).await?;
    } else if let Some(lease) = own_lease.filter(|_| done.held && !done.may_be_replayed) {
        // A replayed result can describe an earlier entry with the same key and another lease.
        accessor.uncount_lease(lease);
    }
    Ok(done.held.then_some(done.store))
}
