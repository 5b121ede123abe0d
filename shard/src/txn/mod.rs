//! Two-phase commit: the coordinator's leader drives a cross-group transaction from Prepare to the response.
//!
//! ```text
//!  attempt id ─▶ remote Prepare ─▶ local Settle ─▶ respond ─▶ remote Commit ─▶ local Forget
//!                    │ no               │ no
//!                    └▶ remote Abort ◀──┘ ─▶ a new attempt, or a failure
//! ```
//!
//! The coordinator does not prepare: one Settle entry checks its keys, executes its part and records the decision.
//! `settle` drives an attempt up to the decision, and `attempt` completes it.
//! `deferred` serves the groups that only contribute small reads, and need no Prepare.
//!
//! In-memory state is only a cache: [`recover`](TxnCoordinator::recover) finds transactions in the state that no driver
//! on this leader owns, and resolves them (shard/protocols/transactions.md). A commit is reported to the client only after it is
//! applied in the coordinator's log.

mod attempt;
mod attempt_ids;
mod deferred;
mod duplicates;
mod evaluate;
mod no_op_check;
mod read_only;
mod recovery;
mod replay;
mod settle;

use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use caucus_api::shard::{Reply, RequestId, Txn, TxnDone, Write};
use caucus_api::{Failure, ReplyBody, RequestBody, WriteAction};
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_planted as planted;
use caucus_ring::ClusterMap;
use caucus_state::WriteKeys;
use caucus_state::{PreparedTxns, txn};
use caucus_sync::atomic::{AtomicU64, Ordering};
use caucus_sync::{Mutex, watch};
use prost::Message;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

pub(crate) use self::attempt::{CONFLICT_PAUSE, unknown};
use self::attempt_ids::AttemptIds;
use crate::caller::Caller;
use crate::failure::queue_is_full;
use crate::live_attempts::{AttemptGuard, LiveAttempts};
use crate::other_groups::OtherGroups;
use crate::read::{ReadJob, ReadRequest};
use crate::replica::LocalReplica;
use crate::write::job::{MarkedGrant, Step, WriteJob};
use crate::write::queue::WriteSender;
use crate::write::revisions::Revisions;
use crate::write::seniority::{RetryMemory, TxnAge};

/// The maximum number of transactions per group that wait for a no-op check or a snapshot read.
const WAITING_MAX: usize = 4096;
/// The maximum number of cross-group transactions that a leader drives at a time.
const DRIVING_MAX: usize = 4096;

/// Drives the transactions of one group. Cheap to clone.
#[derive(Clone)]
pub(crate) struct TxnCoordinator {
    parts: Arc<Inner>,
    /// In a [`metered`](Self::metered) handle: the read cost of all its steps.
    scanned_bytes: Option<Arc<AtomicU64>>,
    /// Whether the handle's reads use the liveness lane.
    is_liveness: bool,
    /// The [`Caller::auth_version`] with which the handle proposes a request's decisive entry.
    auth_version: u64,
}

struct Inner {
    replica: Arc<LocalReplica>,
    others: Arc<dyn OtherGroups>,
    driven: Arc<LiveAttempts>,
    writes: WriteSender,
    reads: mpsc::Sender<ReadJob>,
    liveness_reads: mpsc::Sender<ReadJob>,
    maps: watch::Receiver<Option<Arc<ClusterMap>>>,
    names: AttemptIds,
    /// The ages of the requests that have failed recently.
    ages: Mutex<RetryMemory<TxnAge>>,
    running: duplicates::RunningRequests,
    waiting: Arc<Semaphore>,
    /// The places of read-only liveness transactions, which ordinary ones cannot take.
    liveness_waiting: Arc<Semaphore>,
    driving: Arc<Semaphore>,
}

impl TxnCoordinator {
    pub(crate) fn new(
        replica: Arc<LocalReplica>,
        others: Arc<dyn OtherGroups>,
        driven: Arc<LiveAttempts>,
        writes: WriteSender,
        [reads, liveness_reads]: [mpsc::Sender<ReadJob>; 2],
        revisions: Revisions,
        maps: watch::Receiver<Option<Arc<ClusterMap>>>,
    ) -> TxnCoordinator {
        TxnCoordinator {
            parts: Arc::new(Inner {
                replica,
                others,
                driven,
                writes,
                reads,
                liveness_reads,
                maps,
                names: AttemptIds::new(revisions),
                ages: Mutex::default(),
                running: duplicates::RunningRequests::default(),
                waiting: Arc::new(Semaphore::new(WAITING_MAX)),
                liveness_waiting: Arc::new(Semaphore::new(WAITING_MAX)),
                driving: Arc::new(Semaphore::new(DRIVING_MAX)),
            }),
            scanned_bytes: None,
            is_liveness: false,
            auth_version: 0,
        }
    }

    /// Returns a handle for the steps of one request.
    fn metered(&self) -> TxnCoordinator {
        TxnCoordinator {
            parts: self.parts.clone(),
            scanned_bytes: Some(Arc::default()),
            is_liveness: false,
            auth_version: 0,
        }
    }

    /// Returns a handle whose decision, or whose first step of a revocation, fails if the request's accounts are outdated.
    pub(crate) fn authorized_by(self, auth_version: u64) -> TxnCoordinator {
        TxnCoordinator {
            auth_version,
            ..self
        }
    }

    fn add_cost(&self, reply: &Reply) {
        if let Some(total) = &self.scanned_bytes {
            total.fetch_add(reply.scanned_bytes, Ordering::Relaxed);
        }
    }

    /// Adds the read cost of the completed steps to the request's reply.
    fn charge(&self, caller: &mut Caller) {
        if let Some(total) = &self.scanned_bytes {
            caller.scanned_bytes += total.load(Ordering::Relaxed);
        }
    }

    /// Queues a write, which then gets a new revision.
    pub(crate) fn send(&self, job: WriteJob) {
        if let Err(full) = self.parts.writes.lane(&job).try_send(job) {
            RequestQueue::Write.count_shed(ShedCause::Full);
            full.into_inner().caller.fail(queue_is_full("writes"));
        }
    }

    /// Reconstructs the response to a transaction that was already executed.
    pub(crate) fn replay(&self, job: WriteJob, stored: TxnDone) {
        let this = self.metered();
        tokio::spawn(async move { this.replay_response(job, stored).await });
    }

    /// Returns the group's prepared and decided cross-group transactions.
    pub(crate) fn prepared(&self) -> &PreparedTxns {
        self.parts.replica.published.prepared()
    }

    /// Returns the home group of a lease, according to this node's map.
    pub(crate) fn home_of_lease(&self, id: u64) -> Option<u32> {
        let map = self.parts.maps.borrow();
        map.as_ref()
            .map(|map| map.owner(map.ring().lease_vnode(id)).0)
    }

    fn ages(&self) -> MutexGuard<'_, RetryMemory<TxnAge>> {
        self.parts.ages.lock().expect("the mutex is not poisoned")
    }

    fn take(&self, attempt: u64) -> Option<AttemptGuard> {
        self.parts.driven.take(attempt)
    }

    /// Proposes a step in this group's log.
    pub(crate) async fn propose_step(
        &self,
        write: Write,
        deadline: Instant,
    ) -> Result<ReplyBody, Failure> {
        let (encoded, step) = (write.encode_to_vec().into(), Some(Step::continuing(&write)));
        self.propose(encoded, WriteKeys::Nothing, step, None, None, deadline)
            .await
    }

    /// Submits an internal write of this leader and waits for its result.
    async fn propose(
        &self,
        encoded: Bytes,
        keys: WriteKeys,
        step: Option<Step>,
        term: Option<u64>,
        early_grant: Option<MarkedGrant>,
        deadline: Instant,
    ) -> Result<ReplyBody, Failure> {
        let job = |caller| WriteJob {
            early_grant,
            term,
            ..internal_job(caller, encoded, keys, step, deadline)
        };
        self.submit(job).await
    }

    /// Queues the write that `job` builds for a local caller, and waits for its result.
    async fn submit(&self, job: impl FnOnce(Caller) -> WriteJob) -> Result<ReplyBody, Failure> {
        let (caller, response) = Caller::here();
        let mut job = job(caller);
        if matches!(job.step, None | Some(Step::Settle { .. })) {
            job.caller.auth_version = self.auth_version;
        }
        // Wait for queue space, because the step finishes work that is already in the state.
        let sent = timeout_at(job.deadline, self.parts.writes.lane(&job).send(job)).await;
        if !matches!(sent, Ok(Ok(()))) {
            return Err(Failure::Deadline { unknown: false });
        }
        body(response.await.ok().inspect(|reply| self.add_cost(reply)))
    }

    /// Like [`run_local_txn`](Self::run_local_txn), but deduplicates the transaction under a router's request ID, in the home
    /// vnode of a lease. The result of a duplicate is `forgotten`, and has the revision of the first execution.
    pub(crate) async fn run_lease_request(
        &self,
        tree: Txn,
        (lease, request): (u64, RequestId),
        term: u64,
        deadline: Instant,
    ) -> Result<TxnDone, Failure> {
        let keys = WriteKeys::Many(txn::read_write_set(&tree));
        let write = Write {
            id: Some(request),
            key: Bytes::copy_from_slice(&caucus_ring::lease_key(lease)),
            action: Some(WriteAction::Txn(tree)),
            ..self.local_write(Txn::default())?
        };
        let encoded = write.encode_to_vec().into();
        let job = |caller| WriteJob {
            // The entry then carries the session's progress, which releases earlier outcomes.
            session: request.session,
            term: Some(term),
            ..internal_job(caller, encoded, keys, None, deadline)
        };
        done(self.submit(job).await?)
    }

    /// Executes an internal single-group transaction, only in `term`. The transaction may be applied even if this call
    /// fails.
    pub(crate) async fn run_local_txn(
        &self,
        tree: Txn,
        term: u64,
        deadline: Instant,
    ) -> Result<TxnDone, Failure> {
        let keys = WriteKeys::Many(txn::read_write_set(&tree));
        let encoded: Bytes = self.local_write(tree)?.encode_to_vec().into();
        let answered = self.propose(encoded.clone(), keys, None, Some(term), None, deadline);
        match answered.await {
            Err(Failure::NotLeader { .. }) if planted::is(planted::LEASE_STEP_OF_OLD_TERM) => {
                let group = self.this_group();
                done(
                    self.call_group(group, RequestBody::Write(encoded), deadline)
                        .await?,
                )
            }
            answered => done(answered?),
        }
    }

    /// Executes an internal single-group transaction in another group, under any leader.
    pub(crate) async fn run_txn_in(
        &self,
        group: u32,
        tree: Txn,
        deadline: Instant,
    ) -> Result<TxnDone, Failure> {
        let write = self.local_write(tree)?;
        let body = RequestBody::Write(write.encode_to_vec().into());
        done(self.call_group(group, body, deadline).await?)
    }

    fn local_write(&self, tree: Txn) -> Result<Write, Failure> {
        let scope = self.parts.replica.published.view().scope.clone();
        let routing = scope.routing.as_ref().ok_or(Failure::Moved { epoch: 0 })?;
        Ok(Write {
            // Internal writes are not de-duplicated.
            id: Some(RequestId::default()),
            rules_version: routing.rules.version(),
            action: Some(WriteAction::Own(tree)),
            ..Write::default()
        })
    }

    /// Executes a transaction across any groups, as a client would.
    pub(crate) async fn run_global_txn(
        &self,
        tree: Txn,
        deadline: Instant,
    ) -> Result<TxnDone, Failure> {
        self.parts.others.transact(tree, deadline).await
    }

    /// Reads this group's own state.
    async fn read_state(
        &self,
        what: ReadRequest,
        rules_version: u64,
        deadline: Instant,
    ) -> Result<ReplyBody, Failure> {
        let (caller, response) = Caller::here();
        let job = ReadJob::new(caller, rules_version, what, deadline);
        let lane = match self.is_liveness {
            true => &self.parts.liveness_reads,
            false => &self.parts.reads,
        };
        if lane.try_send(job).is_err() {
            RequestQueue::Read.count_shed(ShedCause::Full);
            return Err(queue_is_full("reads"));
        }
        body(response.await.ok().inspect(|reply| self.add_cost(reply)))
    }

    pub(crate) async fn call_group(
        &self,
        group: u32,
        request_body: RequestBody,
        deadline: Instant,
    ) -> Result<ReplyBody, Failure> {
        body(Some(self.call_leader(group, request_body, deadline).await?))
    }

    /// Sends a request to a group's leader and returns the whole reply.
    pub(crate) async fn call_leader(
        &self,
        group: u32,
        body: RequestBody,
        deadline: Instant,
    ) -> Result<Reply, Failure> {
        let reply = self.parts.others.call_leader(group, body, deadline).await;
        reply.inspect(|reply| self.add_cost(reply))
    }

    /// Calls [`OtherGroups::is_gone`]. A removed group had no keys and no prepared or decided transactions.
    pub(crate) fn is_gone(&self, group: u32) -> bool {
        self.parts.others.is_gone(group)
    }

    pub(crate) fn this_group(&self) -> u32 {
        self.parts.replica.group.id()
    }
}

fn body(reply: Option<Reply>) -> Result<ReplyBody, Failure> {
    match reply.and_then(|reply| reply.body) {
        Some(ReplyBody::Error(error)) => Err(error.into()),
        Some(body) => Ok(body),
        // The reply was dropped, which means that the node is stopping.
        None => Err(Failure::Unavailable {
            reason: "the node is stopping".to_owned(),
            unknown: true,
        }),
    }
}

/// Builds the job of a write that the leader itself proposes.
fn internal_job(
    caller: Caller,
    encoded: Bytes,
    keys: WriteKeys,
    step: Option<Step>,
    deadline: Instant,
) -> WriteJob {
    WriteJob {
        caller,
        keys,
        // An internal write that is not a transaction step maintains a lease.
        is_liveness: step.is_none(),
        step,
        session: 0,
        sequence: None,
        term: None,
        encoded,
        revisions: 1,
        deadline,
        queue_place: None,
        early_grant: None,
    }
}

fn done(body: ReplyBody) -> Result<TxnDone, Failure> {
    match body {
        ReplyBody::Txn(done) => Ok(done),
        _ => Err(Failure::Internal(
            "unexpected response to a transaction".to_owned(),
        )),
    }
}
