//! The lock queue: the writes of one group that wait for cross-group transactions (shard/protocols/transactions.md).
//!
//! A waiting write has no revision and no log entry. When a lock is released, the queue passes on all writes that take no
//! lock, and the first Prepare on each key. The queue's view of the locks may lag behind the log, which is authoritative.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use caucus_api::Failure;
use caucus_api::shard::Write;
use caucus_state::{Holder, MovingKeys};
use caucus_sync::watch;
use prost::Message;
use tokio::time::{Duration, Instant, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::batch_order::{ClaimedKeys, arrange};
use super::contention::ContentionTable;
use super::places::{PlaceAssigner, classify};
use super::reservations::{KeyReservations, LockObstacle};
use super::waiters::Waiters;
use crate::failure::{blocked_by_transaction, too_many_blocked};
use crate::replica::LocalReplica;
use crate::txn::CONFLICT_PAUSE;
use crate::write::job::{KEY_ORDERED, Step, WriteJob};

/// The maximum number of writes per group that wait for locks. As many again may wait to end leases.
const WAITING_MAX: usize = 4096;

/// The waiting writes of one group.
pub(crate) struct LockQueue {
    replica: Arc<LocalReplica>,
    contention: Arc<ContentionTable>,
    waiting: Waiters,
    /// Each scan of the queue rebuilds the reservations in the order of places.
    reservations: KeyReservations,
    places: PlaceAssigner,
    /// No waiting write has an earlier deadline.
    deadline: Option<Instant>,
    /// The keys that in-flight entries will lock, oldest first. The token is cancelled when the entry has a result.
    in_flight: VecDeque<(ClaimedKeys, CancellationToken)>,
    lock_changes: watch::Receiver<u64>,
    /// Whether a waiting write may have become able to proceed.
    is_changed: bool,
    /// Whether a Prepare was released for the batch that is being gathered.
    has_released: bool,
}

/// The action for a write, given the current locks.
enum LockDecision {
    Proceed,
    /// The write waits, and reserves its keys.
    Wait(LockObstacle),
    /// The write waits for the reservation of an earlier write.
    Yield,
    /// Waiting could cause a deadlock, so the write's transaction restarts.
    Abort,
}

impl LockQueue {
    pub(crate) fn new(
        replica: Arc<LocalReplica>,
        contention: Arc<ContentionTable>,
        reservation_timeout: Duration,
    ) -> LockQueue {
        LockQueue {
            lock_changes: replica.published.prepared().watch(),
            replica,
            contention,
            waiting: Waiters::default(),
            reservations: KeyReservations::new(reservation_timeout),
            places: PlaceAssigner::default(),
            deadline: None,
            in_flight: VecDeque::new(),
            is_changed: false,
            has_released: false,
        }
    }

    /// Orders a batch, and keeps the writes that a lock would reject. The caller holds the returned guard until the
    /// batch's entry has a result.
    pub(super) fn admit(&mut self, jobs: &mut Vec<WriteJob>) -> Option<DropGuard> {
        // A released Prepare may have failed before it reached this batch. Nothing else would then release the next one.
        self.is_changed |= std::mem::take(&mut self.has_released);
        self.remove_finished_entries();
        self.apply_freeze_gate(jobs);
        if !self.in_flight.is_empty() || !self.replica.published.prepared().is_empty() {
            let admitted = Vec::with_capacity(jobs.len());
            for job in std::mem::replace(jobs, admitted) {
                // A write that has been released precedes the remaining waiters.
                match self.decide(&job, job.queue_place.is_none()) {
                    LockDecision::Proceed => jobs.push(job),
                    LockDecision::Wait(obstacle) => self.enqueue(job, Some(obstacle)),
                    LockDecision::Yield => self.enqueue(job, None),
                    LockDecision::Abort => self.abort(job),
                }
            }
        }
        // A blocked Prepare has a place by now, which its retry keeps. An ended one must not claim keys below.
        self.remove_ended_attempts(jobs);
        let (claimed, later) = arrange(jobs);
        for job in later {
            self.enqueue(job, Some(LockObstacle::Entry));
        }
        jobs.iter().for_each(|job| self.record_wait(job));
        let finished = (!claimed.is_empty()).then(CancellationToken::new)?;
        self.in_flight.push_back((claimed, finished.clone()));
        Some(finished.drop_guard())
    }

    /// Rejects the writes that would delay a gated freeze, as the freeze itself would. The move waits for ending leases, so
    /// their deletions pass.
    fn apply_freeze_gate(&self, jobs: &mut Vec<WriteJob>) {
        let Some(vnodes) = self.replica.freeze_gate.closed() else {
            return;
        };
        let view = self.replica.published.view();
        let Some(routing) = &view.scope.routing else {
            return;
        };
        let vnodes = &*vnodes;
        let moving = MovingKeys { vnodes, routing };
        let is_rejected = |job: &mut WriteJob| {
            // The write was validated on arrival.
            let write = Write::decode(job.encoded.clone()).unwrap_or_default();
            let (_, ends_lease) = classify(&write);
            !ends_lease && moving.are_delayed_by(&write)
        };
        for job in jobs.extract_if(.., is_rejected) {
            job.caller.fail(Failure::Moved { epoch: 0 });
        }
    }

    /// Appends the writes that can proceed to `ready`, and fails those whose deadline has passed. Scans the queue only
    /// if something has changed.
    pub(super) fn release(&mut self, ready: &mut VecDeque<WriteJob>) {
        if self.waiting.is_empty() {
            return self.clear_reservations();
        }
        self.remove_finished_entries();
        self.is_changed |= self.lock_changes.borrow_and_update().has_changed();
        let now = Instant::now();
        if !std::mem::take(&mut self.is_changed) && self.next_timer().is_some_and(|at| at > now) {
            return;
        }
        let mut waiting = std::mem::take(&mut self.waiting);
        if self.deadline.is_some_and(|at| at <= now) {
            let (expired, next) = waiting.remove_expired(now);
            self.deadline = next;
            for job in expired {
                self.record_wait(&job);
                // A coordinator would repeat its Prepare after any other failure.
                match job.joined_attempt() {
                    Some(_) => job.caller.fail(Failure::Deadline { unknown: false }),
                    None => job.caller.fail(blocked_by_transaction()),
                }
            }
        }
        let mut claimed = ClaimedKeys::default();
        self.clear_reservations();
        let leaving = waiting.remove_first(|lane| {
            let prepared = self.replica.published.prepared();
            if let Some(holder) = prepared.conflicting_holder(&lane.first().keys) {
                lane.promote(holder.attempt);
            }
            let job = lane.first();
            let obstacle = match self.decide(job, true) {
                LockDecision::Proceed if !job.is_prepare() || claimed.claim(job) => {
                    return Some(true);
                }
                LockDecision::Proceed => LockObstacle::Entry,
                LockDecision::Wait(obstacle) => obstacle,
                LockDecision::Yield => return None,
                LockDecision::Abort => return Some(false),
            };
            self.reservations.add(job, obstacle, now);
            None
        });
        for (job, proceeds) in leaving {
            self.has_released |= proceeds && job.is_prepare();
            match proceeds {
                true => ready.push_back(job),
                false => self.abort(job),
            }
        }
        self.deadline = self.deadline.filter(|_| !waiting.is_empty());
        self.waiting = waiting;
    }

    /// Removes all waiting writes.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = WriteJob> + '_ {
        self.deadline = None;
        self.waiting.drain()
    }

    /// Completes when [`release`](Self::release) may have work to do.
    pub(super) async fn changed(&mut self) {
        let Some(deadline) = self.next_timer() else {
            return std::future::pending().await;
        };
        let entry_finished = async {
            match self.in_flight.front() {
                Some((_, finished)) => finished.cancelled().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = self.lock_changes.changed() => {}
            () = entry_finished => {}
            () = sleep_until(deadline) => {}
        }
        self.is_changed = true;
    }

    /// Returns the time at which a wait or a reservation expires, if any write waits.
    fn next_timer(&self) -> Option<Instant> {
        let deadline = self.deadline?;
        Some(deadline.min(self.reservations.expiry().unwrap_or(deadline)))
    }

    fn clear_reservations(&mut self) {
        let prepared = self.replica.published.prepared();
        self.reservations
            .clear(|attempt| prepared.get(attempt).is_some());
    }

    /// Rejects the Prepares of the attempts that a batch ends, in the batch and in the queue. No coordinator would release
    /// their locks, which would block the queue until recovery does.
    fn remove_ended_attempts(&mut self, batch: &mut Vec<WriteJob>) {
        let ended = BTreeSet::from_iter(batch.iter().filter_map(WriteJob::ended_attempt));
        if ended.is_empty() {
            return;
        }
        let has_ended = |job: &WriteJob| job.joined_attempt().is_some_and(|it| ended.contains(&it));
        for job in batch.extract_if(.., |job| has_ended(job)) {
            job.caller.fail(Failure::Conflict);
        }
        for job in self.waiting.remove_matching(has_ended) {
            self.is_changed = true;
            job.caller.fail(Failure::Conflict);
        }
        self.deadline = self.deadline.filter(|_| !self.waiting.is_empty());
    }

    fn remove_finished_entries(&mut self) {
        let before = self.in_flight.len();
        self.in_flight
            .retain(|(_, finished)| !finished.is_cancelled());
        self.is_changed |= self.in_flight.len() < before;
    }

    /// `is_last` states that all current reservations belong to earlier writes.
    fn decide(&self, job: &WriteJob, is_last: bool) -> LockDecision {
        let own = self.obstacle(job);
        let yields = is_last && job.is_prepare();
        let Some(obstacle) = own.or_else(|| yields.then(|| self.reservations.obstacle(job))?)
        else {
            return LockDecision::Proceed;
        };
        let prepared = self.replica.published.prepared();
        let is_holder = |attempt| match own {
            Some(LockObstacle::Holder(holder)) => holder.attempt == attempt,
            Some(LockObstacle::Entry) => false,
            None => prepared.get(attempt).is_some(),
        };
        // A repeated Prepare already has its locks, and must get its vote again.
        if job.joined_attempt().is_some_and(is_holder) {
            return LockDecision::Proceed;
        }
        match obstacle {
            LockObstacle::Holder(holder) if !self.may_wait(job, holder) => LockDecision::Abort,
            // An entry always finishes, so a wait for it cannot cause a deadlock.
            LockObstacle::Holder(_) | LockObstacle::Entry => {
                own.map_or(LockDecision::Yield, LockDecision::Wait)
            }
        }
    }

    fn obstacle(&self, job: &WriteJob) -> Option<LockObstacle> {
        let prepared = self.replica.published.prepared();
        if let Some(holder) = prepared.conflicting_holder(&job.keys) {
            return Some(LockObstacle::Holder(holder));
        }
        let is_claimed = self.in_flight.iter().any(|(keys, _)| keys.blocks(job));
        is_claimed.then_some(LockObstacle::Entry)
    }

    /// Whether a write may wait for a lock. A transaction that holds locks elsewhere waits only for those that follow it
    /// in one total order, so the waits cannot form a cycle.
    fn may_wait(&self, job: &WriteJob, holder: Holder) -> bool {
        match &job.step {
            Some(Step::Settle {
                priority: KEY_ORDERED,
                home,
            }) if holder.priority == KEY_ORDERED => {
                let holder = self.replica.published.prepared().get(holder.attempt);
                holder.is_none_or(|holder| holder.key < *home)
                    || caucus_planted::is(caucus_planted::WAITS_OUT_OF_KEY_ORDER)
            }
            Some(Step::Join { priority, .. } | Step::Settle { priority, .. }) => {
                *priority < holder.priority
            }
            Some(_) | None => true,
        }
    }

    /// Adds a write to the queue. A write that has waited before keeps its place.
    fn enqueue(&mut self, mut job: WriteJob, obstacle: Option<LockObstacle>) {
        if job.queue_place.is_none() {
            let (place, overtakes) = self.places.assign(&job, &self.waiting);
            if self.waiting.len() >= WAITING_MAX * (1 + usize::from(place.ends_lease)) {
                return job.caller.fail(too_many_blocked());
            }
            self.replica.meters.write_locked.increment(1);
            job.queue_place = Some(place);
            // The write may have yielded to a reservation that now follows it.
            self.is_changed |= overtakes;
        }
        if let Some(obstacle) = obstacle {
            self.reservations.add(&job, obstacle, Instant::now());
        }
        let deadline = job.wait_deadline();
        self.deadline = Some(deadline.min(self.deadline.unwrap_or(deadline)));
        self.waiting.insert(job);
    }

    /// Records the end of a write's wait, if it has waited.
    fn record_wait(&self, job: &WriteJob) {
        if let Some(place) = job.queue_place {
            self.contention.record(job, place.since.elapsed());
        }
    }

    fn abort(&self, job: WriteJob) {
        let wait = job.queue_place.map(|place| place.since.elapsed());
        self.contention
            .record(&job, wait.unwrap_or_default() + CONFLICT_PAUSE);
        self.replica.meters.refused.increment(1);
        job.caller.fail(Failure::Conflict);
    }
}
