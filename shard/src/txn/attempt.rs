//! The steps of an attempt around its decision: collecting a vote, committing, and reporting the outcome.

use std::time::Duration;

use caucus_api::shard::{
    Commit, EarlyGrant, Forget, OpResponse, Part, Prepare, Problem, Reply, Request, RequestId, Txn,
    TxnDone, Write,
};
use caucus_api::{Failure, ReplyBody, RequestBody, WriteAction};
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_state::{WriteKeys, txn};
use futures::future::join_all;
use prost::Message;
use tokio::time::Instant;

use super::TxnCoordinator;
use super::deferred::DrivenRequest;
use crate::caller::Caller;
use crate::write::job::{Step, WriteJob};

/// The part of a request's time that is reserved for the steps after the last Prepare.
const DECIDE_RESERVE: Duration = Duration::from_millis(500);
/// The timeout of a step that ends an attempt, after which recovery takes over.
pub(super) const END_WAIT: Duration = Duration::from_secs(10);
/// The backoff after a conflict with an older transaction, which avoids an immediate second conflict.
pub(crate) const CONFLICT_PAUSE: Duration = Duration::from_millis(2);

/// The outcome of an attempt.
pub(super) enum AttemptOutcome {
    /// The attempt finished with this response.
    Response(TxnDone),
    /// The attempt definitely did not commit.
    Failed(Failure),
    /// The outcome is unknown here; another leader resolves the attempt.
    Lost(Failure),
}

/// A participant's yes vote.
pub(super) struct YesVote {
    pub(super) part: Part,
    /// Offered after the participant had prepared.
    pub(super) early_grant: Option<Box<EarlyGrant>>,
}

/// The reason a participant did not prepare.
pub(super) enum PrepareFailure {
    /// An operation or compare is invalid.
    Problem(Problem),
    /// The transaction would be a no-op.
    Skipped,
    Failure(Failure),
}

impl TxnCoordinator {
    /// Reports a transaction's outcome to its caller. `begun` is its start time.
    pub(super) fn report_outcome(&self, caller: Caller, end: AttemptOutcome, begun: Instant) {
        let meters = &self.parts.replica.meters;
        match end {
            AttemptOutcome::Response(done) => {
                if done.problem.is_none() {
                    meters.committed.increment(1);
                    meters.txn_seconds.record(begun.elapsed().as_secs_f64());
                }
                let revision = done.revision;
                caller.respond(ReplyBody::Txn(done), revision);
            }
            AttemptOutcome::Failed(failure) => {
                meters.aborted.increment(1);
                caller.fail(failure);
            }
            AttemptOutcome::Lost(failure) => caller.fail(failure),
        }
    }

    /// Sends a Prepare to a group and returns its vote.
    pub(super) async fn send_prepare(
        &self,
        group: u32,
        encoded: bytes::Bytes,
        deadline: Instant,
    ) -> Result<YesVote, PrepareFailure> {
        let reply = self.call_leader(group, RequestBody::Write(encoded), deadline);
        let mut reply = reply.await.map_err(PrepareFailure::Failure)?;
        let early_grant = reply.early_grant.take();
        match super::body(Some(reply)) {
            Ok(ReplyBody::Prepared(part)) => Ok(YesVote { part, early_grant }),
            // The group could not evaluate a compare, and did not prepare.
            Ok(ReplyBody::Txn(TxnDone {
                problem: Some(problem),
                ..
            })) => Err(PrepareFailure::Problem(problem)),
            Ok(ReplyBody::Skipped(_)) => Err(PrepareFailure::Skipped),
            Ok(_) => Err(PrepareFailure::Failure(Failure::Conflict)),
            Err(failure) => Err(PrepareFailure::Failure(failure)),
        }
    }

    pub(super) fn others_of<'p>(
        &self,
        prepare: &'p Prepare,
    ) -> impl Iterator<Item = u32> + use<'p> {
        let own = self.this_group();
        let groups = prepare
            .participants
            .iter()
            .map(|participant| participant.group);
        groups.filter(move |group| *group != own)
    }

    /// Completes a decided attempt: commits in all groups, collects the responses, and forgets the decision.
    pub(super) async fn finish(
        &self,
        request: DrivenRequest<'_>,
        prepare: &Prepare,
        attempt: u64,
        (decided, votes): (TxnDone, &[Part]),
        deadline: Instant,
    ) -> AttemptOutcome {
        planted::at(planted::TXN_DECIDED);
        let (revision, path) = (decided.revision, decided.path.clone());
        // Unit tests use an oracle that can grant stale revisions.
        caucus_sync::invariant!(
            cfg!(test) || planted::any() || revision > attempt,
            "a commit revision must be granted after the attempt id (shard/protocols/transactions.md)"
        );
        // The commits continue after the client's deadline.
        let (this, id, taken) = (self.clone(), request.write.id, path.clone());
        let groups: Vec<u32> = self.others_of(prepare).collect();
        let committing = tokio::spawn(async move {
            this.commit_others(id, &groups, attempt, revision, taken)
                .await
        });
        let Some(tree) = &prepare.txn else {
            return AttemptOutcome::Failed(Failure::Invalid(
                "the request has no transaction".to_owned(),
            ));
        };
        if let Some(responses) = txn::known(tree, &path, &decided.responses) {
            // The decision is in the log, and the locks hide the groups that have not committed yet.
            return AttemptOutcome::Response(TxnDone {
                revision,
                path,
                responses,
                ..TxnDone::default()
            });
        }
        let mut deferred = Vec::new();
        if !request.readers.is_empty() {
            match Box::pin(self.read_deferred(request, tree, &decided, deadline)).await {
                Ok(parts) => deferred = parts,
                Err(outcome) => return outcome,
            }
        }
        let responses = match tokio::time::timeout_at(deadline, committing).await {
            Ok(Ok(responses)) => responses,
            Ok(Err(_)) | Err(_) => {
                return AttemptOutcome::Lost(Failure::Deadline { unknown: true });
            }
        };
        let deferred = deferred.into_iter().map(Some);
        let all = responses.into_iter().chain(deferred).collect();
        let merged = self.merge_response(request, (prepare, tree), (decided, votes), all, deadline);
        Box::pin(merged).await
    }

    /// Builds the response of a committed attempt. `all` has the results of all other groups, unless one is missing.
    async fn merge_response(
        &self,
        request: DrivenRequest<'_>,
        (prepare, tree): (&Prepare, &Txn),
        (decided, votes): (TxnDone, &[Part]),
        all: Option<Vec<Vec<OpResponse>>>,
        deadline: Instant,
    ) -> AttemptOutcome {
        let (revision, path) = (decided.revision, decided.path);
        let responses = match all {
            Some(mut parts) => {
                parts.insert(0, decided.responses);
                Some(txn::merge_responses(tree, &path, parts))
            }
            // A participant's response is lost, or the history that it had to read is compacted.
            None => txn::responses_from_votes(tree, &path, revision, decided.responses, votes),
        };
        let mut done = TxnDone {
            revision,
            path,
            ..TxnDone::default()
        };
        if let Some(responses) = responses {
            done.responses = responses;
            return AttemptOutcome::Response(done);
        }
        self.rebuild_response(request, prepare, done, deadline)
            .await
    }

    /// Commits in all other participants and returns their responses, with `None` for those that had already committed
    /// or were unreachable. Forgets the decision if all have confirmed.
    pub(super) async fn commit_others(
        &self,
        id: Option<RequestId>,
        groups: &[u32],
        attempt: u64,
        revision: u64,
        path: Vec<bool>,
    ) -> Vec<Option<Vec<OpResponse>>> {
        caucus_sync::invariant!(
            revision > 0,
            "only a decided attempt may be committed (shard/protocols/transactions.md)"
        );
        let deadline = Instant::now() + END_WAIT;
        let encoded = encode_commit(
            id,
            Commit {
                attempt,
                revision,
                path,
            },
        );
        let requests = groups.iter().copied().map(|group| {
            let body = RequestBody::Write(encoded.clone());
            async move {
                let reply = self.call_group(group, body, deadline).await;
                if reply.is_ok() {
                    planted::at(planted::TXN_ONE_COMMITTED);
                }
                if let Err(failure) = &reply {
                    BackgroundTask::TxnRecovery.retries(failure);
                }
                reply
            }
        });
        let replies = join_all(requests).await;
        // A removed group had already committed.
        let mut answered = replies.iter().zip(groups.iter().copied());
        let confirmed = answered
            .all(|(reply, group)| matches!(reply, Ok(ReplyBody::Txn(_))) || self.is_gone(group));
        if confirmed || planted::is(planted::DECISION_FORGOTTEN_EARLY) {
            planted::at(planted::TXN_ALL_COMMITTED);
            self.forget(attempt);
        }
        let responses = replies.into_iter().map(|reply| match reply {
            Ok(ReplyBody::Txn(done)) if !done.forgotten => Some(done.responses),
            Ok(_) | Err(_) => None,
        });
        responses.collect()
    }

    /// Queues the deletion of a decision's record. If that fails, recovery contacts the participants again.
    pub(super) fn forget(&self, attempt: u64) {
        let forget = Write {
            id: Some(RequestId::default()),
            action: Some(WriteAction::Forget(Forget {
                attempt,
                others: Vec::new(),
            })),
            ..Write::default()
        };
        let report = |reply: Reply| {
            if let Err(failure) = super::body(Some(reply)) {
                BackgroundTask::TxnRecovery.retries(failure);
            }
        };
        self.send_step(WriteJob {
            caller: Caller::new(&Request::default(), Box::new(report)),
            keys: WriteKeys::Nothing,
            step: Some(Step::Forget),
            session: 0,
            sequence: None,
            is_liveness: false,
            term: None,
            encoded: forget.encode_to_vec().into(),
            revisions: 1,
            deadline: Instant::now() + END_WAIT,
            queue_place: None,
            early_grant: None,
        });
    }

    /// Queues a step that finishes work in the state. Only a full queue needs a task, which waits for space.
    fn send_step(&self, job: WriteJob) {
        let Err(full) = self.parts.writes.lane(&job).try_send(job) else {
            return;
        };
        let job = full.into_inner();
        let writes = self.parts.writes.lane(&job).clone();
        tokio::spawn(async move {
            match tokio::time::timeout_at(job.deadline, writes.reserve_owned()).await {
                Ok(Ok(place)) => _ = place.send(job),
                Ok(Err(_)) | Err(_) => job.caller.fail(Failure::Deadline { unknown: false }),
            }
        });
    }
}

/// Returns the part of the remaining time that is reserved for the steps after the last Prepare.
pub(super) fn reserve(deadline: Instant) -> Duration {
    DECIDE_RESERVE.min(deadline.saturating_duration_since(Instant::now()) / 4)
}

/// Builds a transaction step with the id and key of its request.
pub(super) fn step(write: &Write, action: WriteAction) -> Write {
    Write {
        action: Some(action),
        condition: None,
        ..write.clone()
    }
}

/// Encodes a Commit without the home key, which the participant has recorded with its Prepare.
fn encode_commit(id: Option<RequestId>, commit: Commit) -> bytes::Bytes {
    let write = Write {
        id,
        action: Some(WriteAction::Commit(commit)),
        ..Write::default()
    };
    write.encode_to_vec().into()
}

/// Splits a write into its envelope and its Prepare, if it is a cross-group transaction.
pub(super) fn split_prepare(mut write: Write) -> Option<(Write, Prepare)> {
    match write.action.take() {
        Some(WriteAction::Prepare(prepare)) => Some((write, prepare)),
        Some(_) | None => None,
    }
}

/// Marks a participant's failure as definite, because the attempt was aborted.
pub(super) fn definite(failure: Failure) -> Failure {
    match failure {
        Failure::Unavailable { reason, .. } => Failure::Unavailable {
            reason,
            unknown: false,
        },
        Failure::Deadline { .. } => Failure::Deadline { unknown: false },
        Failure::Internal(reason) => Failure::Unavailable {
            reason,
            unknown: false,
        },
        // These failures refer to the participant, not to this group.
        Failure::NotLeader { .. } | Failure::NoReplica => Failure::Unavailable {
            reason: "a participant of the transaction has no leader".to_owned(),
            unknown: false,
        },
        Failure::Moved { .. }
        | Failure::Busy(_)
        | Failure::NoSpace(_)
        | Failure::Expired
        | Failure::FutureRevision
        | Failure::Invalid(_)
        | Failure::Rules
        | Failure::Compacted { .. }
        | Failure::IdempotencyKeyReused
        | Failure::Conflict => failure,
    }
}

/// Marks the failure of a request that may have taken effect.
pub(crate) fn unknown(failure: Failure) -> Failure {
    match failure {
        Failure::Deadline { .. } => Failure::Deadline { unknown: true },
        failure => Failure::Unavailable {
            reason: failure.to_string(),
            unknown: true,
        },
    }
}
