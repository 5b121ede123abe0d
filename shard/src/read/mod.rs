//! Linearizable reads of one group, with one leadership confirmation for all waiting reads.
//!
//! For each read (shard/protocols/reads.md), the confirmation starts after the read arrived, every write to its keys that was in
//! flight on arrival is resolved, and then the current state is read. A leader that cannot learn the outcome of such a
//! write returns `NotLeader`, never data.
//!
//! The wait for locks is in `barrier`, reads that need no confirmation are in `unconfirmed`, and reads on followers are in
//! `local`.

mod admission;
pub(crate) mod barrier;
mod evaluation;
mod follower_load;
mod listing;
mod local;
mod metered;
mod unconfirmed;

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{
    Changes, CheckTxn, Evaluate, Followed, Found, Get, History, List, Replay, TxnStatus,
};
use caucus_api::{Failure, ReplyBody, limits};
use caucus_engine::Reader;
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_planted as planted;
use caucus_raft::{ConfirmError, run_blocking};
use caucus_ring::Vnode;
use caucus_state::budget::Interrupted;
use caucus_state::paging::Pages;
use caucus_state::txn::ReadWriteSet;
use caucus_state::versions::{self, Needs, ReadAt};
use caucus_state::{COPY_LOCK, ReplicaView, Scope};
use caucus_sync::atomic::AtomicU64;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

use self::barrier::{ReadBarrier, ReadStep};
pub(crate) use self::local::{LocalReads, read_index};
use crate::caller::Caller;
use crate::failure::{blocked_by_transaction, confirm_failure, engine_failure, following};
use crate::live_attempts::LiveAttempts;
use crate::other_groups::OtherGroups;
use crate::replica::LocalReplica;
use crate::replica::inflight::{InFlightWait, Settled};
use crate::scans::{Class, Permit, Scans};
use crate::watch;

/// The maximum number of reads that share a confirmation.
const ROUND_READS_MAX: usize = 4096;
/// The maximum number of reads per group that wait for a thread, for in-flight writes or for prepared transactions.
pub(crate) const WAITING_MAX: usize = 16_384;

/// A queued read.
pub(crate) struct ReadJob {
    pub(crate) caller: Caller,
    pub(crate) rules_version: u64,
    pub(crate) what: ReadRequest,
    pub(crate) deadline: Instant,
    class: Class,
    /// Held while the read runs on a blocking thread.
    permit: Option<Permit>,
    /// Set once the read meets a lock or has to wait.
    barrier: Option<Box<ReadBarrier>>,
    /// The term in which this replica confirmed its leadership for the read, or 0.
    confirmed_term: u64,
}

impl ReadJob {
    pub(crate) fn new(
        caller: Caller,
        rules_version: u64,
        what: ReadRequest,
        deadline: Instant,
    ) -> ReadJob {
        ReadJob {
            class: admission::class_of(&what),
            permit: None,
            barrier: None,
            confirmed_term: 0,
            caller,
            rules_version,
            what,
            deadline,
        }
    }

    /// Advances the read's wait for locks, which starts with the first call.
    fn advance(&mut self, view: &ReplicaView) -> ReadStep {
        let start = || Box::new(ReadBarrier::new(view, self.caller.at_least));
        let barrier = self.barrier.get_or_insert_with(start);
        barrier.advance(&self.what, view)
    }
}

/// The operation that a read performs.
pub(crate) enum ReadRequest {
    Get(Get),
    List(List),
    History(History),
    CheckTxn(CheckTxn),
    Evaluate(Evaluate, ReadWriteSet),
    Replay(Replay),
}

impl ReadRequest {
    /// Returns the revision to read at, or `None` for the current state.
    fn at(&self) -> Option<u64> {
        let at = match self {
            ReadRequest::Get(get) => get.revision,
            ReadRequest::List(list) => list.revision,
            ReadRequest::Evaluate(evaluate, _) => evaluate.base,
            ReadRequest::History(_) | ReadRequest::CheckTxn(_) | ReadRequest::Replay(_) => 0,
        };
        Some(at).filter(|at| *at > 0)
    }
}

/// The read task of one group.
pub(crate) struct Reads {
    pub(crate) replica: Arc<LocalReplica>,
    pub(crate) waiting: Arc<Semaphore>,
    pub(crate) pages: Pages<Scope>,
    /// The bytes that the current round has scanned on async workers.
    pub(crate) round_bytes: AtomicU64,
    /// Shared by all groups of the node.
    pub(crate) scans: Arc<Scans>,
    /// Reaches this group's leader from a follower.
    pub(crate) others: Arc<dyn OtherGroups>,
    pub(crate) driven: Arc<LiveAttempts>,
}

impl Reads {
    /// Runs until the queue is closed.
    pub(crate) async fn run(self: Arc<Self>, mut queue: mpsc::Receiver<ReadJob>) {
        let mut jobs = Vec::new();
        while gather(&mut queue, &mut jobs).await {
            self.replica.meters.read_round.record(jobs.len() as f64);
            let delay = jobs[0].caller.arrived.elapsed();
            // Collected after the reads arrived, so the waits cover all writes that were in flight then.
            let mut waits: Vec<InFlightWait> =
                jobs.iter().map(|job| self.wait_for(&job.what)).collect();
            match self.confirm().await {
                Ok(term) => {
                    if planted::is(planted::CONFIRMED_BY_EARLIER_ROUND) {
                        jobs.extend(std::iter::from_fn(|| queue.try_recv().ok()));
                        waits.resize_with(jobs.len(), InFlightWait::default);
                    }
                    RequestQueue::Read.record_delay(delay);
                    jobs.iter_mut().for_each(|job| job.confirmed_term = term);
                    self.serve_round(&mut jobs, waits).await;
                }
                Err(error) => {
                    let failure = confirm_failure(error);
                    for job in jobs.drain(..) {
                        self.fail(job, failure.clone());
                    }
                }
            }
        }
    }

    /// Confirms the leadership, and returns its term.
    async fn confirm(&self) -> Result<u64, ConfirmError> {
        let leadership = || self.replica.group.leadership();
        if planted::is(planted::READ_NOT_CONFIRMED) && leadership().here {
            return Ok(leadership().term);
        }
        match self.replica.group.confirm().await {
            Err(ConfirmError::NoQuorum) if planted::is(planted::READ_FALLS_BACK) => {
                Ok(leadership().term)
            }
            confirmed => confirmed.map(|confirmed| confirmed.term),
        }
    }

    fn wait_for(&self, what: &ReadRequest) -> InFlightWait {
        let passes = match what.at() {
            None => planted::READ_PASSES_WRITES,
            Some(_) => planted::SNAPSHOT_READ_PASSES_GRANTS,
        };
        if planted::is(passes) {
            return InFlightWait::default();
        }
        match what {
            ReadRequest::Get(get) => self.replica.inflight.on_keys(&get.key, &get.beside),
            ReadRequest::List(list) => {
                let range = (&list.start[..], &list.end[..]);
                self.replica.inflight.on_range(range, &list.beside)
            }
            ReadRequest::History(history) => self.replica.inflight.on_key(&history.key),
            ReadRequest::Evaluate(_, set) => self.replica.inflight.on_all(set),
            // An unapplied decision does not count, and replayed changes were already applied in this group.
            ReadRequest::CheckTxn(_) | ReadRequest::Replay(_) => InFlightWait::default(),
        }
    }

    fn serve_when_settled(self: &Arc<Self>, job: ReadJob, wait: InFlightWait) {
        let mut job = job;
        if wait.is_settled() && job.class == Class::Inline {
            match self.serve(job) {
                None => return,
                Some(stopped) => job = stopped,
            }
        }
        let Ok(place) = self.waiting.clone().try_acquire_owned() else {
            RequestQueue::Read.count_shed(ShedCause::Full);
            return self.fail(job, Failure::Busy("blocked reads".to_owned()));
        };
        let this = self.clone();
        tokio::spawn(async move {
            let _place = place;
            if !wait.is_settled() {
                this.replica.meters.read_waits.increment(1);
                match tokio::time::timeout_at(job.deadline, wait.over()).await {
                    Ok(Settled::Yes) => {}
                    Ok(Settled::Lost) => {
                        return this.fail(job, Failure::NotLeader { leader: None });
                    }
                    Err(_) => return this.fail(job, Failure::Deadline { unknown: false }),
                }
            }
            this.serve_when_unlocked(job).await;
        });
    }

    async fn serve_when_unlocked(self: &Arc<Self>, mut job: ReadJob) {
        loop {
            let step = job.advance(&self.replica.published.view());
            if let ReadStep::Wait(holder) = step {
                self.replica.meters.read_locked.increment(1);
                let unlocked = self.replica.published.unlocked(holder);
                match tokio::time::timeout_at(job.deadline, unlocked).await {
                    Ok(()) => continue,
                    Err(_) => return self.fail(job, blocked_by_transaction()),
                }
            }
            if let Some(cause) = job.obsolete(Instant::now()) {
                return self.shed(job, cause);
            }
            let stopped = if job.class == Class::Inline {
                self.serve(job)
            } else {
                let Some(job) = self.admit(job).await else {
                    return;
                };
                // If runtime shutdown cancels the job, its caller does not hang: the link closes too.
                let this = self.clone();
                let serve = move || this.serve(job);
                run_blocking(self.replica.group.view().engine().as_ref(), serve)
                    .await
                    .unwrap_or(None)
            };
            let Some(stopped) = stopped else { return };
            job = stopped;
        }
    }

    /// Serves a read. Returns the job if a prepared transaction blocks it or if it exceeds the inline budget.
    fn serve(&self, mut job: ReadJob) -> Option<ReadJob> {
        let mut view = self.replica.published.view();
        let step = match job.what.current_blocker(&view) {
            Some(_) => job.advance(&view),
            None => ReadStep::Read(None),
        };
        let ReadStep::Read(pinned) = step else {
            job.permit = None;
            return Some(job);
        };
        if planted::is(planted::LOCKS_OF_EARLIER_VIEW) {
            view = self.replica.published.view();
        }
        let position = job.what.at().is_none().then(|| match &job.barrier {
            Some(barrier) if pinned.is_some_and(|at| at < view.highest) => barrier.position,
            Some(_) | None => view.position(),
        });
        match self.execute_within_budget(&mut job, pinned, &view) {
            None => return Some(job),
            Some(Ok((body, revision))) => {
                self.replica.meters.read.increment(1);
                job.charge(&body);
                let revision = pinned.unwrap_or(view.highest).max(revision);
                job.caller.respond_at(position, body, revision);
            }
            Some(Err(failure)) => self.fail(job, failure),
        }
        None
    }

    /// Returns the response and the highest revision in it, or `None` if the read exceeds the inline budget.
    fn execute(
        &self,
        job: &ReadJob,
        pinned: Option<u64>,
        view: &ReplicaView,
        scanned: &mut u64,
    ) -> Option<Result<(ReplyBody, u64), Failure>> {
        let (scope, rules_version) = (&view.scope, job.rules_version);
        let at = job.what.at().or(pinned);
        let when = at.map_or(ReadAt::Now, ReadAt::Revision);
        let read = match &job.what {
            ReadRequest::Get(get) => {
                let vnode = scope.vnode(&get.key, rules_version);
                vnode.and_then(|vnode| self.get(get, when, vnode, view))
            }
            ReadRequest::List(list) => self.list(list, when, job, view, scanned)?,
            ReadRequest::History(request) => {
                let vnode = scope.vnode(&request.key, rules_version);
                vnode.and_then(|vnode| history(request, pinned, vnode, view))
            }
            ReadRequest::CheckTxn(check) => Ok((self.txn_status(check, job.confirmed_term), 0)),
            ReadRequest::Evaluate(evaluate, set) => {
                // A no-op check has a small limit of its own.
                let budget = (set.has_ranges() && !evaluate.guess).then(|| job.budget());
                evaluation::evaluate(evaluate, budget, view, scanned)?
            }
            ReadRequest::Replay(request) => replay(request, rules_version, view, scanned),
        };
        // These refusals come last, because they apply only to keys that the group owns.
        let holder = || job.what.current_blocker(view).map(|it| it.holder);
        Some(match read {
            Ok(_) if view.is_following && holder() == Some(COPY_LOCK) => Err(following()),
            Ok(read) => self.check_history(&job.what, at, view).map(|()| read),
            Err(failure) => Err(failure),
        })
    }

    /// Fails if a finished read was not allowed to use the history at its revision.
    fn check_history(
        &self,
        what: &ReadRequest,
        at: Option<u64>,
        view: &ReplicaView,
    ) -> Result<(), Failure> {
        let below_floor = matches!(what, ReadRequest::List(list) if list.below_floor);
        let is_pinned = matches!(what, ReadRequest::List(list) if list.is_pinned)
            || matches!(what, ReadRequest::Get(get) if get.is_pinned);
        let revision = view.oldest_readable(below_floor);
        match at.filter(|at| *at < revision) {
            None => Ok(()),
            Some(at) if is_pinned && self.replica.retains(view, at)? => Ok(()),
            Some(_) => Err(Failure::Compacted { revision }),
        }
    }

    fn fail(&self, job: ReadJob, failure: Failure) {
        if job.caller.is_gone() {
            self.replica.meters.scans_cancelled.increment(1);
        }
        self.replica.meters.unread.increment(1);
        job.caller.fail(failure);
    }

    fn get(
        &self,
        get: &Get,
        when: ReadAt,
        vnode: Vnode,
        view: &ReplicaView,
    ) -> Result<(ReplyBody, u64), Failure> {
        self.replica.published.load().read(vnode, &get.key);
        let read = |key: &Bytes, when| {
            let needs = Needs::value_if(!get.head || *key == get.beside);
            let find = |reader: &dyn Reader| {
                versions::read(reader, (view.storage, vnode), key, when, needs)
            };
            let found = match when {
                ReadAt::Now => view.records().get(key, || view.engine.read(find)),
                ReadAt::Revision(_) => find(view.engine.snapshot().as_ref()),
            };
            Ok::<_, Failure>(found.map_err(engine_failure)?.map(|found| found.record))
        };
        let beside = match get.beside.is_empty() {
            true => None,
            false => read(&get.beside, when)?,
        };
        let mut record = read(&get.key, when)?;
        if planted::is(planted::REVISION_OF_EARLIER_VIEW) && record.is_none() && when == ReadAt::Now
        {
            record = read(&get.key, ReadAt::Revision(view.highest))?;
        }
        if get.head
            && let Some(record) = &mut record
        {
            record.value.clear();
        }
        let limit = get.value_bytes_max as usize;
        let large = record
            .as_mut()
            .filter(|it| limit > 0 && it.value.len() > limit);
        let omitted_bytes = large.map_or(0, |it| std::mem::take(&mut it.value).len() as u32);
        let shown = record.iter().chain(&beside);
        let revision = shown.map(|record| record.mod_revision).max();
        let found = Found {
            record,
            beside: beside.map(Box::new),
            omitted_bytes,
        };
        Ok((ReplyBody::Found(found), revision.unwrap_or(0)))
    }

    /// Returns the status of an attempt, for a query that was confirmed in `term`.
    pub(crate) fn txn_status(&self, check: &CheckTxn, term: u64) -> ReplyBody {
        // Check before looking up the record: a driver that finishes in between has left its record by then.
        let is_driven = self.driven.has(check.attempt);
        let attempt = self.replica.published.prepared().get(check.attempt);
        ReplyBody::TxnStatus(match attempt {
            Some(attempt) => TxnStatus {
                revision: attempt.revision,
                path: attempt.path.clone(),
                aborted: false,
            },
            None if is_driven && !planted::is(planted::DRIVER_NOT_ASKED) => TxnStatus::default(),
            // The lost entry may be this attempt's Settle, which the next leader can commit.
            None if self.replica.inflight.has_lost_since(term) => TxnStatus::default(),
            // The driver has finished without deciding, or the record has been removed.
            None => self.forgotten_commit(check.attempt).unwrap_or(TxnStatus {
                aborted: true,
                ..TxnStatus::default()
            }),
        })
    }

    /// A recovered participant may have lost a Commit that it had acknowledged (router/protocols/group-recovery.md).
    fn forgotten_commit(&self, attempt: u64) -> Option<TxnStatus> {
        let hides_bug = planted::is(planted::DECISION_FORGOTTEN_EARLY)
            || planted::is(planted::DECISION_DROPPED_IN_RECOVERY);
        let recent = self.replica.published.prepared().recent();
        recent.status(attempt).filter(|_| !hides_bug)
    }
}

fn history(
    history: &History,
    pinned: Option<u64>,
    vnode: Vnode,
    view: &ReplicaView,
) -> Result<(ReplyBody, u64), Failure> {
    let compacted = view.history_floor;
    let snapshot = view.engine.snapshot();
    let below = match history.below {
        0 => u64::MAX,
        below => below,
    };
    let below = pinned.map_or(below, |pinned| below.min(pinned.saturating_add(1)));
    let limit = (history.limit as usize).clamp(1, limits::PAGE_KEYS_MAX);
    let found = versions::changes(
        snapshot.as_ref(),
        view.storage,
        vnode,
        &history.key,
        below..compacted,
        limit,
    );
    let (changes, more) = found.map_err(engine_failure)?;
    let revision = changes.first().map_or(0, |change| change.revision);
    Ok((ReplyBody::Changes(Changes { changes, more }), revision))
}

/// Returns the changes of keys after a revision. After the confirmation, this replica has applied everything that
/// any replica has.
fn replay(
    replay: &Replay,
    rules_version: u64,
    view: &ReplicaView,
    scanned: &mut u64,
) -> Result<(ReplyBody, u64), Failure> {
    let interests = watch::interests(&view.scope, &replay.interests, rules_version)?;
    let through = replay.through.max(view.resolved);
    let page = watch::past(view, &interests, (replay.after, through))?;
    *scanned = page.scanned_bytes;
    let (events, position) = (page.events, page.position);
    let followed = Followed {
        events,
        position,
        ..Followed::default()
    };
    Ok((ReplyBody::Followed(followed), position))
}

/// Waits for the reads of the next round. Returns `false` if the queue is closed.
async fn gather(queue: &mut mpsc::Receiver<ReadJob>, jobs: &mut Vec<ReadJob>) -> bool {
    if queue.recv_many(jobs, ROUND_READS_MAX).await == 0 {
        return false;
    }
    // Yield so that runnable tasks can add their reads to this round.
    tokio::task::yield_now().await;
    let room = ROUND_READS_MAX - jobs.len();
    jobs.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(room));
    true
}

/// Converts an interrupted scan into a failure. Returns `None` if the scan is long and must wait for the scan budget.
fn scan_failure(interrupted: Interrupted) -> Option<Failure> {
    match interrupted {
        Interrupted::TooLong => None,
        Interrupted::Deadline => Some(Failure::Deadline { unknown: false }),
        Interrupted::Engine(error) => Some(engine_failure(error)),
    }
}
