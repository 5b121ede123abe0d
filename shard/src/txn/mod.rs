//! Two-phase commit: transactions over groups, as the coordinator's leader drives them from its Prepare to the answer;
//! and writes that wait for a lock.
//!
//! ```text
//!  sequencer ─▶ Prepared here ─▶ Prepare there ─▶ Decide here ─▶ Commit there ─▶ answer ─▶ Forget here
//!                                     │ no, or no answer
//!                                     └▶ Abort here ─▶ Abort there ─▶ a new attempt, or a failure
//! ```
//!
//! That is how it goes up to format level 4; later the coordinator prepares nothing itself: `settle`.
//!
//! Memory is only a cache: [`recover`](TxnCoordinator::recover) finds transactions in the state that no driver
//! of this leader works on, and ends them (protocols.md §6). A client is told "committed" only of what is
//! applied in the coordinator's log.

mod attempt;
mod evaluate;
mod forget;
mod guess;
mod live;
mod names;
mod read_only;
mod recovery;
mod replay;
mod settle;

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{Outcome, Part, Reply, RequestId, Txn, TxnDone, Write};
use caucus_api::{Failure, ReplyBody, RequestBody, WriteAction};
use caucus_planted as planted;
use caucus_ring::ClusterMap;
use futures::future::BoxFuture;
use prost::Message;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, timeout_at};

use self::forget::Forgetting;
use self::live::Live;
pub(crate) use self::live::LiveAttempts;
use self::names::Names;
use crate::caller::{Caller, queue_is_full};
use crate::read::{ReadJob, ReadRequest};
use crate::replica::Replica;
use crate::state::{PreparedTxns, txn};
use crate::write::job::{Step, WriteJob, WriteKeys};
use crate::write::revisions::Revisions;

/// Writes of a group that may wait for locks.
const WAITING_MAX: usize = 4096;
/// Transactions over groups that a leader drives at a time.
const DRIVING_MAX: usize = 4096;

/// The way to the leaders of other groups.
pub trait OtherGroups: Send + Sync + 'static {
    /// Asks the leader of a group, again until there is an answer or the deadline passes. All that is
    /// sent this way may be sent twice.
    fn ask(
        &self,
        group: u32,
        body: RequestBody,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Reply, Failure>>;

    /// Whether a group was emptied and is gone, for good. `false` also if that isn't known here yet.
    fn is_gone(&self, group: u32) -> bool;

    /// Executes a transaction as a client would, over whatever groups its keys are in.
    fn transact(&self, txn: Txn, deadline: Instant)
    -> BoxFuture<'static, Result<TxnDone, Failure>>;
}

/// Drives the transactions of one group. Cheap to clone.
#[derive(Clone)]
pub(crate) struct TxnCoordinator {
    parts: Arc<Parts>,
}

struct Parts {
    replica: Arc<Replica>,
    others: Arc<dyn OtherGroups>,
    writes: mpsc::Sender<WriteJob>,
    reads: mpsc::Sender<ReadJob>,
    maps: watch::Receiver<Option<Arc<ClusterMap>>>,
    names: Names,
    forgetting: Forgetting,
    waiting: Arc<Semaphore>,
    driving: Arc<Semaphore>,
}

impl TxnCoordinator {
    pub(crate) fn new(
        replica: Arc<Replica>,
        others: Arc<dyn OtherGroups>,
        writes: mpsc::Sender<WriteJob>,
        reads: mpsc::Sender<ReadJob>,
        revisions: Revisions,
        maps: watch::Receiver<Option<Arc<ClusterMap>>>,
    ) -> TxnCoordinator {
        TxnCoordinator {
            parts: Arc::new(Parts {
                replica,
                others,
                writes,
                reads,
                maps,
                names: Names::new(revisions),
                forgetting: Forgetting::default(),
                waiting: Arc::new(Semaphore::new(WAITING_MAX)),
                driving: Arc::new(Semaphore::new(DRIVING_MAX)),
            }),
        }
    }

    /// Puts a write into the queue again: it gets a new revision.
    pub(crate) fn send(&self, job: WriteJob) {
        if let Err(full) = self.parts.writes.try_send(job) {
            full.into_inner().caller.fail(queue_is_full("writes"));
        }
    }

    /// The same when an attempt has ended. Meanwhile it has no revision.
    pub(crate) fn when_unlocked(&self, job: WriteJob, attempt: u64) {
        let replica = self.parts.replica.clone();
        self.send_after(job, async move {
            let prepared = replica.published.prepared();
            prepared.unlocked_for_writes(attempt).await;
        });
    }

    /// The same when what is in its way is over. It fails if its deadline comes first, or if too many wait.
    pub(crate) fn send_after(
        &self,
        job: WriteJob,
        over: impl Future<Output = ()> + Send + 'static,
    ) {
        let Ok(place) = self.parts.waiting.clone().try_acquire_owned() else {
            return job
                .caller
                .fail(Failure::Busy("writes that wait for locks".to_owned()));
        };
        let this = self.clone();
        tokio::spawn(async move {
            let in_time = timeout_at(job.deadline, over).await.is_ok();
            drop(place);
            match in_time {
                true => this.send(job),
                false => job.caller.fail(Failure::Unavailable {
                    reason: "a transaction over several groups isn't decided yet".to_owned(),
                    unknown: false,
                }),
            }
        });
    }

    /// Drives a transaction that is prepared here; `false` in between: somebody does already.
    pub(crate) fn drive(&self, job: WriteJob, attempt: u64, priority: u64, part: Part) {
        let Some(live) = self.take(attempt) else {
            // The same request again; when its attempt has ended, its outcome is known.
            return self.when_unlocked(job, attempt);
        };
        let this = self.clone();
        tokio::spawn(async move { this.run(job, live, priority, part).await });
    }

    /// Answers a transaction again that was executed before.
    pub(crate) fn replay(&self, job: WriteJob, outcome: Outcome) {
        let this = self.clone();
        tokio::spawn(async move { this.answer_again(job, outcome.revision).await });
    }

    /// The transactions over groups that stand here.
    pub(crate) fn prepared(&self) -> &PreparedTxns {
        self.parts.replica.published.prepared()
    }

    fn take(&self, attempt: u64) -> Option<Live> {
        self.parts.replica.driven.take(attempt)
    }

    /// A step in this group's log.
    pub(crate) async fn propose_step(
        &self,
        write: Write,
        deadline: Instant,
    ) -> Result<ReplyBody, Failure> {
        let (encoded, step) = (write.encode_to_vec().into(), Some(Step::Follow));
        self.propose(encoded, WriteKeys::Nothing, step, None, deadline)
            .await
    }

    /// A write of this leader itself.
    async fn propose(
        &self,
        encoded: Bytes,
        keys: WriteKeys,
        step: Option<Step>,
        term: Option<u64>,
        deadline: Instant,
    ) -> Result<ReplyBody, Failure> {
        let (caller, answer) = Caller::here();
        let job = WriteJob {
            caller,
            keys,
            step,
            session: 0,
            term,
            encoded,
            deadline,
        };
        // It is worth waiting for: it ends what is already in the state.
        let sent = timeout_at(deadline, self.parts.writes.send(job)).await;
        if !matches!(sent, Ok(Ok(()))) {
            return Err(Failure::Deadline { unknown: false });
        }
        body(answer.await.ok())
    }

    /// A transaction of this group alone that its leader makes by itself, in this term or not at all. It
    /// may be applied though this fails.
    pub(crate) async fn run_local_txn(
        &self,
        tree: Txn,
        term: u64,
        deadline: Instant,
    ) -> Result<TxnDone, Failure> {
        let keys = WriteKeys::Many(txn::read_write_set(&tree));
        let encoded: Bytes = self.local_write(tree)?.encode_to_vec().into();
        let answered = self.propose(encoded.clone(), keys, None, Some(term), deadline);
        match answered.await {
            Err(Failure::NotLeader { .. }) if planted::is(planted::LEASE_STEP_OF_OLD_TERM) => {
                let group = self.this_group();
                done(
                    self.ask_group(group, RequestBody::Write(encoded), deadline)
                        .await?,
                )
            }
            answered => done(answered?),
        }
    }

    /// The same in another group, whoever leads it.
    pub(crate) async fn run_txn_in(
        &self,
        group: u32,
        tree: Txn,
        deadline: Instant,
    ) -> Result<TxnDone, Failure> {
        let write = self.local_write(tree)?;
        let ask = RequestBody::Write(write.encode_to_vec().into());
        done(self.ask_group(group, ask, deadline).await?)
    }

    fn local_write(&self, tree: Txn) -> Result<Write, Failure> {
        let scope = self.parts.replica.published.scope();
        let routing = scope.routing.as_ref().ok_or(Failure::Moved { epoch: 0 })?;
        Ok(Write {
            // It isn't remembered.
            id: Some(RequestId::default()),
            rules_version: routing.rules.version(),
            action: Some(WriteAction::Own(tree)),
            ..Write::default()
        })
    }

    /// A transaction over any groups, as a client's.
    pub(crate) async fn run_global_txn(
        &self,
        tree: Txn,
        deadline: Instant,
    ) -> Result<TxnDone, Failure> {
        self.parts.others.transact(tree, deadline).await
    }

    /// A question to this group's own state.
    async fn read_state(
        &self,
        what: ReadRequest,
        rules_version: u64,
        deadline: Instant,
    ) -> Result<ReplyBody, Failure> {
        let (caller, answer) = Caller::here();
        let job = ReadJob::new(caller, rules_version, what, deadline);
        if self.parts.reads.try_send(job).is_err() {
            return Err(queue_is_full("reads"));
        }
        body(answer.await.ok())
    }

    pub(crate) async fn ask_group(
        &self,
        group: u32,
        ask: RequestBody,
        deadline: Instant,
    ) -> Result<ReplyBody, Failure> {
        body(Some(self.ask(group, ask, deadline).await?))
    }

    /// As the leader of a group says it.
    pub(crate) async fn ask(
        &self,
        group: u32,
        ask: RequestBody,
        deadline: Instant,
    ) -> Result<Reply, Failure> {
        self.parts.others.ask(group, ask, deadline).await
    }

    /// See [`OtherGroups::is_gone`]. Nothing stood prepared or decided in it when it went, and no key was left.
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
        // Nobody is left who could answer: the node is being stopped.
        None => Err(Failure::Unavailable {
            reason: "the node is stopping".to_owned(),
            unknown: true,
        }),
    }
}

fn done(body: ReplyBody) -> Result<TxnDone, Failure> {
    match body {
        ReplyBody::Txn(done) => Ok(done),
        _ => Err(Failure::Internal(
            "a transaction was answered with something else".to_owned(),
        )),
    }
}
