//! The lifecycle of a queue entry: enqueue a key under a lease, wait, and leave.

use std::time::Duration;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::ProblemKind;
use caucus_api::shard::{Put, RangeRead};
use caucus_api::txn::TxnBuilder;
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_ring::Revision;
use caucus_router::{Completion, IdempotencyKey, LeaseError};
use futures::future::OptionFuture;
use tokio::time::{Instant, sleep, sleep_until};

use super::sample::QueueSampler;
use super::withdraw::{EntryClaim, Withdrawal, remove_lost};
use super::{HoldMode, QueueOrder, QueueSnapshot, QueueWaitResult, SAMPLE_ENTRIES, WaitQueue};
use crate::after_write;

/// The minimum interval between a waiter's lease keepalives.
const KEEP_ALIVE_MIN: Duration = Duration::from_millis(300);

/// The time for which the entry of a request that is cancelled during its write stays for a retry.
const RETRY_GRACE: Duration = Duration::from_secs(5);

/// An entry of a queue.
#[derive(Debug)]
pub struct QueueEntry {
    /// The key of the entry.
    pub key: Bytes,
    /// The value to write, which names the lease.
    pub put: Put,
    /// If set, the lease is granted with this TTL together with the entry, and ends with it.
    pub grant_s: Option<u64>,
}

/// A queue entry that has not been handed to the caller yet.
///
/// Every refusal removes the entry before it is returned. A drop removes the entry in the background, which serves only
/// cancelled requests and unknown outcomes. The removal needs the revision of the request's last write, so each write
/// is a [`Completion`] that owns the attempt.
#[derive(Debug)]
pub struct QueueAttempt {
    accessor: Accessor,
    claim: EntryClaim,
    /// The entry's value. A pre-existing entry keeps its original value.
    pub value: Bytes,
    lease: u64,
    /// Whether the request has an idempotency key, so that the entry may come from an earlier try.
    named: bool,
    /// Whether a drop delays the removal. A client that leaves a slow write repeats it with its idempotency key.
    expects_retry: bool,
    /// Whether cleanup is unnecessary because the entry belongs to someone else or is gone.
    done: bool,
}

/// A held lock, a leadership, or a party that has entered a double barrier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldEntry {
    /// The key of the entry.
    pub key: Bytes,
    /// The key's create revision, which is the fencing token.
    pub token: u64,
    /// The lease that the key is attached to.
    pub lease: u64,
    /// The store's revision.
    pub revision: Revision,
}

/// The reason that an attempt did not become a holder.
#[derive(Debug, thiserror::Error)]
pub enum AttemptFailure {
    /// The store request failed.
    #[error(transparent)]
    Store(#[from] caucus_router::Error),
    /// The lease does not exist.
    #[error("there is no such lease")]
    LeaseNotFound,
    /// The attempt's lease ended, or its key was deleted.
    #[error("the attempt's lease has ended, or its key was deleted")]
    Lost,
    /// The wait timed out.
    #[error("held by another client; {ahead} ahead in the queue")]
    Late {
        /// The number of earlier attempts.
        ahead: usize,
    },
}

impl Drop for QueueAttempt {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        let (claim, expects_retry) = (self.claim.clone(), self.expects_retry);
        tokio::spawn(async move {
            if expects_retry {
                sleep(RETRY_GRACE).await;
            }
            let deadline = Instant::now() + claim.accessor.options().timeout;
            // A completion outlasts an overload. If it fails, the entry is removed when its lease expires.
            let removal = Completion::new(async move { claim.abandon(deadline).await });
            if let Err(error) = removal.await {
                BackgroundTask::Cleanup.retries(error);
            }
        });
    }
}

impl QueueAttempt {
    /// Adds an entry to a queue unless it exists, and returns it with a snapshot of the queue.
    ///
    /// The snapshot of a long queue is only a sample. `at_once` means that the caller will not wait.
    pub async fn enter(
        accessor: &Accessor,
        queue: &WaitQueue,
        entry: QueueEntry,
        at_once: bool,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<(QueueAttempt, QueueSnapshot), AttemptFailure> {
        let sampler = QueueSampler::new(accessor, &queue.prefix);
        let sample = sampler.own_read();
        let (accessor, queue) = (accessor.clone(), queue.clone());
        let adding = async move {
            QueueAttempt::add(&accessor, &queue, entry, sample, at_once, name, deadline).await
        };
        let (mut attempt, mut seen, must_claim) = Completion::new(adding).await?;
        if must_claim {
            attempt = attempt.take_over(deadline).await?;
        }
        // In a burst, the write may have used most of the request's time.
        let shared = sampler.shared_read(attempt.deadline());
        let shared = attempt.with_keepalives(shared).await?;
        attempt.claim.is_queue_long =
            !seen.whole && shared.as_ref().is_none_or(|it| it.len() >= SAMPLE_ENTRIES);
        if let Some(mut items) = shared.filter(|_| !seen.whole) {
            // A later entry of another kind must not cause the refusal of this one.
            let created = attempt.claim.created;
            items.retain(|item| {
                item.record
                    .as_ref()
                    .is_some_and(|it| it.create_revision <= created)
            });
            seen.items = items;
        }
        attempt.expects_retry = false;
        attempt.done = attempt.claim.modified == 0;
        Ok((attempt, seen))
    }

    /// Executes the transaction of [`enter`](Self::enter). Also returns whether the entry must still be claimed.
    async fn add(
        accessor: &Accessor,
        queue: &WaitQueue,
        entry: QueueEntry,
        sample: RangeRead,
        at_once: bool,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<(QueueAttempt, QueueSnapshot, bool), AttemptFailure> {
        let QueueEntry { key, put, grant_s } = entry;
        let lease = put.lease;
        let steps = enter_steps(&key, put, grant_s, sample, at_once);
        let done = accessor.execute(steps, name, deadline);
        let mut done = done.await.map_err(no_lease)?;
        match done.problem.map(|problem| problem.kind()) {
            None => {}
            Some(ProblemKind::LeaseNotFound | ProblemKind::LeaseNotOpen) => {
                return Err(AttemptFailure::LeaseNotFound);
            }
            // An earlier try of this request created the attempt, which has since ended.
            Some(_) => return Err(AttemptFailure::Lost),
        }
        let at = 1 + usize::from(done.held && grant_s.is_some());
        let mine = done.record(at).ok_or(AttemptFailure::Lost)?;
        let others = done.ranged(at + 1);
        let seen = QueueSnapshot {
            revision: done.revision,
            // The result may have been truncated. It is empty if this or an earlier try used a shared sample.
            whole: !others.more && !others.items.is_empty(),
            items: others.items,
        };
        let has_written = done.held || !at_once;
        let is_retry = done.may_be_replayed && !planted::is(planted::CANCELLED_RETRY_RELEASES);
        let mut attempt = QueueAttempt {
            accessor: accessor.clone(),
            claim: EntryClaim {
                accessor: accessor.as_system(),
                queue: queue.clone(),
                key,
                created: mine.create_revision,
                modified: if has_written { mine.mod_revision } else { 0 },
                own_lease: grant_s.map(|_| lease),
                found: !done.held || is_retry,
                is_queue_long: false,
            },
            value: mine.value,
            lease,
            named: name.is_some(),
            expects_retry: name.is_some(),
            done: !has_written,
        };
        let must_claim = match has_written {
            true => done.may_be_replayed,
            false => attempt.holds_in(&seen),
        };
        // If the client has left already, it may be retrying, and the retry receives an entry that holds.
        attempt.done |= must_claim || (attempt.named && attempt.holds_in(&seen));
        Ok((attempt, seen, must_claim))
    }

    /// Claims the entry of an earlier request. That request may still be open on a frozen node, and would remove the
    /// entry on noticing that its client has left, even if the entry is a holder by then.
    async fn take_over(self, deadline: Instant) -> Result<QueueAttempt, AttemptFailure> {
        let touch = self.if_exists().touch(&self.claim.key);
        Completion::new(self.write(touch, deadline)).await
    }

    /// Replaces the entry's value.
    pub async fn set_value(
        self,
        put: Put,
        deadline: Instant,
    ) -> Result<QueueAttempt, AttemptFailure> {
        let steps = self.if_exists().put_under_same_lease(&self.claim.key, put);
        Completion::new(self.write(steps, deadline)).await
    }

    fn if_exists(&self) -> TxnBuilder {
        TxnBuilder::new().if_created(&self.claim.key, self.claim.created)
    }

    /// Writes the entry, which makes this request responsible for its removal.
    async fn write(
        mut self,
        steps: TxnBuilder,
        deadline: Instant,
    ) -> Result<QueueAttempt, AttemptFailure> {
        let written = self.accessor.execute(steps, None, deadline).await;
        let written = written.map_err(after_write)?;
        if !written.held || written.problem.is_some() {
            return Err(self.lost().await);
        }
        self.claim.modified = written.revision.0;
        self.done = false;
        Ok(self)
    }

    /// Returns the modes of all earlier entries, or nothing if the snapshot has shown all these entries.
    pub(crate) async fn unsampled_modes(
        &mut self,
        until: Instant,
    ) -> Result<Vec<HoldMode>, AttemptFailure> {
        if !self.claim.is_queue_long {
            return Ok(Vec::new());
        }
        let claim = self.claim.clone();
        let read = Box::pin(claim.modes_ahead(until));
        let modes = self.with_keepalives(read).await?;
        Ok(modes.map_err(after_write)?)
    }

    /// Renews the lease during a read, which can outlast a short TTL.
    async fn with_keepalives<T>(
        &mut self,
        read: impl Future<Output = T>,
    ) -> Result<T, AttemptFailure> {
        tokio::select! {
            biased;
            result = read => Ok(result),
            failure = self.renew_until_failure() => Err(failure),
        }
    }

    async fn renew_until_failure(&mut self) -> AttemptFailure {
        let mut interval = KEEP_ALIVE_MIN;
        loop {
            sleep(interval).await;
            match Box::pin(self.alive()).await {
                Ok(ttl) => interval = (ttl / 3).max(KEEP_ALIVE_MIN),
                Err(failure) => return failure,
            }
        }
    }

    fn holds_in(&self, seen: &QueueSnapshot) -> bool {
        seen.whole && QueueOrder::of(self.claim.queue.share, &seen.items).holds(self.claim.created)
    }

    /// Waits until the attempt is a holder, renewing its lease meanwhile. On success, the entry belongs to the caller,
    /// and the lease was alive at or after the time that the attempt became a holder.
    pub async fn wait(
        mut self,
        seen: QueueSnapshot,
        until: Option<Instant>,
    ) -> Result<HeldEntry, AttemptFailure> {
        let revision = if self.holds_in(&seen) {
            // The entry may come from an earlier request, and its lease may have ended since.
            if self.named || self.claim.found {
                self.alive().await?;
            }
            seen.revision
        } else if until.is_some_and(|until| until <= Instant::now()) {
            self.time_out(seen.whole.then_some(seen)).await?
        } else {
            self.wait_for_turn(seen.whole.then_some(seen), until)
                .await?
        };
        if self.claim.modified == 0 {
            // The creator of the entry removes even a holder, unless another request has written it since.
            let deadline = self.deadline();
            self = self.take_over(deadline).await?;
        }
        self.done = true;
        Ok(HeldEntry {
            key: self.claim.key.clone(),
            token: self.claim.created,
            lease: self.lease,
            revision,
        })
    }

    async fn wait_for_turn(
        &mut self,
        seen: Option<QueueSnapshot>,
        until: Option<Instant>,
    ) -> Result<Revision, AttemptFailure> {
        let (queue, created) = (&self.claim.queue, self.claim.created);
        let mut waiting = super::wait_in(&self.accessor, queue, created, seen);
        // The TTL is unknown until the first keepalive, so assume the shortest one.
        let mut due = Instant::now() + KEEP_ALIVE_MIN;
        let late = OptionFuture::from(until.map(sleep_until));
        tokio::pin!(late);
        let mut lapsed = self.accessor.until_lapsed();
        loop {
            tokio::select! {
                turn = waiting.turn() => return match turn {
                    Some(QueueWaitResult::Holds) => {
                        self.alive().await?;
                        Ok(self.accessor.highest())
                    }
                    Some(QueueWaitResult::Gone) => Err(self.lost().await),
                    None => self.time_out(None).await,
                },
                () = sleep_until(due) => {
                    due = Instant::now() + (self.alive().await? / 3).max(KEEP_ALIVE_MIN);
                }
                error = &mut lapsed => return Err(after_write(error).into()),
                Some(()) = &mut late => return self.time_out(None).await,
            }
        }
    }

    /// Ends the wait. An attempt that has become a holder succeeds, because other clients may have seen it as one.
    async fn time_out(&mut self, seen: Option<QueueSnapshot>) -> Result<Revision, AttemptFailure> {
        let withdrawal = self.claim.withdraw(seen, self.deadline()).await;
        match withdrawal.map_err(after_write)? {
            Withdrawal::Left { ahead } => {
                self.done = true;
                Err(AttemptFailure::Late { ahead })
            }
            Withdrawal::Holds(revision) => self.alive().await.map(|_| revision),
            Withdrawal::Gone => Err(self.lost().await),
        }
    }

    /// Removes the entry, before the caller refuses the request for a reason of its own.
    pub(crate) async fn abandon(mut self) -> Result<(), AttemptFailure> {
        if !self.done {
            let abandoned = self.claim.abandon(self.deadline()).await;
            abandoned.map_err(after_write)?;
            self.done = true;
        }
        Ok(())
    }

    /// Removes what remains of an attempt whose key or lease has ended, and returns the failure to report.
    async fn lost(&mut self) -> AttemptFailure {
        let (claim, deadline) = (&self.claim, self.deadline());
        let (key, created) = (&claim.key, claim.created);
        let removal = remove_lost(&claim.accessor, key, created, claim.own_lease, deadline);
        if let Err(error) = removal.await {
            return after_write(error).into();
        }
        self.done = true;
        AttemptFailure::Lost
    }

    /// Verifies and renews the attempt's lease, and returns its TTL.
    async fn alive(&mut self) -> Result<Duration, AttemptFailure> {
        match self.accessor.keep_alive(self.lease, self.deadline()).await {
            Ok(ttl) => Ok(ttl),
            Err(LeaseError::NotFound | LeaseError::Exists) => Err(self.lost().await),
            Err(LeaseError::Store(error)) => Err(after_write(error).into()),
        }
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.accessor.options().timeout
    }
}

/// Builds the transaction that adds an entry unless it exists. Both branches end by reading the entry and `queue`.
fn enter_steps(
    key: &Bytes,
    put: Put,
    grant_s: Option<u64>,
    queue: RangeRead,
    at_once: bool,
) -> TxnBuilder {
    let mut steps = TxnBuilder::new().if_created(key, 0);
    if let Some(ttl_s) = grant_s {
        steps = steps.grant(put.lease, ttl_s);
    }
    let steps = steps.put(key, put).read(key).range(queue.clone());
    // A waiter claims an existing entry with a touch. A request that does not wait leaves it to its waiters.
    let steps = match at_once {
        false => steps.otherwise().touch(key),
        true => steps.otherwise().read(key),
    };
    steps.read(key).range(queue)
}

fn no_lease(error: caucus_router::Error) -> AttemptFailure {
    match error.reason {
        caucus_router::Reason::LeaseNotFound => AttemptFailure::LeaseNotFound,
        _ => AttemptFailure::Store(error),
    }
}
