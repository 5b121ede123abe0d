//! The request entry points of one replica.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{Hashed, NoOpMode, ReadMode, Request, Unit};
use caucus_api::{Failure, ReplyBody, RequestBody, WriteAction};
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_raft::Leadership;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::caller::Caller;
use crate::failure::queue_is_full;
use crate::lease::Lessor;
use crate::moves::MoveReceiver;
use crate::node::requests::read_job;
use crate::node::samples::SizeSamples;
use crate::node::space;
use crate::read::{LocalReads, ReadJob, Reads};
use crate::replica::LocalReplica;
use crate::sequencer::contention::ContentionTable;
use crate::throttle::Foreground;
use crate::txn::TxnCoordinator;
use crate::watch::FollowJob;
use crate::write::job::{MarkedGrant, Step, WriteJob};
use crate::write::no_op::changes_nothing;
use crate::write::queue::WriteSender;
use crate::{Options, idempotency};

/// The queues and handlers through which requests reach one replica.
pub(crate) struct ReplicaHandle {
    pub(crate) replica: Arc<LocalReplica>,
    pub(crate) txns: TxnCoordinator,
    pub(crate) writes: WriteSender,
    pub(crate) reads: mpsc::Sender<ReadJob>,
    /// Probes and queries for the outcome of a transaction, which have rounds of their own.
    pub(crate) liveness_reads: mpsc::Sender<ReadJob>,
    /// Serves unconfirmed reads, which bypass the read queue.
    pub(crate) reading: Arc<Reads>,
    pub(crate) local_reads: LocalReads,
    pub(crate) follows: mpsc::Sender<FollowJob>,
    pub(crate) lessor: Arc<Lessor>,
    pub(crate) moves: Arc<MoveReceiver>,
    pub(crate) contention: Arc<ContentionTable>,
    pub(crate) size_samples: Arc<SizeSamples>,
    /// Stops the replica's tasks.
    pub(crate) removed: CancellationToken,
}

impl ReplicaHandle {
    /// Validates and queues a write.
    pub(crate) fn write(
        &self,
        encoded: Bytes,
        no_op_mode: NoOpMode,
        early_grant: Option<MarkedGrant>,
        options: &Options,
        deadline: Instant,
        caller: Caller,
    ) {
        let (group, published) = (&self.replica.group, &self.replica.published);
        let checked = match space::admit(group, &encoded) {
            Ok(checked) => checked,
            Err(failure) => return caller.fail(failure),
        };
        let (write, view) = (checked.write, published.view());
        // The log would reject the write too. Its retries would delay the move, and the request would learn late of the
        // new owner.
        if checked.step.is_none() && view.is_frozen(&write.key, write.rules_version) {
            return caller.fail(Failure::Moved { epoch: 0 });
        }
        if let Err(failure) = self.writes.admit(&write, deadline) {
            return caller.fail(failure);
        }
        let keys_max = options.idempotency_keys_max;
        if checked.has_idempotency_key
            && let Err(failure) = idempotency::admit(&self.replica, &write, keys_max)
        {
            return caller.fail(failure);
        }
        let may_skip = no_op_mode == NoOpMode::Skip;
        if (may_skip || checked.is_guess) && changes_nothing(group.id(), &view, &write) {
            return caller.respond(ReplyBody::Skipped(Unit {}), 0);
        }
        let at_least = caller.at_least;
        let is_own = matches!(write.action, Some(WriteAction::Own(_)));
        let is_tracked = checked.step.is_none() && !checked.has_idempotency_key && !is_own;
        let job = WriteJob {
            caller,
            keys: checked.keys,
            step: checked.step.clone(),
            session: checked.session,
            sequence: write.id.filter(|_| is_tracked).map(|id| id.sequence),
            is_liveness: self.writes.has_priority(&write, &view),
            term: None,
            encoded,
            revisions: caucus_state::txn::revision_count(&write),
            deadline,
            queue_place: None,
            early_grant,
        };
        // The no-op check of a cross-group transaction needs the other groups too.
        if may_skip && job.step == Some(Step::Drive) {
            return self.txns.guess(job, write);
        }
        // Evaluate at a revision that is known to be granted. Without one, the request goes through the log.
        let unsure = !checked.reads_only;
        if (!unsure || no_op_mode == NoOpMode::Evaluate) && at_least > 0 {
            return self.txns.read_only(job, unsure);
        }
        self.txns.execute(job, write);
        if let Some(Step::End { attempt, .. }) = checked.step {
            // The commit or abort is queued, so writes that wait for its locks may be queued after it.
            published.prepared().ends(attempt, true);
        }
    }

    /// Queues a read that requires leadership confirmation.
    pub(crate) fn read(&self, request: Request, deadline: Instant, caller: Caller) {
        let queue = self.read_lane(&request);
        if let Some(job) = read_job(request, deadline, caller) {
            enqueue(queue, job);
        }
    }

    fn read_lane(&self, request: &Request) -> &mpsc::Sender<ReadJob> {
        match request.is_liveness() {
            true => &self.liveness_reads,
            false => &self.reads,
        }
    }

    /// Serves a read of the latest state from this replica, which need not be the leader. After a failure, the router
    /// sends the read to the leader.
    pub(crate) fn read_locally(
        &self,
        request: Request,
        leadership: Leadership,
        deadline: Instant,
        caller: Caller,
    ) {
        let is_latest = match &request.body {
            Some(RequestBody::Get(get)) => get.revision == 0,
            Some(RequestBody::List(list)) => list.revision == 0,
            _ => false,
        };
        if !is_latest || leadership.leader.is_none() || self.replica.group.is_corrupt() {
            return caller.fail(Failure::NotLeader { leader: None });
        }
        let (mode, leader_queue) = (request.read_mode(), self.read_lane(&request));
        let Some(mut job) = read_job(request, deadline, caller) else {
            return;
        };
        if self.local_reads.needs_no_round(mode, &job.caller) {
            if mode == ReadMode::Global && !leadership.here {
                self.local_reads.unreported.add(&job.what);
            }
            return self.reading.serve_local_state(job);
        }
        if mode == ReadMode::Global {
            let timed = |reply| self.replica.throttle.timed(Foreground::PointRead, reply);
            job.caller = job.caller.map_reply(timed);
        }
        match leadership.here {
            true => enqueue(leader_queue, job),
            false => enqueue(&self.local_reads.queue, job),
        }
    }

    /// Serves a read that requires no quorum.
    pub(crate) fn unconfirmed(&self, request: Request, deadline: Instant, caller: Caller) {
        if self.replica.group.is_corrupt() {
            return caller.fail(Failure::NoReplica);
        }
        if let Some(RequestBody::Resolve(resolve)) = request.body {
            return self.reading.resolve(resolve, deadline, caller);
        }
        if let Some(job) = read_job(request, deadline, caller) {
            self.reading.unconfirmed(job);
        }
    }

    /// Replies with the hash of the state. Any replica can serve this request.
    pub(crate) fn hash(&self, caller: Caller) {
        let view = self.replica.published.view();
        let hashed = view.applied;
        let body = ReplyBody::Hashed(Hashed {
            index: hashed.index,
            term: hashed.term,
            hash: Bytes::copy_from_slice(&hashed.hash.to_le_bytes()),
        });
        caller.respond_as_of(view.highest, None, body);
    }
}

fn enqueue(queue: &mpsc::Sender<ReadJob>, job: ReadJob) {
    if let Err(full) = queue.try_send(job) {
        RequestQueue::Read.count_shed(ShedCause::Full);
        full.into_inner().caller.fail(queue_is_full("reads"));
    }
}
