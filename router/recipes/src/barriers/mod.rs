//! Barriers. A single barrier blocks all waiters until it is opened. A double barrier lets a number of parties start
//! together and finish together.
//!
//! ```text
//!  /@barrier/name/closed        single barrier: exists while it is closed
//!  /@barrier/name/in/party      double barrier: one key per party that has entered
//!  /@barrier/name/ready         double barrier: exists from when enough parties have entered until all have left
//! ```
//!
//! The single `ready` key decides whether a round has started, so all parties agree even if one leaves at that moment.
//! Each party that finds enough parties up to itself tries to write it, once. The write requires enough parties,
//! and a party that times out leaves only while `ready` is missing, so a refused party never counts toward a round.

mod round;

use std::time::Duration;

use bytes::Bytes;
use caucus_access::{Accessor, Upkeep};
use caucus_api::ProblemKind;
use caucus_api::shard::compare::{Relation, Target};
use caucus_api::shard::{Compare, Item, Put, RangeRead, Ranged};
use caucus_api::txn::{TxnBuilder, below};
use caucus_metrics::BackgroundTask;
use caucus_ring::Revision;
use caucus_router::{Completion, IdempotencyKey, LeaseError, Listing, Outcome, Reason, Transacted};
use tokio::time::{Instant, sleep, timeout_at};

use self::round::EarlierParties;
use super::mirror::{Mirror, RangeChanges, prefix_range, scan_prefix};
use super::queue::{
    HeldEntry, followed_ahead, if_entry, remove_entry, remove_lost, wait_until_drained,
};
use super::{after_write, directory, key_in};

/// The `kind` segment of the recipe's directory.
const KIND: &str = "barrier";
/// The maximum number of parties of a double barrier.
pub const PARTIES_MAX: usize = 10_000;
/// The number of parties that an entering or leaving party reads. Among more, it relies on the router's follower.
const SAMPLE_PARTIES: u64 = 4;

/// The error of a barrier operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store request failed.
    #[error(transparent)]
    Store(#[from] caucus_router::Error),
    /// The wait timed out.
    #[error("{0}")]
    Late(&'static str),
    /// The party has left, but its wait for the other parties timed out.
    #[error("this party has left, but other parties have not left yet")]
    LeftEarly,
    /// The waiter's lease expired or was revoked.
    #[error("the lease has expired or was revoked")]
    Lost,
    /// A round has already started, and not all of its parties have left.
    #[error("a round has already started, and not all of its parties have left")]
    Begun,
    /// No party has this key and token.
    #[error("no party has this key and token")]
    NotIn,
}

/// The current state of a barrier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BarrierStatus {
    /// Whether the single barrier is closed.
    pub closed: bool,
    /// Whether the double barrier's round has started.
    pub ready: bool,
    /// The number of parties that have entered.
    pub parties: usize,
}

fn inside(barrier: &str, rest: &str) -> Bytes {
    key_in(KIND, barrier, &[rest])
}

/// Closes a single barrier. Does nothing if it is already closed.
pub async fn close(
    accessor: &Accessor,
    barrier: &str,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Revision, Error> {
    let closed = inside(barrier, "closed");
    let steps = TxnBuilder::new().if_created(&closed, 0);
    let steps = steps.put(&closed, Put::default());
    Ok(accessor.execute(steps, name, deadline).await?.store)
}

/// Opens a single barrier, which releases all waiters.
pub async fn open(
    accessor: &Accessor,
    barrier: &str,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Revision, Error> {
    let steps = TxnBuilder::new().remove(&inside(barrier, "closed"));
    Ok(accessor.execute(steps, name, deadline).await?.store)
}

/// Returns the status of a barrier.
pub async fn show(
    accessor: &Accessor,
    barrier: &str,
    deadline: Instant,
) -> Result<(BarrierStatus, Revision), Error> {
    let steps = TxnBuilder::new()
        .read(&inside(barrier, "closed"))
        .read(&inside(barrier, "ready"))
        .range(RangeRead {
            span: Some(below(&inside(barrier, "in/"))),
            count_only: true,
            ..RangeRead::default()
        });
    let mut done = accessor.execute(steps, None, deadline).await?;
    let status = BarrierStatus {
        closed: done.record(0).is_some(),
        ready: done.record(1).is_some(),
        parties: done.ranged(2).count as usize,
    };
    Ok((status, done.store))
}

/// Waits until a single barrier is open.
pub async fn wait(
    accessor: &Accessor,
    barrier: &str,
    until: Instant,
    deadline: Instant,
) -> Result<Revision, Error> {
    let closed = inside(barrier, "closed");
    let mut mirror = Mirror::open(accessor, &closed, deadline).await?;
    let mut lapsed = accessor.until_lapsed();
    while mirror.keys().contains_key(&closed) {
        let changed = tokio::select! {
            biased;
            error = &mut lapsed => return Err(error.into()),
            changed = timeout_at(until, mirror.next()) => changed,
        };
        changed.map_err(|_| Error::Late("the barrier is closed"))??;
    }
    Ok(mirror.revision())
}

/// Enters a double barrier and waits until `parties` have entered. A caller that gives up leaves again. Retries with
/// the same idempotency key enter only once.
pub async fn enter(
    accessor: &Accessor,
    barrier: &str,
    (parties, ttl_s): (usize, u64),
    name: Option<IdempotencyKey>,
    until: Instant,
    deadline: Instant,
) -> Result<HeldEntry, Error> {
    let (accessor, barrier) = (accessor.clone(), barrier.to_owned());
    let adding = async move { add_party(&accessor, &barrier, ttl_s, name, deadline).await };
    let (mut party, may_be_replayed) = Completion::new(adding).await?;
    let waited = async {
        if may_be_replayed {
            party.take_over(deadline).await?;
        }
        party.wait_for_others(parties, ttl_s, until, deadline).await
    };
    let waited = waited.await;
    // Only a failure of the store leaves the cleanup to the guard.
    party.stays |= !matches!(waited, Err(Error::Store(_)));
    Ok(HeldEntry {
        key: party.key.clone(),
        token: party.created,
        lease: party.lease,
        revision: waited.map_err(Error::after_write)?,
    })
}

/// Writes the key of a party. Also returns whether an earlier request may have written it.
async fn add_party(
    accessor: &Accessor,
    barrier: &str,
    ttl_s: u64,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<(Party, bool), Error> {
    let place = directory(KIND, barrier);
    let lease = accessor.draw_for_key(&place, name, deadline).await?;
    let key = inside(barrier, &format!("in/{lease:016x}"));
    let ready = inside(barrier, "ready");
    let put = Put {
        lease,
        ..Put::default()
    };
    let go_in = TxnBuilder::new()
        .if_created(&ready, 0)
        .grant(lease, ttl_s)
        .put(&key, put);
    // Clean up a finished round first, because the idempotency key allows only one attempt to enter.
    let steps = TxnBuilder::new().read(&ready);
    let mut begun = accessor.execute(steps, None, deadline).await?;
    if begun.record(0).is_some() {
        reset_if_empty(accessor, barrier, deadline).await?;
    }
    let done = accessor.execute(go_in, name, deadline).await?;
    if !done.held {
        return Err(Error::Begun);
    }
    if done.problem.is_some() {
        // An earlier try of this request granted the lease.
        return Err(Error::Lost);
    }
    let party = Party {
        accessor: accessor.clone(),
        barrier: barrier.to_owned(),
        place,
        key,
        lease,
        created: done.revision.0,
        modified: done.revision.0,
        // A retry may be waiting on the same entry. If none is, the lease expires.
        stays: name.is_some(),
    };
    Ok((party, done.may_be_replayed))
}

impl Error {
    fn after_write(self) -> Error {
        match self {
            Error::Store(error) => Error::Store(after_write(error)),
            refusal => refusal,
        }
    }
}

/// Resets the barrier for the next round if all parties have left. Returns whether they had.
async fn reset_if_empty(
    accessor: &Accessor,
    barrier: &str,
    deadline: Instant,
) -> Result<bool, caucus_router::Error> {
    let steps = TxnBuilder::new().if_none(&inside(barrier, "in/"));
    let steps = steps.remove(&inside(barrier, "ready"));
    Ok(accessor.execute(steps, None, deadline).await?.held)
}

/// A guard that revokes the party's lease on drop, unless `stays` is set.
struct Party {
    accessor: Accessor,
    barrier: String,
    /// The barrier's directory.
    place: Bytes,
    key: Bytes,
    lease: u64,
    created: u64,
    /// The key's mod revision after this request's last write. Only the request that wrote last may remove the key.
    modified: u64,
    stays: bool,
}

impl Drop for Party {
    fn drop(&mut self) {
        if !self.stays {
            let (accessor, lease) = (self.accessor.as_system(), self.lease);
            let barrier = std::mem::take(&mut self.barrier);
            drop(Completion::new(async move {
                let deadline = Instant::now() + accessor.options().timeout;
                // If this fails, the lease expires.
                _ = accessor.revoke(lease, deadline).await;
                // The party may have been the last of a round. If this fails, the next party resets the barrier.
                if let Err(error) = reset_if_empty(&accessor, &barrier, deadline).await {
                    BackgroundTask::Cleanup.retries(error);
                }
            }));
        }
    }
}

impl Party {
    fn under(&self, rest: &str) -> Bytes {
        [&self.place[..], rest.as_bytes()].concat().into()
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.accessor.options().timeout
    }

    /// Claims the key of an earlier request with the same idempotency key, whose timeout then no longer removes it.
    async fn take_over(&mut self, deadline: Instant) -> Result<(), Error> {
        let steps = TxnBuilder::new().if_created(&self.key, self.created);
        let touch = steps.touch(&self.key);
        let touched = self.accessor.execute(touch, None, deadline).await?;
        if !touched.held || touched.problem.is_some() {
            return Err(self.lost().await);
        }
        self.modified = touched.revision.0;
        Ok(())
    }

    async fn wait_for_others(
        &self,
        parties: usize,
        ttl_s: u64,
        until: Instant,
        deadline: Instant,
    ) -> Result<Revision, Error> {
        // In a crowd, the reads of the wait can outlast a short TTL.
        let renewals = async {
            loop {
                sleep(Duration::from_secs(ttl_s) / 3).await;
                if let Err(error) = self.alive().await {
                    break error;
                }
            }
        };
        let started = tokio::select! {
            biased;
            started = self.await_round(parties, until, deadline) => started?,
            error = renewals => return Err(error),
            error = self.accessor.until_lapsed() => return Err(error.into()),
        };
        match started {
            Some(revision) => self.alive().await.map(|()| revision),
            None => self.time_out().await,
        }
    }

    /// Returns a revision at which the round has started, or `None` at `until`.
    async fn await_round(
        &self,
        parties: usize,
        until: Instant,
        deadline: Instant,
    ) -> Result<Option<Revision>, Error> {
        let (system, ready) = (self.accessor.as_system(), self.under("ready"));
        // A watch on all parties would be quadratic. Only one of the two watches counts toward the user's limit.
        let after = self.accessor.granted(deadline).await?;
        let mut round = RangeChanges::of_key(&self.accessor, &ready, after, deadline).await?;
        let mut own = RangeChanges::of_key(&system, &self.key, after, deadline).await?;
        // Without this party's key, `ready` would belong to a round that has not counted the party.
        let read_ready = TxnBuilder::new()
            .if_created(&self.key, self.created)
            .read(&ready);
        let steps = read_ready.clone().range(RangeRead {
            span: Some(below(&self.under("in/"))),
            limit: SAMPLE_PARTIES,
            keys_only: true,
            uncounted: true,
            ..RangeRead::default()
        });
        let mut found = self.accessor.execute(steps, None, deadline).await?;
        let mut started = found.record(0);
        // A position never rises, so only a later party can complete a round that this attempt does not start.
        if found.held && started.is_none() && self.position(found.ranged(1)).await? >= parties {
            self.start_round(parties).await?;
        }
        while found.held && started.is_none() {
            let changed = tokio::select! {
                changed = round.next() => changed,
                changed = own.next() => changed,
                () = tokio::time::sleep_until(until) => return Ok(None),
            };
            changed?;
            // The two watches are not ordered, so one read decides.
            found = system
                .execute(read_ready.clone(), None, self.deadline())
                .await?;
            started = found.record(0);
        }
        let Some(started) = started else {
            return Err(self.lost().await);
        };
        Ok(Some(after.max(Revision(started.create_revision))))
    }

    /// Returns the number of parties up to this one, at some revision since it entered.
    async fn position(&self, sample: Ranged) -> Result<usize, Error> {
        let (entered, revisions) = (self.under("in/"), (self.created, self.modified));
        let mut position = 0;
        let count = |item: Item| {
            let created = item.record.map_or(0, |record| record.create_revision);
            position += usize::from(created <= self.created);
        };
        if !sample.more {
            sample.items.into_iter().for_each(count);
        } else if let Some(ahead) = followed_ahead(&self.accessor, &entered, revisions).await {
            return Ok(ahead + 1);
        } else {
            scan_prefix(&self.accessor, &entered, self.deadline(), count).await?;
        }
        Ok(position)
    }

    /// Writes `ready`, unless too few parties remain.
    async fn start_round(&self, parties: usize) -> Result<(), Error> {
        let ready = self.under("ready");
        let steps = TxnBuilder::new().if_created(&ready, 0);
        let mut txn = steps.put(&ready, Put::default()).build();
        txn.compares.push(Compare {
            span: Some(below(&self.under("in/"))),
            relation: Relation::Greater as i32,
            target: Some(Target::Count((parties as u64).saturating_sub(1))),
        });
        let accessor = self.accessor.exempt_from_quotas();
        let transacted = accessor.txn(txn, None, self.deadline()).await;
        transacted.or_else(Transacted::revision_only)?;
        Ok(())
    }

    /// Leaves the barrier. If the round has started, it counted this party, and the request succeeds instead.
    async fn time_out(&self) -> Result<Revision, Error> {
        let (system, ready) = (self.accessor.as_system(), self.under("ready"));
        let guard = TxnBuilder::new().if_changed(&self.key, self.modified);
        let (guard, entry) = (guard.if_created(&ready, 0), (&self.key, Some(self.lease)));
        let removed = remove_entry(&system, guard, entry, None, self.deadline()).await?;
        if removed.is_none() {
            let steps = TxnBuilder::new().if_created(&self.key, self.created);
            let steps = steps.read(&ready);
            let mut found = system.execute(steps, None, self.deadline()).await?;
            if !found.held {
                return Err(self.lost().await);
            }
            if found.record(0).is_some() {
                return self.alive().await.map(|()| found.store);
            }
        }
        Err(Error::Late("too few parties have entered"))
    }

    async fn alive(&self) -> Result<(), Error> {
        match self.accessor.keep_alive(self.lease, self.deadline()).await {
            Ok(_) => Ok(()),
            Err(LeaseError::NotFound | LeaseError::Exists) => Err(self.lost().await),
            Err(LeaseError::Store(error)) => Err(error.into()),
        }
    }

    /// Removes what remains of a party whose key or lease has ended, and returns the error to report.
    async fn lost(&self) -> Error {
        let (system, deadline) = (self.accessor.as_system(), self.deadline());
        let removal = remove_lost(&system, &self.key, self.created, Some(self.lease), deadline);
        removal.await.map_or_else(Error::Store, |()| Error::Lost)
    }
}

/// Leaves a double barrier and waits until all other parties have left.
pub async fn leave(
    accessor: &Accessor,
    barrier: &str,
    (key, token): (&Bytes, u64),
    until: Instant,
    deadline: Instant,
) -> Result<Revision, Error> {
    let accessor = &accessor.for_upkeep(Upkeep::Release);
    let (own_frontend, name, own_key) = (accessor.clone(), barrier.to_owned(), key.clone());
    let leaving = async move {
        let left = remove_party(&own_frontend, &name, (&own_key, token), deadline).await?;
        let reset = Completion::new(async move {
            // The wait may have outlasted the request's deadline.
            let deadline = Instant::now() + own_frontend.options().timeout;
            reset_if_empty(&own_frontend, &name, deadline).await
        });
        Ok::<_, Error>((left, reset))
    };
    let (left, reset) = Completion::new(leaving).await?;
    let finished = finish_round(accessor, barrier, (key, left), until, deadline).await;
    let revision = finished.map_err(Error::after_write)?;
    reset.await.map_err(after_write)?;
    Ok(revision)
}

/// Removes a party's key and its lease, and returns the revision of the removal.
async fn remove_party(
    accessor: &Accessor,
    barrier: &str,
    (key, token): (&Bytes, u64),
    deadline: Instant,
) -> Result<u64, Error> {
    let parties = inside(barrier, "in/");
    let lease = key.strip_prefix(&parties[..]).and_then(|party| {
        let party = std::str::from_utf8(party).ok()?;
        u64::from_str_radix(party, 16).ok()
    });
    let lease = lease.ok_or(Error::NotIn)?;
    let steps = if_entry(key, token).remove(key).drop(lease);
    let mut done = accessor.execute(steps, None, deadline).await?;
    if let Some(ProblemKind::LeaseHasKeys) = done.problem.map(|problem| problem.kind()) {
        let steps = if_entry(key, token).remove(key);
        done = accessor.execute(steps, None, deadline).await?;
        if done.held {
            accessor.revoke_released(lease, deadline).await?;
        }
    }
    if !done.held || done.problem.is_some() {
        return Err(Error::NotIn);
    }
    Ok(done.revision.0)
}

/// Waits until the parties that had entered before revision `left` have left too.
async fn finish_round(
    accessor: &Accessor,
    barrier: &str,
    (key, left): (&Bytes, u64),
    until: Instant,
    deadline: Instant,
) -> Result<Revision, Error> {
    let prefix = inside(barrier, "in/");
    let (start, end) = prefix_range(&prefix);
    let listing = Listing {
        start,
        end,
        limit: SAMPLE_PARTIES as usize,
        ..Listing::default()
    };
    let sample = Box::pin(accessor.list(&listing, Revision(0), deadline)).await?;
    let is_earlier = |item: &Item| {
        item.record
            .as_ref()
            .is_some_and(|it| it.create_revision < left)
    };
    // Only a round that is known to continue uses the follower, so a wait of zero never misses the end of a round.
    if sample.next.is_none() || !sample.items.iter().any(is_earlier) {
        return watch_parties(accessor, &prefix, left, until, deadline).await;
    }
    // This watch counts toward the user's limit, and ends when the user loses the permission.
    let after = accessor.granted(deadline).await?;
    let mut own = RangeChanges::of_key(accessor, key, after, deadline).await?;
    let mut drained = wait_until_drained(accessor, &prefix, left);
    let mut lapsed = accessor.until_lapsed();
    loop {
        tokio::select! {
            biased;
            error = &mut lapsed => return Err(error.into()),
            revision = drained.turn() => return revision.ok_or_else(stopping),
            changed = own.next() => drop(changed?),
            () = tokio::time::sleep_until(until) => return Err(Error::LeftEarly),
        }
    }
}

fn stopping() -> Error {
    Error::Store(caucus_router::Error {
        reason: Reason::Unavailable("the node is stopping".to_owned()),
        outcome: Outcome::Read,
    })
}

/// Like [`finish_round`], with the request's own scan and watch of all parties.
async fn watch_parties(
    accessor: &Accessor,
    prefix: &Bytes,
    left: u64,
    until: Instant,
    deadline: Instant,
) -> Result<Revision, Error> {
    // A party that entered later belongs to the next round. That round can already have started, if others saw this one
    // finish first.
    let mut parties = EarlierParties::before(left);
    let visit = |item: Item| parties.load(&item.key, &item.record.unwrap_or_default());
    let (mut revision, mut changes) =
        RangeChanges::after_scan(accessor, prefix, deadline, visit).await?;
    let mut lapsed = accessor.until_lapsed();
    while !parties.is_empty() {
        let changed = tokio::select! {
            biased;
            error = &mut lapsed => return Err(error.into()),
            changed = timeout_at(until, changes.next()) => changed,
        };
        let (at, events) = changed.map_err(|_| Error::LeftEarly)??;
        revision = at;
        for event in events {
            parties.apply(&event.key, event.record.as_ref());
        }
    }
    Ok(revision)
}
