//! An attempt at a turn: into the queue with a key that a lease keeps, wait, and out again.

use std::time::Duration;

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::ProblemKind;
use caucus_api::shard::{Item, Put, RangeRead};
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::Revision;
use caucus_router::{IdempotencyKey, LeaseError};
use tokio::time::{Instant, sleep_until};

use super::{Line, Queue, Seen, Turn};

/// A lease is kept alive no more often than this while its owner waits.
const KEEP_ALIVE_MIN: Duration = Duration::from_millis(300);

/// The format level from which on a queue is read by who answers alone ([`RangeRead::aside`]).
const ASIDE_LEVEL: u32 = 5;

/// Entries that are read where the queue is followed: one's own, and one of another to know what it is used for.
const SAMPLE: u64 = 2;

/// An entry of a queue.
#[derive(Debug)]
pub struct Entry {
    /// The key of the entry.
    pub key: Bytes,
    /// Names the lease.
    pub put: Put,
    /// The lease is granted with the entry, for so many seconds, and ends with it.
    pub grant_s: Option<u64>,
}

/// An attempt that isn't the caller's yet: whoever goes away before that leaves the queue, unless another request has
/// found the attempt meanwhile. One that was found stays whatever becomes of this request: the one that made it may have
/// been told that it has its turn.
#[derive(Debug)]
pub struct Attempt {
    router: Frontend,
    /// The key of its entry.
    pub key: Bytes,
    /// The create revision of its entry.
    pub created: u64,
    /// Its revision as this request left it.
    modified: u64,
    /// The text of the entry; of one that was there already, what it said then.
    pub value: Bytes,
    pub(crate) lease: u64,
    own_lease: bool,
    /// It stood there before this request.
    found: bool,
    /// Named by the client, so it may be of an earlier try.
    named: bool,
    /// It is the caller's, or has gone.
    done: bool,
}

/// A turn that is the caller's: a lock that is held, or the lead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// The key of the entry.
    pub key: Bytes,
    /// Its create revision: the fencing token.
    pub token: u64,
    /// The lease that keeps it.
    pub lease: u64,
    /// The store's revision.
    pub revision: Revision,
}

/// A reason for an attempt to have no turn.
#[derive(Debug, thiserror::Error)]
pub enum Ended {
    /// The store gave up.
    #[error(transparent)]
    Store(#[from] caucus_router::Error),
    /// There is no such lease.
    #[error("there is no such lease")]
    LeaseNotFound,
    /// The lease of the attempt ended, or somebody removed it.
    #[error("the lease of the attempt has ended, or it was removed")]
    Lost,
    /// Others have it, and went on to as long as the caller waited.
    #[error("others have it; {ahead} came before")]
    Late {
        /// Their number.
        ahead: usize,
    },
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        let (router, key) = (self.router.clone(), self.key.clone());
        let steps = TxnBuilder::new()
            .if_changed(&key, self.modified)
            .remove(&key);
        let own_lease = Some(self.lease).filter(|_| self.own_lease);
        tokio::spawn(async move {
            let deadline = Instant::now() + router.options().timeout;
            // If this fails its lease ends it.
            _ = leave(&router, steps, own_lease, deadline).await;
        });
    }
}

impl Attempt {
    /// Puts an entry into a queue, unless it is there already; and what of the queue has to be known. Who will
    /// wait needs no more than its own entry where this router follows the queue: with all of it, many that wait
    /// would read it as often as they are many. `at_once`: nobody will wait.
    pub async fn enter(
        router: &Frontend,
        queue: &Queue,
        entry: Entry,
        at_once: bool,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<(Attempt, Seen), Ended> {
        let whole = at_once || !super::follows(router, queue);
        let some = RangeRead {
            span: Some(below(&queue.prefix)),
            limit: if whole { 0 } else { SAMPLE },
            uncounted: true,
            aside: router
                .map()
                .is_some_and(|map| map.under_way().level >= ASIDE_LEVEL),
            ..RangeRead::default()
        };
        let Entry { key, put, grant_s } = entry;
        let lease = put.lease;
        let mut steps = TxnBuilder::new().if_created(&key, 0);
        if let Some(ttl_s) = grant_s {
            steps = steps.grant(lease, ttl_s);
        }
        let steps = steps.put(&key, put).read(&key).range(some.clone());
        // Whoever made it doesn't remove it any more.
        let steps = steps.otherwise().touch(&key).read(&key).range(some);
        let done = router.execute(steps, name, deadline);
        let mut done = done.await.map_err(no_lease)?;
        match done.problem.map(|problem| problem.kind()) {
            None => {}
            Some(ProblemKind::LeaseNotFound | ProblemKind::LeaseNotOpen) => {
                return Err(Ended::LeaseNotFound);
            }
            // The attempt of this very request, by an earlier try of the client, which has ended.
            Some(_) => return Err(Ended::Lost),
        }
        let at = 1 + usize::from(done.held && grant_s.is_some());
        let mine = done.record(at).ok_or(Ended::Lost)?;
        let others = done.ranged(at + 1);
        let seen = Seen {
            revision: done.revision,
            // It may have been too much to be told.
            whole: whole && !others.more,
            items: others.items,
        };
        let mut attempt = Attempt {
            router: router.clone(),
            key,
            created: mine.create_revision,
            modified: mine.mod_revision,
            value: mine.value,
            lease,
            own_lease: grant_s.is_some(),
            found: !done.held,
            named: name.is_some(),
            done: !done.held,
        };
        if done.held && done.may_be_replayed {
            attempt.take_over(deadline).await?;
        }
        Ok((attempt, seen))
    }

    /// Takes the entry over from an earlier request with the same idempotency key. That request may still be open on a frozen
    /// node, and would remove the entry on noticing that its client has left, even if the entry holds the turn by then.
    async fn take_over(&mut self, deadline: Instant) -> Result<(), Ended> {
        // A failure here must not remove the entry: the earlier request may have returned it as held.
        self.done = true;
        let steps = TxnBuilder::new().if_created(&self.key, self.created);
        let touched = self
            .router
            .execute(steps.touch(&self.key), None, deadline)
            .await?;
        if !touched.held || touched.problem.is_some() {
            return Err(Ended::Lost);
        }
        (self.modified, self.done) = (touched.revision.0, false);
        Ok(())
    }

    /// Waits for the attempt's turn and keeps its lease alive meanwhile. When this says that it has come, the
    /// lease was alive then, or after. The store's revision.
    pub async fn wait(
        &mut self,
        queue: &Queue,
        seen: Seen,
        until: Option<Instant>,
    ) -> Result<Revision, Ended> {
        let revision = seen.revision;
        let seen = Some(seen).filter(|seen| seen.whole);
        let ahead = seen.as_ref().map(|seen| ahead(&seen.items, self.created));
        if let Some(seen) = &seen {
            if Line::of(queue.share, &seen.items).holds(self.created) {
                // The lease may have ended since.
                if self.named || self.found {
                    self.alive().await?;
                }
                return Ok(revision);
            }
            if until.is_some_and(|until| until <= Instant::now()) {
                return Err(self.late(queue, ahead).await);
            }
        }
        let mut waiting = super::wait_in(&self.router, queue, self.created, seen);
        // How long the lease lives is known once it has been kept alive; until then, as if it were the shortest.
        let mut due = Instant::now() + KEEP_ALIVE_MIN;
        let late = async {
            match until {
                Some(until) => sleep_until(until).await,
                None => std::future::pending().await,
            }
        };
        tokio::pin!(late);
        loop {
            tokio::select! {
                turn = waiting.turn() => return match turn {
                    Some(Turn::Holds) => {
                        self.alive().await?;
                        Ok(self.router.highest())
                    }
                    Some(Turn::Gone) => {
                        self.done = !self.own_lease;
                        Err(Ended::Lost)
                    }
                    None => Err(self.late(queue, ahead).await),
                },
                () = sleep_until(due) => {
                    due = Instant::now() + (self.alive().await? / 3).max(KEEP_ALIVE_MIN);
                }
                () = &mut late => return Err(self.late(queue, ahead).await),
            }
        }
    }

    /// The attempts that came before, where that isn't known as those there are now.
    async fn late(&self, queue: &Queue, ahead: Option<usize>) -> Ended {
        if let Some(ahead) = ahead {
            return Ended::Late { ahead };
        }
        let deadline = Instant::now() + self.router.options().timeout;
        match read(&self.router, queue, deadline).await {
            Ok(seen) => Ended::Late {
                ahead: self::ahead(&seen.items, self.created),
            },
            Err(error) => Ended::Store(error),
        }
    }

    /// From now on it is the caller's, who is told of it as of `revision`.
    pub fn keep(mut self, revision: Revision) -> Held {
        self.done = true;
        Held {
            key: self.key.clone(),
            token: self.created,
            lease: self.lease,
            revision,
        }
    }

    /// Shows that the attempt's lease is alive, and prolongs it.
    async fn alive(&mut self) -> Result<Duration, Ended> {
        let deadline = Instant::now() + self.router.options().timeout;
        match self.router.keep_alive(self.lease, deadline).await {
            Ok(ttl) => Ok(ttl),
            Err(LeaseError::NotFound | LeaseError::Exists) => {
                self.done = true;
                Err(Ended::Lost)
            }
            Err(LeaseError::Store(error)) => Err(Ended::Store(error)),
        }
    }
}

/// Gives a turn back, or leaves the queue; `None`: nobody stood there. A lease that was granted with the entry
/// ends with it, and with that all keys that were attached to it since.
pub(crate) async fn give_back(
    router: &Frontend,
    key: &Bytes,
    created: u64,
    own_lease: Option<u64>,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Option<Revision>, caucus_router::Error> {
    let mut steps = TxnBuilder::new().if_created(key, created).remove(key);
    if let Some(lease) = own_lease {
        steps = steps.drop(lease);
    }
    let done = router.execute(steps, name, deadline).await?;
    match done.problem {
        None => Ok(done.held.then_some(done.store)),
        // Other keys are attached to it.
        Some(_) => {
            let steps = TxnBuilder::new().if_created(key, created).remove(key);
            leave(router, steps, own_lease, deadline).await
        }
    }
}

/// Removes an attempt by these steps, and its lease if that is its own; the store's revision, or `None` if it isn't
/// there as they want it.
async fn leave(
    router: &Frontend,
    steps: TxnBuilder,
    own_lease: Option<u64>,
    deadline: Instant,
) -> Result<Option<Revision>, caucus_router::Error> {
    let done = router.execute(steps, None, deadline).await?;
    if let Some(lease) = own_lease.filter(|_| done.held) {
        router.revoke_released(lease, deadline).await?;
    }
    Ok(done.held.then_some(done.store))
}

/// All of a queue.
async fn read(
    router: &Frontend,
    queue: &Queue,
    deadline: Instant,
) -> Result<Seen, caucus_router::Error> {
    let all = RangeRead {
        span: Some(below(&queue.prefix)),
        uncounted: true,
        ..RangeRead::default()
    };
    let mut done = router
        .execute(TxnBuilder::new().range(all), None, deadline)
        .await?;
    Ok(Seen {
        revision: done.revision,
        items: done.ranged(0).items,
        whole: true,
    })
}

fn no_lease(error: caucus_router::Error) -> Ended {
    match error.reason {
        caucus_router::Reason::LeaseNotFound => Ended::LeaseNotFound,
        _ => Ended::Store(error),
    }
}

fn ahead(items: &[Item], created: u64) -> usize {
    let created_before = |item: &&Item| {
        let record = item.record.as_ref();
        record.is_some_and(|record| record.create_revision < created)
    };
    items.iter().filter(created_before).count()
}
