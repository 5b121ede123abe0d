//! Linearizable reads of one group, with one leadership confirmation for all waiting reads.
//!
//! For each read (protocols.md §5), the confirmation starts after the read arrived, every write to its keys that was in
//! flight on arrival is resolved, and then the current state is read. A leader that cannot learn the outcome of such a
//! write returns `NotLeader`, never data.
//!
//! Reads that need no confirmation are in `unconfirmed`, and reads on followers are in `local`.

mod admission;
mod evaluation;
mod listing;
mod local;
mod metered;
mod unconfirmed;

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{
    Changes, CheckTxn, Evaluate, Followed, Found, Get, History, List, Record, Replay, TxnStatus,
};
use caucus_api::{Failure, ReplyBody, limits};
use caucus_engine::keys;
use caucus_planted as planted;
use caucus_raft::{ConfirmError, run_blocking};
use caucus_ring::Vnode;
use caucus_state::budget::Interrupted;
use caucus_state::paging::Pages;
use caucus_state::txn::ReadWriteSet;
use caucus_state::versions::{self, Needs, ReadAt};
use caucus_state::{COPY_LOCK, Scope, is_staged_batch};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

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
    /// The last staged batch of a followed store when the read first met one. Later batches were decided after its arrival,
    /// and a steady stream of them would starve it.
    last_staged: Option<u64>,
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
            last_staged: None,
            confirmed_term: 0,
            caller,
            rules_version,
            what,
            deadline,
        }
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

    fn when(&self) -> ReadAt {
        self.at().map_or(ReadAt::Now, ReadAt::Revision)
    }
}

/// The read task of one group.
pub(crate) struct Reads {
    pub(crate) replica: Arc<LocalReplica>,
    pub(crate) waiting: Arc<Semaphore>,
    pub(crate) pages: Pages<Scope>,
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
            // Collected after the reads arrived, so the waits cover all writes that were in flight then.
            let mut waits: Vec<InFlightWait> =
                jobs.iter().map(|job| self.wait_for(&job.what)).collect();
            match self.confirm().await {
                Ok(term) => {
                    if planted::is(planted::CONFIRMED_BY_EARLIER_ROUND) {
                        jobs.extend(std::iter::from_fn(|| queue.try_recv().ok()));
                        waits.resize_with(jobs.len(), InFlightWait::default);
                    }
                    // A leader never installs a snapshot, so this storage is complete and open.
                    let storage = self.replica.group.view().storage();
                    let now = Instant::now();
                    for (mut job, wait) in jobs.drain(..).zip(waits) {
                        job.caller.taken(now);
                        job.confirmed_term = term;
                        self.serve_when_settled(job, wait, storage);
                    }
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

    /// Returns a prepared transaction that may still change the result of a read.
    fn stopped_by(&self, what: &ReadRequest) -> Option<u64> {
        if planted::is(planted::READ_PASSES_PREPARED) {
            return None;
        }
        let prepared = self.replica.published.prepared();
        let beside = |key: &Bytes| match key.is_empty() {
            true => None,
            false => prepared.stops_key(key, what.at()),
        };
        match what {
            ReadRequest::Get(get) => {
                let stops = prepared.stops_key(&get.key, what.at());
                stops.or_else(|| beside(&get.beside))
            }
            ReadRequest::List(list) => {
                let stops = prepared.stops_range(&list.start, &list.end, what.at());
                stops.or_else(|| beside(&list.beside))
            }
            ReadRequest::History(history) => prepared.stops_key(&history.key, None),
            ReadRequest::Evaluate(_, set) => prepared.stops(set, what.at()),
            ReadRequest::CheckTxn(_) | ReadRequest::Replay(_) => None,
        }
    }

    fn serve_when_settled(
        self: &Arc<Self>,
        job: ReadJob,
        wait: InFlightWait,
        storage: keys::StorageId,
    ) {
        let mut job = job;
        if wait.is_settled() && job.class == Class::Inline {
            match self.serve(job, storage) {
                None => return,
                Some(Stopped::Locked(stopped, _) | Stopped::Long(stopped)) => job = stopped,
            }
        }
        let Ok(place) = self.waiting.clone().try_acquire_owned() else {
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
            this.serve_when_unlocked(job, storage).await;
        });
    }

    async fn serve_when_unlocked(self: &Arc<Self>, mut job: ReadJob, storage: keys::StorageId) {
        loop {
            let served = if job.class == Class::Inline {
                self.serve(job, storage)
            } else {
                let Some(job) = self.admit(job).await else {
                    return;
                };
                // If runtime shutdown cancels the job, its caller does not hang: the link closes too.
                let this = self.clone();
                let serve = move || this.serve(job, storage);
                run_blocking(self.replica.group.view().engine().as_ref(), serve)
                    .await
                    .unwrap_or(None)
            };
            let by;
            (job, by) = match served {
                None => return,
                Some(Stopped::Locked(locked, by)) => (locked, by),
                Some(Stopped::Long(long)) => {
                    job = long;
                    continue;
                }
            };
            self.replica.meters.read_locked.increment(1);
            let unlocked = self.replica.published.prepared().unlocked(by);
            if tokio::time::timeout_at(job.deadline, unlocked)
                .await
                .is_err()
            {
                return self.fail(job, blocked_by_transaction());
            }
        }
    }

    /// Serves a read. Returns the job if a prepared transaction blocks it or if it exceeds the inline budget.
    fn serve(&self, mut job: ReadJob, storage: keys::StorageId) -> Option<Stopped> {
        // Load these before checking locks and reading, so that the data is at least as new as they are.
        let position = job
            .what
            .at()
            .is_none()
            .then(|| self.replica.published.position());
        let highest = self.replica.published.highest();
        let last_holder = || self.replica.published.prepared().last_holder();
        if let Some(by) = self.stopped_by(&job.what)
            && (!is_staged_batch(by) || by <= *job.last_staged.get_or_insert_with(last_holder))
        {
            job.permit = None;
            return Some(Stopped::Locked(job, by));
        }
        let is_here = || self.replica.group.view().storage() == storage;
        match self.execute(&job, highest, storage, is_here) {
            None => return Some(Stopped::Long(job.into_long())),
            Some(Ok((body, revision))) => {
                self.replica.meters.read.increment(1);
                job.charge(&body);
                job.caller.answer_at(position, body, highest.max(revision));
            }
            Some(Err(failure)) => self.fail(job, failure),
        }
        None
    }

    /// Returns the response and the highest revision in it, or `None` if the read exceeds the inline budget. `highest` is
    /// the revision that was applied before the read started, and `is_here` tells whether `storage` still holds the state.
    fn execute(
        &self,
        job: &ReadJob,
        highest: u64,
        storage: keys::StorageId,
        is_here: impl Fn() -> bool,
    ) -> Option<Result<(ReplyBody, u64), Failure>> {
        let (published, rules_version) = (&self.replica.published, job.rules_version);
        let scope = published.scope();
        let read = match &job.what {
            ReadRequest::Get(get) => {
                let vnode = scope.vnode(&get.key, rules_version);
                vnode.and_then(|vnode| self.get(get, (job.what.when(), highest), vnode, storage))
            }
            ReadRequest::List(list) => self.list(list, job, storage)?,
            ReadRequest::History(history) => {
                let vnode = scope.vnode(&history.key, rules_version);
                vnode.and_then(|vnode| self.history(history, vnode, storage))
            }
            ReadRequest::CheckTxn(check) => Ok((self.txn_status(check, job.confirmed_term), 0)),
            ReadRequest::Evaluate(evaluate, set) => {
                // A no-op check has a small limit of its own.
                let budget = (set.has_ranges() && !evaluate.guess).then(|| job.budget());
                self.evaluate(evaluate, budget, rules_version, storage)?
            }
            ReadRequest::Replay(replay) => self.replay(replay, rules_version),
        };
        // Check after reading: a concurrent snapshot, move, copy or compaction may have removed some of the data.
        let below_floor = matches!(&job.what, ReadRequest::List(list) if list.below_floor);
        let revision = published.oldest_readable(below_floor);
        let is_compacted = job.what.at().is_some_and(|at| at < revision);
        Some(match read {
            Ok(_) if !is_here() => Err(Failure::NotLeader { leader: None }),
            Ok(_) if !Arc::ptr_eq(&scope, &published.scope()) => Err(Failure::Moved { epoch: 0 }),
            Ok(_) if published.is_following() && self.stopped_by(&job.what) == Some(COPY_LOCK) => {
                Err(following())
            }
            Ok(_) if is_compacted => Err(Failure::Compacted { revision }),
            read => read,
        })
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
        (mut when, highest): (ReadAt, u64),
        vnode: Vnode,
        storage: keys::StorageId,
    ) -> Result<(ReplyBody, u64), Failure> {
        self.replica.published.load().read(vnode, &get.key);
        let view = self.replica.group.view();
        let (mut beside, mut found) = (None, None);
        let needs = |key: &Bytes| Needs::value_if(!get.head || *key == get.beside);
        if when == ReadAt::Now {
            let engine = &**view.engine();
            let records = self.replica.published.records();
            let read = |key: &Bytes| {
                let find = || versions::read(engine, (storage, vnode), key, when, needs(key));
                let found = records.get(storage, key, find)?;
                Ok(found.map(|found| found.record))
            };
            if !get.beside.is_empty() {
                beside = read(&get.beside).map_err(engine_failure)?;
            }
            let record = read(&get.key).map_err(engine_failure)?;
            // A record that predates both lookups already existed at the first one.
            let is_old = |record: &Record| record.mod_revision <= highest;
            let may_be_newer = || self.replica.published.visible_max() > highest;
            if !get.beside.is_empty() && record.is_none() && highest > 0 && may_be_newer() {
                // An absent znode has no revision that would tell its reader which watch events must come first.
                when = ReadAt::Revision(highest);
            } else if get.beside.is_empty() || record.as_ref().is_none_or(is_old) {
                found = Some(record);
            }
        }
        let mut record = match found {
            Some(record) => record,
            // Use a snapshot, because a write may land between the two lookups.
            None => {
                let snapshot = view.engine().snapshot();
                let read = |key: &Bytes| {
                    let found = versions::read(&*snapshot, (storage, vnode), key, when, needs(key));
                    Ok::<_, Failure>(found.map_err(engine_failure)?.map(|found| found.record))
                };
                if !get.beside.is_empty() {
                    beside = read(&get.beside)?;
                }
                read(&get.key)?
            }
        };
        if get.head
            && let Some(record) = &mut record
        {
            record.value.clear();
        }
        let shown = record.iter().chain(&beside);
        let revision = shown.map(|record| record.mod_revision).max();
        let beside = beside.map(Box::new);
        Ok((
            ReplyBody::Found(Found { record, beside }),
            revision.unwrap_or(0),
        ))
    }

    fn history(
        &self,
        history: &History,
        vnode: Vnode,
        storage: keys::StorageId,
    ) -> Result<(ReplyBody, u64), Failure> {
        let compacted = self.replica.published.history_floor();
        let snapshot = self.replica.group.view().engine().snapshot();
        let below = match history.below {
            0 => u64::MAX,
            below => below,
        };
        let limit = (history.limit as usize).clamp(1, limits::PAGE_KEYS_MAX);
        let found = versions::changes(
            snapshot.as_ref(),
            storage,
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
    fn replay(&self, replay: &Replay, rules_version: u64) -> Result<(ReplyBody, u64), Failure> {
        let scope = self.replica.published.scope();
        let interests = watch::interests(&scope, &replay.interests, rules_version)?;
        let through = replay.through.max(self.replica.published.feed().position());
        let wants = |key: &[u8], vnode| watch::wants(&interests, key, vnode);
        let between = (replay.after, through);
        let past = watch::past(&self.replica, &wants, between)?;
        let (events, position) = past;
        let followed = Followed {
            events,
            position,
            ..Followed::default()
        };
        Ok((ReplyBody::Followed(followed), position))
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
            // Either the coordinator prepared first and has since removed the record, or the driver finished without
            // deciding.
            None => self.forgotten_commit(check.attempt).unwrap_or(TxnStatus {
                aborted: true,
                ..TxnStatus::default()
            }),
        })
    }

    /// A recovered participant may have lost a Commit that it had acknowledged (protocols.md §13).
    fn forgotten_commit(&self, attempt: u64) -> Option<TxnStatus> {
        let hides_bug = planted::is(planted::DECISION_FORGOTTEN_EARLY)
            || planted::is(planted::DECISION_DROPPED_IN_RECOVERY);
        let recent = self.replica.published.prepared().recent();
        recent.status(attempt).filter(|_| !hides_bug)
    }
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

/// A read that has to wait.
enum Stopped {
    /// The read waits for the prepared transaction of this attempt.
    Locked(ReadJob, u64),
    /// The read waits for the scan budget.
    Long(ReadJob),
}

/// Converts an interrupted scan into a failure. Returns `None` if the scan is long and must wait for the scan budget.
fn scan_failure(interrupted: Interrupted) -> Option<Failure> {
    match interrupted {
        Interrupted::TooLong => None,
        Interrupted::Deadline => Some(Failure::Deadline { unknown: false }),
        Interrupted::Engine(error) => Some(engine_failure(error)),
    }
}
