//! The sequencer of one group: batches writes, gets revisions for them, and proposes one entry per batch.
//!
//! ```text
//!  queue ─▶ gather a batch ─▶ ticket ─▶ request a block ─▶ propose ─▶ (result) settle, reply
//!             ▲                            │ timeout: abandon, request again     │
//!             └──────── overtaken: a new revision ◀──────────────────────────────┘
//! ```
//!
//! Rules (shard/protocols/sequencer.md): a batch is closed before its oracle request is sent, and a grant serves only that batch, in
//! the term of the request. Everything that carries a revision is proposed by this task, in one order. The next batch
//! accumulates while a request or an entry is in flight; there is no other batching.
//!
//! A batch of transaction steps that need no revision skips the oracle (shard/protocols/transactions.md), and so does a single write
//! with a valid early grant (`early_grant`). While the oracle is slow, such steps also leave a mixed batch and precede it.
//!
//! A write that was not proposed fails definitely. A write that was proposed without a result has an unknown outcome,
//! and its sender retries with the same id. A write whose deadline passes fails immediately if it is in a batch, and
//! when it is dequeued otherwise.

pub(crate) mod adaptive_timeout;
mod batch_order;
pub(crate) mod contention;
mod early_grant;
mod lock_queue;
mod places;
mod planted;
mod replies;
mod reservations;
mod waiters;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use caucus_api::limits::ZNODE_BYTES_MAX;
use caucus_api::range::prefix_end;
use caucus_api::shard::{Batch, Command, SessionProgress};
use caucus_api::{CommandBody, Failure, znode};
use caucus_engine::SpaceState;
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_peer::Batching;
use caucus_state::packing::pack_batch;
use caucus_state::txn::ReadWriteSet;
use caucus_state::{NO_REVISION, WriteKeys};
use caucus_sync::Mutex;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Duration, Instant, timeout};
use tokio_util::sync::DropGuard;

use self::adaptive_timeout::AdaptiveTimeout;
pub(crate) use self::lock_queue::LockQueue;
use self::replies::{answered, finish};
use crate::Options;
use crate::replica::LocalReplica;
use crate::replica::inflight::InFlightTicket;
use crate::txn::TxnCoordinator;
use crate::write::job::{Step, WriteJob};
use crate::write::queue::{BACKLOG_WRITES_MIN, WriteQueue};
use crate::write::revisions::Revisions;

/// The maximum bytes that an entry may replace while disk space is low. Replaced records are retained for a while, and
/// are written to both the engine's WAL and a table file.
const REPLACED_LOW_MAX: u64 = 4 << 20;
/// From this latency of the oracle, an additional entry costs less than the locks that would wait for a grant.
pub(crate) const SLOW_ORACLE: Duration = Duration::from_millis(50);

/// The progress of each session, for all groups of a node.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    progress: Mutex<HashMap<u64, SessionProgress>>,
}

/// The maximum number of sessions whose progress a node tracks. Evicting one only makes groups retain more outcomes.
const SESSIONS_MAX: usize = 10_000;

impl Sessions {
    pub(crate) fn note(&self, progress: SessionProgress) {
        let mut known = self.progress.lock().expect("the mutex is not poisoned");
        if known.len() >= SESSIONS_MAX && !known.contains_key(&progress.session) {
            known.clear();
        }
        let entry = known.entry(progress.session).or_insert(progress);
        entry.finished_below = entry.finished_below.max(progress.finished_below);
        entry.stamp = entry.stamp.max(progress.stamp);
    }

    /// Fails the writes that their routers have finished. No caller waits for them, and the log would reject them too.
    fn drop_finished(&self, jobs: &mut Vec<WriteJob>) {
        let known = self.progress.lock().expect("the mutex is not poisoned");
        let mut last: Option<SessionProgress> = None;
        let is_finished = |job: &mut WriteJob| {
            if last.is_none_or(|it| it.session != job.session) {
                last = known.get(&job.session).copied();
            }
            let finished_below = last.map_or(0, |it| it.finished_below);
            job.sequence.is_some_and(|it| it < finished_below)
        };
        let finished = Vec::from_iter(jobs.extract_if(.., is_finished));
        drop(known);
        for job in finished {
            RequestQueue::Write.count_shed(ShedCause::Abandoned);
            job.caller.fail(Failure::Expired);
        }
    }

    /// Returns the known progress of the sessions that sent the writes.
    fn of(&self, jobs: &[WriteJob]) -> Vec<SessionProgress> {
        let mut sessions = Vec::from_iter(jobs.iter().map(|job| job.session));
        sessions.sort_unstable();
        sessions.dedup();
        let known = self.progress.lock().expect("the mutex is not poisoned");
        sessions
            .iter()
            .filter_map(|session| known.get(session).copied())
            .collect()
    }
}

/// An in-flight slot, which an entry holds until it is applied or has failed.
struct Slot {
    _place: OwnedSemaphorePermit,
    /// Releases the writes that wait for this entry in the lock queue.
    _claim: Option<DropGuard>,
}

/// The sequencer task and its dependencies.
pub(crate) struct Sequencer {
    pub(crate) replica: Arc<LocalReplica>,
    pub(crate) queue: WriteQueue,
    pub(crate) locks: LockQueue,
    pub(crate) txns: TxnCoordinator,
    pub(crate) revisions: Revisions,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) options: Options,
    pub(crate) oracle_timeout: AdaptiveTimeout,
    /// The duration of the last oracle request.
    pub(crate) oracle_latency: Duration,
    pub(crate) batching: Batching,
    /// The highest revision that this task has assigned.
    pub(crate) last_revision: u64,
}

impl Sequencer {
    /// Runs until the queue is closed.
    pub(crate) async fn run(mut self) {
        let slots = Arc::new(Semaphore::new(self.options.entries_in_flight_max));
        let mut jobs = Vec::new();
        // The writes that precede the queue: those that a lock has released, and one that did not fit its batch.
        let mut ready = VecDeque::new();
        let mut follows_cleanup = false;
        loop {
            let Ok(slot) = slots.clone().acquire_owned().await else {
                return;
            };
            let Some(first) = self.next_write(&mut ready).await else {
                return;
            };
            let gathered = Gathered::new(first, &mut jobs, &mut ready);
            self.gather(&slots, gathered, follows_cleanup).await;
            self.batching.record(jobs.len());
            self.queue.close_batch(&mut jobs);
            if jobs.len() + self.queue.queued() >= BACKLOG_WRITES_MIN {
                self.sessions.drop_finished(&mut jobs);
            }
            let leadership = self.replica.group.leadership();
            if !leadership.here {
                let leader = leadership.leader;
                for job in jobs.drain(..).chain(self.locks.drain()) {
                    job.caller.fail(Failure::NotLeader { leader });
                }
                continue;
            }
            let mut batch = of_term(std::mem::take(&mut jobs), leadership.term);
            let slot = Slot {
                _place: slot,
                _claim: self.locks.admit(&mut batch),
            };
            if !batch.is_empty() {
                follows_cleanup = batch.iter().all(WriteJob::is_cleanup);
                self.sequence(leadership.term, batch, slot).await;
            }
        }
    }

    /// Waits for the first write of a batch. Returns `None` if the queue is closed.
    async fn next_write(&mut self, ready: &mut VecDeque<WriteJob>) -> Option<WriteJob> {
        loop {
            self.locks.release(ready);
            if let Some(job) = ready.pop_front() {
                return Some(job);
            }
            tokio::select! {
                biased;
                job = self.queue.recv() => return job,
                () = self.locks.changed() => {}
            }
        }
    }

    /// Takes all queued writes, up to the limits of an entry.
    ///
    /// While an entry is in flight, a small batch waits until that entry completes or the batch has grown. An entry's
    /// cost is mostly fixed, so a few large entries give more throughput than many small ones (like Nagle's algorithm,
    /// RFC 896, for packets). A batch does not wait for an entry that only cleans up after transactions, because that
    /// would add a round trip to the next request of a single client.
    async fn gather(
        &mut self,
        slots: &Semaphore,
        mut gathered: Gathered<'_>,
        follows_cleanup: bool,
    ) {
        let others = self.options.entries_in_flight_max.saturating_sub(1) as u32;
        let mut alone = follows_cleanup;
        loop {
            self.batching.collect().await;
            self.locks.release(gathered.ready);
            let queued = self.queue.queued().min(self.options.batch_writes_max);
            gathered.jobs.reserve(queued);
            let now = Instant::now();
            while !gathered.is_full(&self.options)
                && let Some(job) = (gathered.ready.pop_front()).or_else(|| self.queue.try_recv(now))
            {
                gathered.take(job, &self.options);
            }
            if alone || gathered.is_worth_an_entry(&self.options) {
                return;
            }
            let deadline = gathered.next_deadline();
            tokio::select! {
                biased;
                // Getting all slots means that no other entry is in flight.
                _ = slots.acquire_many(others) => alone = true,
                job = self.queue.recv() => match job {
                    Some(job) => gathered.take(job, &self.options),
                    None => return,
                },
                () = tokio::time::sleep_until(deadline) => return,
            }
        }
    }

    /// Gets revisions for a batch and proposes it.
    async fn sequence(&mut self, term: u64, mut jobs: Vec<WriteJob>, slot: Slot) {
        if self.reject_outdated(&mut jobs) && jobs.is_empty() {
            return;
        }
        let now = Instant::now();
        jobs.iter_mut().for_each(|job| job.caller.taken(now));
        if !jobs.iter().any(WriteJob::needs_revision) {
            return self.propose_unnumbered(term, jobs, Some(slot)).await;
        }
        let granted = match self.use_early_grant(term, &mut jobs) {
            Some(granted) => Some(granted),
            None => {
                self.bypass_slow_oracle(term, &mut jobs).await;
                self.request_revisions(term, &mut jobs).await
            }
        };
        let Some(granted) = granted else {
            let leader = self.replica.group.leadership().leader;
            for job in jobs {
                job.caller.fail(Failure::NotLeader { leader });
            }
            return;
        };
        let now = Instant::now();
        jobs.iter_mut().for_each(|job| job.caller.ordered(now));
        let count: u64 = jobs.iter().map(|job| u64::from(job.revisions)).sum();
        caucus_sync::invariant!(
            caucus_planted::any() || granted.0 + (count - 1) == self.last_revision,
            "a batch must use exactly the revisions that were granted for it (shard/protocols/sequencer.md)"
        );
        if caucus_planted::is(caucus_planted::OVERTAKEN_IS_APPLIED) {
            jobs = Box::pin(self.let_commits_overtake(term, jobs)).await;
        }
        self.propose(term, jobs, granted, Some(slot)).await;
    }

    /// Rejects the writes that outdated accounts have authorized, and returns whether there were any.
    fn reject_outdated(&self, jobs: &mut Vec<WriteJob>) -> bool {
        let (floor, count) = (&self.replica.accounts_floor, jobs.len());
        for job in jobs.extract_if(.., |job| floor.rejects(job.caller.auth_version)) {
            job.caller.fail(Failure::outdated_accounts());
        }
        jobs.len() < count
    }

    /// Proposes the steps that need no revision ahead of their batch, if the oracle is slow.
    async fn bypass_slow_oracle(&mut self, term: u64, jobs: &mut Vec<WriteJob>) {
        if self.oracle_latency < SLOW_ORACLE {
            return;
        }
        let steps = batch_order::take_unnumbered(jobs);
        if !steps.is_empty() {
            self.propose_unnumbered(term, steps, None).await;
        }
    }

    /// Proposes an entry of steps that need no revision.
    async fn propose_unnumbered(&mut self, term: u64, mut jobs: Vec<WriteJob>, slot: Option<Slot>) {
        caucus_sync::invariant!(
            !jobs.iter().any(WriteJob::needs_revision),
            "only transaction steps may be proposed without a revision (shard/protocols/transactions.md)"
        );
        let now = Instant::now();
        jobs.iter_mut().for_each(|job| job.caller.ordered(now));
        let granted = (NO_REVISION, self.replica.inflight.open(touched(&jobs)));
        self.propose(term, jobs, granted, slot).await;
    }

    fn batch_of(&self, term: u64, jobs: &[WriteJob], first_revision: u64) -> Batch {
        let (time_ms, forget_before_ms) = self.replica.idempotency_time(term);
        let replace_max = match self.replica.group.view().engine().space() {
            SpaceState::Ok => 0,
            SpaceState::Low | SpaceState::Full => replace_max_at_low_space(jobs),
        };
        Batch {
            level: self.replica.batch_level(),
            unix_ms: self.options.unix_ms.map_or(0, |now| now()),
            replace_max,
            first_revision,
            writes: jobs.iter().map(|job| job.encoded.clone()).collect(),
            progress: self.sessions.of(jobs),
            time_ms,
            forget_before_ms,
        }
    }

    /// Returns the number of writes in a full pipeline of such batches, and whether the batch is large enough to show a
    /// backlog.
    fn pipeline_writes(&self, jobs: &[WriteJob]) -> (u32, bool) {
        let bytes = || jobs.iter().map(|job| job.encoded.len()).sum::<usize>();
        let is_large = jobs.len() >= self.options.pipelined_writes_min
            || bytes() >= self.options.pipelined_bytes_min;
        let writes = jobs.len() * self.options.entries_in_flight_max;
        (writes.max(1) as u32, is_large)
    }

    /// Proposes an entry with its granted revisions. `slot` is its in-flight slot.
    async fn propose(
        &mut self,
        term: u64,
        jobs: Vec<WriteJob>,
        (first_revision, mut ticket): (u64, InFlightTicket),
        slot: Option<Slot>,
    ) {
        caucus_sync::invariant!(
            caucus_planted::any()
                || jobs
                    .iter()
                    .all(|job| job.term.is_none_or(|own| own == term)),
            "a step must be proposed only in its own term (shard/protocols/transactions.md, shard/protocols/leases.md)"
        );
        let batch = self.batch_of(term, &jobs, first_revision);
        let command = if self.replica.published.view().separates_values {
            pack_batch(batch)
        } else {
            let command = Some(CommandBody::Batch(batch));
            Command { command }.encode_to_vec().into()
        };
        self.replica.meters.batch_writes.record(jobs.len() as f64);
        ticket.propose_in(term);
        let proposed = Instant::now();
        let response = self.replica.group.propose(term, command).await;
        let txns = self.txns.clone();
        let meters = self.replica.meters.clone();
        match response {
            Ok(response) => {
                let invitation = self.invitation(term, &jobs);
                let load = self.queue.load.clone();
                let (writes, is_large) = self.pipeline_writes(&jobs);
                let shortest_timeout = jobs.iter().map(WriteJob::timeout).min();
                tokio::spawn(async move {
                    let (mut jobs, result) = answered(jobs, response).await;
                    if let (Some(invitation), [Some(job)], Ok(_)) =
                        (invitation, &mut jobs[..], &result)
                    {
                        invitation.attach_to(job);
                    }
                    let latency = proposed.elapsed();
                    meters.entry_seconds.record(latency.as_secs_f64());
                    load.served(latency / writes, is_large);
                    if jobs.iter().any(Option::is_none) {
                        load.missed(shortest_timeout.unwrap_or_default());
                    }
                    finish(jobs, result, ticket, &txns, &meters);
                    drop(slot);
                });
            }
            Err(error) => {
                let jobs = jobs.into_iter().map(Some).collect();
                finish(jobs, Err(error), ticket, &txns, &meters);
            }
        }
    }

    /// Requests revisions, with retries, for the writes whose deadline has not passed. Returns `None` if leadership in
    /// `term` is lost or no write remains. The writes fail once the cluster follows another store.
    async fn request_revisions(
        &mut self,
        term: u64,
        jobs: &mut Vec<WriteJob>,
    ) -> Option<(u64, InFlightTicket)> {
        loop {
            fail_late(jobs, || Failure::Unavailable {
                reason: "failed to get a revision from the placement group".to_owned(),
                unknown: false,
            });
            if jobs.is_empty() {
                return None;
            }
            let ticket = self.replica.inflight.open(touched(jobs));
            let started = Instant::now();
            let count: u32 = jobs.iter().map(|job| job.revisions).sum();
            let pending = self.revisions.request_revisions(count);
            let granted = timeout(self.oracle_timeout.now(), pending).await;
            self.oracle_latency = started.elapsed();
            match granted {
                Ok(Some(_)) => self.oracle_timeout.answered(self.oracle_latency),
                Ok(None) => {}
                Err(_) => self.oracle_timeout.passed(),
            }
            let leadership = self.replica.group.leadership();
            let leads = leadership.here && leadership.term == term;
            // The oracle's response may have announced newer accounts. A smaller batch needs another grant.
            let is_intact = !self.reject_outdated(jobs);
            match granted {
                Ok(Some(first)) if leads && is_intact => {
                    self.replica
                        .meters
                        .oracle_request_seconds
                        .record(started.elapsed().as_secs_f64());
                    self.replica.inflight.recent_reads().granted(term, first);
                    self.last_revision = first + u64::from(count) - 1;
                    self.join_late(jobs);
                    return Some((first, ticket));
                }
                Ok(_) | Err(_) => {
                    // The request is abandoned. A late grant is discarded, so no read needs to wait for it.
                    self.replica.meters.void_requests.increment(1);
                    ticket.settle();
                }
            }
            if !leads {
                return None;
            }
            // Reads wait for the locks that these steps release, so the steps must not wait for the oracle to return.
            if jobs.iter().any(WriteJob::is_cleanup) {
                let steps = jobs.extract_if(.., |job| job.is_cleanup()).collect();
                self.propose_unnumbered(term, steps, None).await;
            }
            if self.replica.published.view().is_following {
                jobs.drain(..)
                    .for_each(|job| job.caller.fail(crate::failure::following()));
                return None;
            }
            if matches!(granted, Ok(None)) {
                // The oracle rejected the request immediately, and will do so until it has a leader.
                tokio::time::sleep(self.options.oracle_timeout / 5).await;
            }
        }
    }
}

/// Rejects writes that are bound to another term, because the state that they were based on may have changed.
fn of_term(jobs: Vec<WriteJob>, term: u64) -> Vec<WriteJob> {
    let is_late = |job: &WriteJob| job.term.is_some_and(|wanted| wanted != term);
    if !jobs.iter().any(is_late) {
        return jobs;
    }
    let (late, live): (Vec<_>, Vec<_>) = jobs.into_iter().partition(is_late);
    for job in late {
        job.caller.fail(Failure::NotLeader { leader: None });
    }
    live
}

/// Returns the bytes that an entry may replace while disk space is low. The deletion of the largest znode must fit.
fn replace_max_at_low_space(jobs: &[WriteJob]) -> u64 {
    let end = prefix_end(znode::TREES).unwrap_or_default();
    match touched(jobs).writes_in(znode::TREES, &end) {
        true => REPLACED_LOW_MAX + ZNODE_BYTES_MAX as u64,
        false => REPLACED_LOW_MAX,
    }
}

/// Returns the keys that a batch accesses.
fn touched(jobs: &[WriteJob]) -> ReadWriteSet {
    let mut touched = ReadWriteSet::with_capacity(jobs.len());
    for job in jobs {
        match &job.keys {
            WriteKeys::Key(key) => touched.key(key, true),
            WriteKeys::Many(set) => touched.extend(set),
            WriteKeys::Nothing => {}
        }
    }
    touched
}

/// The writes of the next entry.
struct Gathered<'a> {
    jobs: &'a mut Vec<WriteJob>,
    bytes: usize,
    /// The writes that precede the queue.
    ready: &'a mut VecDeque<WriteJob>,
    /// Whether a write did not fit. That write starts the next batch.
    has_overflowed: bool,
    /// Whether the batch holds a step such as Take, for which many other requests wait.
    is_urgent: bool,
}

impl<'a> Gathered<'a> {
    fn new(
        first: WriteJob,
        jobs: &'a mut Vec<WriteJob>,
        ready: &'a mut VecDeque<WriteJob>,
    ) -> Gathered<'a> {
        let mut gathered = Gathered {
            jobs,
            bytes: 0,
            ready,
            has_overflowed: false,
            is_urgent: false,
        };
        gathered.push(first);
        gathered
    }

    fn push(&mut self, job: WriteJob) {
        self.bytes += job.encoded.len();
        self.is_urgent |= job.step == Some(Step::Follow);
        self.jobs.push(job);
    }

    /// Adds a write. Must not be called on a full batch.
    fn take(&mut self, job: WriteJob, options: &Options) {
        self.has_overflowed = self.bytes + job.encoded.len() > options.batch_bytes_max;
        match self.has_overflowed {
            true => self.ready.push_front(job),
            false => self.push(job),
        }
    }

    /// Returns the earliest deadline, which may belong to any write in the batch.
    fn next_deadline(&self) -> Instant {
        let deadlines = self.jobs.iter().map(|job| job.deadline);
        deadlines.min().unwrap_or_else(Instant::now)
    }

    fn is_full(&self, options: &Options) -> bool {
        self.has_overflowed || self.jobs.len() >= options.batch_writes_max
    }

    fn is_worth_an_entry(&self, options: &Options) -> bool {
        self.is_full(options)
            || self.is_urgent
            || self.jobs.len() >= options.pipelined_writes_min
            || self.bytes >= options.pipelined_bytes_min
    }
}

/// Fails the writes whose deadline has passed.
fn fail_late(jobs: &mut Vec<WriteJob>, failure: impl Fn() -> Failure) {
    let now = Instant::now();
    if jobs.iter().any(|job| job.deadline <= now) {
        let (late, live): (Vec<_>, Vec<_>) = std::mem::take(jobs)
            .into_iter()
            .partition(|job| job.deadline <= now);
        *jobs = live;
        for job in late {
            job.caller.fail(failure());
        }
    }
}
