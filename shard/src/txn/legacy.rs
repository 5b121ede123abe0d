//! The coordinator's side of two-phase commit up to format level 4, in which the coordinator prepares first.
//!
//! ```text
//!  sequencer ─▶ local Prepare ─▶ remote Prepare ─▶ local Decide ─▶ remote Commit ─▶ respond ─▶ local Forget
//!                                     │ no, or no response
//!                                     └▶ local Abort ─▶ remote Abort ─▶ a new attempt, or a failure
//! ```
//!
//! The revision of the local Prepare is the attempt id (protocols.md §6). From level 5, `settle` replaces this module.
//!
//! This module can be dropped in the first release that refuses to run in a cluster below format level 5. The state
//! machine must keep applying Decide for as long as a Raft log can contain it.

use caucus_api::shard::{Abort, Decide, Part, Prepare, Problem, TxnDone, Write};
use caucus_api::{Failure, ReplyBody, WriteAction};
use caucus_planted as planted;
use caucus_state::txn;
use futures::future::join_all;
use prost::Message;
use tokio::time::{Instant, sleep};

use super::TxnCoordinator;
use super::attempt::{
    AttemptOutcome, CONFLICT_PAUSE, END_WAIT, PrepareFailure, YesVote, definite, reserve,
    split_prepare, step, unknown,
};
use super::deferred::DrivenRequest;
use crate::live_attempts::AttemptGuard;
use crate::write::job::WriteJob;

impl TxnCoordinator {
    /// Drives a locally prepared transaction, unless another task already drives it.
    pub(crate) fn drive(&self, job: WriteJob, attempt: u64, priority: u64, part: Part) {
        let Some(live) = self.take(attempt) else {
            // A duplicate request. Its outcome is known once the running attempt has ended.
            return self.when_unlocked(job, attempt);
        };
        let this = self.clone();
        tokio::spawn(async move { this.run(job, live, priority, part).await });
    }

    pub(super) async fn run(&self, job: WriteJob, live: AttemptGuard, priority: u64, part: Part) {
        let Some((write, prepare)) = decode(&job) else {
            return job.caller.fail(Failure::Internal(
                "failed to decode a previously validated transaction".to_owned(),
            ));
        };
        let begun = Instant::now();
        let end = self.attempt(&write, &prepare, &live, priority, part, job.deadline);
        match end.await {
            AttemptOutcome::Failed(Failure::Conflict) => {
                self.parts.replica.meters.conflicts.increment(1);
                self.retry(job, write, prepare, priority).await;
            }
            end => self.report_outcome(job.caller, end, begun),
        }
    }

    /// Retries a request with the priority of its first attempt.
    async fn retry(&self, mut job: WriteJob, mut write: Write, prepare: Prepare, priority: u64) {
        if job.deadline <= Instant::now() + CONFLICT_PAUSE {
            return job.caller.fail(Failure::Deadline { unknown: false });
        }
        sleep(CONFLICT_PAUSE).await;
        write.action = Some(WriteAction::Prepare(Prepare {
            priority,
            ..prepare
        }));
        job.encoded = write.encode_to_vec().into();
        self.send(job);
    }

    async fn attempt(
        &self,
        write: &Write,
        prepare: &Prepare,
        live: &AttemptGuard,
        priority: u64,
        own: Part,
        deadline: Instant,
    ) -> AttemptOutcome {
        let attempt = live.attempt;
        let Some(tree) = &prepare.txn else {
            return AttemptOutcome::Failed(Failure::Invalid(
                "the request has no transaction".to_owned(),
            ));
        };
        planted::at(planted::TXN_COORDINATOR_PREPARED);
        let mut parts = vec![own];
        let others = self
            .prepare_others(write, prepare, attempt, priority, deadline)
            .await;
        for vote in others {
            match vote {
                Ok(vote) => parts.push(vote.part),
                Err(PrepareFailure::Problem(problem)) => {
                    return self.refuse(write, prepare, attempt, problem).await;
                }
                Err(PrepareFailure::Failure(failure)) => {
                    return self.abort(write, prepare, attempt, failure).await;
                }
                Err(PrepareFailure::Skipped) => {
                    return self.abort(write, prepare, attempt, Failure::Conflict).await;
                }
            }
        }
        let path = txn::path(tree, &txn::holds(tree, &txn::merge_parts(&parts)));
        let problems = parts.iter().flat_map(|part| &part.problems);
        if let Some(problem) = txn::first_problem(tree, &path, problems) {
            return self.refuse(write, prepare, attempt, problem).await;
        }
        planted::at(planted::TXN_ALL_PREPARED);
        let decided = step(
            write,
            WriteAction::Decide(Decide {
                attempt,
                path: path.clone(),
            }),
        );
        match self.propose_step(decided, deadline).await {
            Ok(ReplyBody::Txn(done)) => {
                self.finish(whole(write), prepare, attempt, (done, &[]), deadline)
                    .await
            }
            Ok(_) => AttemptOutcome::Lost(Failure::Internal(
                "unexpected response to a commit decision".to_owned(),
            )),
            // Another task has aborted the attempt.
            Err(Failure::Conflict) => AttemptOutcome::Failed(Failure::Conflict),
            Err(Failure::Deadline { unknown: false }) => {
                let failure = Failure::Deadline { unknown: false };
                self.abort(write, prepare, attempt, failure).await
            }
            Err(_) if planted::is(planted::TOLD_BEFORE_DECIDED) => {
                AttemptOutcome::Answer(super::replay::forgotten(attempt, path))
            }
            Err(failure) => AttemptOutcome::Lost(unknown(failure)),
        }
    }

    async fn prepare_others(
        &self,
        write: &Write,
        prepare: &Prepare,
        attempt: u64,
        priority: u64,
        deadline: Instant,
    ) -> Vec<Result<YesVote, PrepareFailure>> {
        let joined = step(
            write,
            WriteAction::Prepare(Prepare {
                attempt,
                priority,
                ..prepare.clone()
            }),
        );
        let encoded: bytes::Bytes = joined.encode_to_vec().into();
        let deadline = deadline - reserve(deadline);
        let participants = self.others_of(prepare);
        let participants =
            participants.map(|group| self.send_prepare(group, encoded.clone(), deadline));
        join_all(participants).await
    }

    /// Aborts an attempt that has an invalid operation.
    async fn refuse(
        &self,
        write: &Write,
        prepare: &Prepare,
        attempt: u64,
        problem: Problem,
    ) -> AttemptOutcome {
        match self.abort(write, prepare, attempt, Failure::Conflict).await {
            AttemptOutcome::Failed(_) => AttemptOutcome::Answer(TxnDone {
                problem: Some(problem),
                ..TxnDone::default()
            }),
            end => end,
        }
    }

    /// Aborts an undecided attempt. The failure is definite only once the abort is in the log.
    async fn abort(
        &self,
        write: &Write,
        prepare: &Prepare,
        attempt: u64,
        failure: Failure,
    ) -> AttemptOutcome {
        let aborted = step(write, WriteAction::Abort(Abort { attempt }));
        let deadline = Instant::now() + END_WAIT;
        match self.propose_step(aborted, deadline).await {
            Ok(ReplyBody::Txn(done)) => {
                return self
                    .finish(whole(write), prepare, attempt, (done, &[]), deadline)
                    .await;
            }
            Ok(_) => {}
            Err(failure) => return AttemptOutcome::Lost(unknown(failure)),
        }
        self.abort_others(write, prepare, attempt);
        AttemptOutcome::Failed(definite(failure))
    }
}

/// Returns a request in which all groups vote.
fn whole(write: &Write) -> DrivenRequest<'_> {
    DrivenRequest {
        write,
        readers: &[],
    }
}

fn decode(job: &WriteJob) -> Option<(Write, Prepare)> {
    split_prepare(Write::decode(job.encoded.clone()).ok()?)
}
