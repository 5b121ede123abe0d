//! The sequencer of one group: gathers writes, gets revisions for them, proposes one entry.
//!
//! ```text
//!  queue ─▶ gather all that waits ─▶ ticket ─▶ ask for a block ─▶ propose ─▶ (reply) settle, answer
//!             ▲                         │ no answer in time: void, ask anew         │
//!             └──────── overtaken: a new revision ◀─────────────────────────────────┘
//! ```
//!
//! Rules (protocols.md §2): a batch is closed before its ask is sent, and a grant serves only that
//! batch, in the term in which it was asked for. Everything that carries a revision leaves through this
//! task, in one order. While a block or an entry is under way the next batch gathers, which is all the
//! batching there is. A write that is not proposed was not applied, and its sender is told so; one
//! that was proposed and not answered is unknown, and its sender asks again under the same id. A write
//! whose deadline passes is answered then if it is in a batch, and when its turn comes if it is in the
//! queue.

mod answers;
#[cfg(feature = "planted")]
mod planted;
mod turns;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};

use caucus_api::shard::{Batch, Command, SessionProgress};
use caucus_api::{CommandBody, Failure};
use caucus_engine::SpaceState;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::answers::{answered, finish, refuse};
use crate::Options;
use crate::replica::Replica;
use crate::state::packing::pack_write;
use crate::state::txn::ReadWriteSet;
use crate::state::{Holder, Refusal};
use crate::txn::TxnCoordinator;
use crate::write::adaptive_timeout::AdaptiveTimeout;
use crate::write::inflight::Ticket;
use crate::write::job::{Step, WriteJob, WriteKeys};
use crate::write::revisions::Revisions;

/// So many bytes may an entry replace while there is little space left: what is replaced is kept for a while, and goes
/// through the log of the engine and a table.
const REPLACED_LOW_MAX: u64 = 4 << 20;

/// The progress of each session, for all groups of a node.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    progress: Mutex<HashMap<u64, SessionProgress>>,
}

/// Sessions that a node remembers the progress of. A forgotten one only makes groups remember more.
const SESSIONS_MAX: usize = 10_000;

impl Sessions {
    pub(crate) fn note(&self, progress: SessionProgress) {
        let mut known = self.progress.lock().expect("no panic under this lock");
        if known.len() >= SESSIONS_MAX && !known.contains_key(&progress.session) {
            known.clear();
        }
        let entry = known.entry(progress.session).or_insert(progress);
        entry.finished_below = entry.finished_below.max(progress.finished_below);
        entry.stamp = entry.stamp.max(progress.stamp);
    }

    fn of(&self, sessions: &HashSet<u64>) -> Vec<SessionProgress> {
        let known = self.progress.lock().expect("no panic under this lock");
        sessions
            .iter()
            .filter_map(|session| known.get(session).copied())
            .collect()
    }
}

/// An entry's place among those under way, until it is applied or has failed.
struct Slot {
    _place: OwnedSemaphorePermit,
    /// Lets the Prepares go on that wait behind it.
    _behind: Option<DropGuard>,
}

/// The sequencer's task and what it works with.
pub(crate) struct Sequencer {
    pub(crate) replica: Arc<Replica>,
    pub(crate) queue: mpsc::Receiver<WriteJob>,
    pub(crate) txns: TxnCoordinator,
    pub(crate) revisions: Revisions,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) options: Options,
    pub(crate) ask_timeout: AdaptiveTimeout,
}

impl Sequencer {
    /// Runs until the queue is closed.
    pub(crate) async fn run(mut self) {
        let slots = Arc::new(Semaphore::new(self.options.entries_under_way_max));
        let mut jobs = Vec::new();
        let mut held = None;
        loop {
            let Ok(slot) = slots.clone().acquire_owned().await else {
                return;
            };
            if !self.gather(&slots, &mut jobs, &mut held).await {
                return;
            }
            let leadership = self.replica.group.leadership();
            if !leadership.here {
                let leader = leadership.leader;
                for job in jobs.drain(..) {
                    job.caller.fail(Failure::NotLeader { leader });
                }
                continue;
            }
            let batch = of_term(std::mem::take(&mut jobs), leadership.term);
            let mut batch = self.without_locked(batch);
            if batch.is_empty() {
                continue;
            }
            let slot = Slot {
                _place: slot,
                _behind: self.hold_back(turns::arrange(&mut batch)),
            };
            self.sequence(leadership.term, batch, slot).await;
        }
    }

    /// Takes all that waits, up to the limits of an entry. While an entry is under way a small batch
    /// waits for its end, or until it isn't small any more: an entry costs much the same whatever is in
    /// it, so few large ones leave more of the machine to the writes than many small ones (as Nagle's
    /// algorithm, RFC 896, does it for packets). `false`: the queue is closed.
    async fn gather(
        &mut self,
        slots: &Semaphore,
        jobs: &mut Vec<WriteJob>,
        held: &mut Option<WriteJob>,
    ) -> bool {
        let first = match held.take() {
            Some(job) => job,
            None => match self.queue.recv().await {
                Some(job) => job,
                None => return false,
            },
        };
        let mut gathered = Gathered {
            bytes: first.encoded.len(),
            jobs,
            held,
        };
        gathered.jobs.push(first);
        let others = self.options.entries_under_way_max.saturating_sub(1) as u32;
        let mut alone = false;
        loop {
            // Whoever is ready to run now may have a write for this batch too.
            tokio::task::yield_now().await;
            while !gathered.is_full(&self.options)
                && let Ok(job) = self.queue.try_recv()
            {
                gathered.take(job, &self.options);
            }
            if alone || gathered.is_worth_an_entry(&self.options) {
                break;
            }
            let deadline = gathered.next_deadline();
            tokio::select! {
                biased;
                // All slots: no other entry is under way.
                _ = slots.acquire_many(others) => alone = true,
                job = self.queue.recv() => match job {
                    Some(job) => gathered.take(job, &self.options),
                    None => break,
                },
                () = tokio::time::sleep_until(deadline) => break,
            }
        }
        fail_late(jobs, || Failure::Deadline { unknown: false });
        true
    }

    /// A write that would be refused for a lock waits for its end, or gives up, without an entry in the
    /// log. What is known of locks here may lag behind the log, which decides.
    fn without_locked(&self, jobs: Vec<WriteJob>) -> Vec<WriteJob> {
        let prepared = self.txns.prepared();
        if prepared.is_empty() {
            return jobs;
        }
        let mut free = Vec::with_capacity(jobs.len());
        for job in jobs {
            // Its own locks, if it was prepared before: it is to be told so once more.
            let is_own = |holder: &Holder| match job.step {
                Some(Step::Join { attempt, .. }) => attempt == holder.attempt,
                Some(_) | None => false,
            };
            match prepared.in_the_way(&job.keys) {
                None => free.push(job),
                Some(holder) if is_own(&holder) => free.push(job),
                Some(holder) => {
                    refuse(
                        job,
                        Refusal::Locked(holder),
                        &self.txns,
                        &self.replica.meters,
                    );
                }
            }
        }
        free
    }

    /// Puts writes into the queue again when what this returns is dropped. They wait for an entry and not for a lock, so
    /// no two transactions wait for each other by it.
    fn hold_back(&self, jobs: Vec<WriteJob>) -> Option<DropGuard> {
        let over = (!jobs.is_empty()).then(CancellationToken::new)?;
        for job in jobs {
            self.txns.send_after(job, over.clone().cancelled_owned());
        }
        Some(over.drop_guard())
    }

    /// Gets revisions for a batch and proposes it.
    async fn sequence(&mut self, term: u64, mut jobs: Vec<WriteJob>, slot: Slot) {
        let now = Instant::now();
        jobs.iter_mut().for_each(|job| job.caller.taken(now));
        let Some(granted) = self.ask(term, &mut jobs).await else {
            let leader = self.replica.group.leadership().leader;
            for job in jobs {
                job.caller.fail(Failure::NotLeader { leader });
            }
            return;
        };
        let now = Instant::now();
        jobs.iter_mut().for_each(|job| job.caller.ordered(now));
        #[cfg(feature = "planted")]
        let jobs = self.let_commits_pass(term, jobs).await;
        self.propose(term, jobs, granted, Some(slot)).await;
    }

    /// Proposes an entry with what was granted for it. `slot`: its place among those under way.
    async fn propose(
        &self,
        term: u64,
        jobs: Vec<WriteJob>,
        (first_revision, ticket): (u64, Ticket),
        slot: Option<Slot>,
    ) {
        let sessions = jobs.iter().map(|job| job.session).collect();
        let (time_ms, forget_before_ms) = self.replica.idempotency_time(term);
        let replace_max = match self.replica.group.view().engine().space() {
            SpaceState::Ok => 0,
            SpaceState::Low | SpaceState::Full => REPLACED_LOW_MAX,
        };
        let logged = |job: &WriteJob| match self.replica.published.separates_values() {
            true => pack_write(&job.encoded),
            false => job.encoded.clone(),
        };
        let batch = Batch {
            replace_max,
            first_revision,
            writes: jobs.iter().map(logged).collect(),
            progress: self.sessions.of(&sessions),
            time_ms,
            forget_before_ms,
        };
        let command = Command {
            command: Some(CommandBody::Batch(batch)),
        };
        self.replica.meters.batch_writes.record(jobs.len() as f64);
        let proposed = Instant::now();
        let answer = self
            .replica
            .group
            .propose(term, command.encode_to_vec().into())
            .await;
        let txns = self.txns.clone();
        let meters = self.replica.meters.clone();
        match answer {
            Ok(answer) => {
                tokio::spawn(async move {
                    let (jobs, result) = answered(jobs, answer).await;
                    meters
                        .entry_seconds
                        .record(proposed.elapsed().as_secs_f64());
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

    /// Asks until there is an answer, for those who still have time. `None`: leadership in `term` is
    /// over, or nobody is left.
    async fn ask(&mut self, term: u64, jobs: &mut Vec<WriteJob>) -> Option<(u64, Ticket)> {
        loop {
            fail_late(jobs, || Failure::Unavailable {
                reason: "the placement group grants no revisions".to_owned(),
                unknown: false,
            });
            if jobs.is_empty() {
                return None;
            }
            let ticket = self.replica.inflight.open(touched(jobs));
            let started = Instant::now();
            let asked = self.revisions.ask(jobs.len() as u32);
            let granted = timeout(self.ask_timeout.now(), asked).await;
            match granted {
                Ok(Some(_)) => self.ask_timeout.answered(started.elapsed()),
                Ok(None) => {}
                Err(_) => self.ask_timeout.passed(),
            }
            let leadership = self.replica.group.leadership();
            let leads = leadership.here && leadership.term == term;
            match granted {
                Ok(Some(first)) if leads => {
                    self.replica
                        .meters
                        .ask_seconds
                        .record(started.elapsed().as_secs_f64());
                    #[cfg(feature = "planted")]
                    self.join_late(jobs);
                    return Some((first, ticket));
                }
                Ok(_) | Err(_) => {
                    // Void: whatever is still granted for it is thrown away, so no read has to
                    // wait for it.
                    self.replica.meters.asks_void.increment(1);
                    ticket.settle();
                }
            }
            if !leads {
                return None;
            }
            if matches!(granted, Ok(None)) {
                // The oracle said no at once; it says the same until it has a leader.
                tokio::time::sleep(self.options.ask_timeout / 5).await;
            }
        }
    }
}

/// Refuses what was decided in an earlier term: what it was decided on may have changed since.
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

/// The keys that a batch touches.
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
    /// One that came when there was no room for it.
    held: &'a mut Option<WriteJob>,
}

impl Gathered<'_> {
    /// To be called only while it isn't full.
    fn take(&mut self, job: WriteJob, options: &Options) {
        let bytes = self.bytes + job.encoded.len();
        if bytes > options.batch_bytes_max {
            *self.held = Some(job);
            return;
        }
        self.bytes = bytes;
        self.jobs.push(job);
    }

    /// A later write may have less time than the first.
    fn next_deadline(&self) -> Instant {
        let deadlines = self.jobs.iter().map(|job| job.deadline);
        deadlines.min().unwrap_or_else(Instant::now)
    }

    fn is_full(&self, options: &Options) -> bool {
        self.held.is_some() || self.jobs.len() >= options.batch_writes_max
    }

    fn is_worth_an_entry(&self, options: &Options) -> bool {
        self.is_full(options)
            || self.jobs.len() >= options.beside_writes_min
            || self.bytes >= options.beside_bytes_min
    }
}

/// Answers those who have run out of time.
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
