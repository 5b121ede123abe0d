//! One attempt of a cross-group transaction, from Prepared to the response.

use std::time::Duration;

use caucus_api::shard::{Abort, Answer, Commit, Decide, Part, Prepare, Problem, TxnDone, Write};
use caucus_api::{Failure, ReplyBody, RequestBody, WriteAction};
use caucus_planted as planted;
use futures::future::join_all;
use prost::Message;
use tokio::time::{Instant, sleep};

use super::TxnCoordinator;
use super::live::AttemptGuard;
use crate::caller::Caller;
use crate::state::txn;
use crate::write::job::WriteJob;

/// The part of a request's time that is reserved for the steps after the last Prepare.
const DECIDE_RESERVE: Duration = Duration::from_millis(500);
/// The timeout of a step that ends an attempt, after which recovery takes over.
pub(super) const END_WAIT: Duration = Duration::from_secs(10);
/// The backoff after a conflict with an older transaction, which avoids an immediate second conflict.
pub(super) const CONFLICT_PAUSE: Duration = Duration::from_millis(2);

/// The outcome of an attempt.
pub(super) enum AttemptOutcome {
    /// The attempt finished with this response.
    Answer(TxnDone),
    /// The attempt definitely did not commit.
    Failed(Failure),
    /// The outcome is unknown here; another leader resolves the attempt.
    Lost(Failure),
}

/// The reason a participant did not prepare.
pub(super) enum PrepareFailure {
    /// An operation or compare is invalid.
    Problem(Problem),
    /// The transaction would be a no-op.
    Spared,
    Failure(Failure),
}

impl TxnCoordinator {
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

    /// Reports a transaction's outcome to its caller. `begun` is its start time.
    pub(super) fn report_outcome(&self, caller: Caller, end: AttemptOutcome, begun: Instant) {
        let meters = &self.parts.replica.meters;
        match end {
            AttemptOutcome::Answer(done) => {
                if done.problem.is_none() {
                    meters.committed.increment(1);
                    meters.txn_seconds.record(begun.elapsed().as_secs_f64());
                }
                let revision = done.revision;
                caller.answer(ReplyBody::Txn(done), revision);
            }
            AttemptOutcome::Failed(failure) => {
                meters.aborted.increment(1);
                caller.fail(failure);
            }
            AttemptOutcome::Lost(failure) => caller.fail(failure),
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
        for part in others {
            match part {
                Ok(part) => parts.push(part),
                Err(PrepareFailure::Problem(problem)) => {
                    return self.refuse(write, prepare, attempt, problem).await;
                }
                Err(PrepareFailure::Failure(failure)) => {
                    return self.abort(write, prepare, attempt, failure).await;
                }
                Err(PrepareFailure::Spared) => {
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
            Ok(ReplyBody::Txn(done)) => self.finish(write, prepare, attempt, done, deadline).await,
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
                AttemptOutcome::Answer(TxnDone {
                    revision: attempt,
                    forgotten: true,
                    ..TxnDone::default()
                })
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
    ) -> Vec<Result<Part, PrepareFailure>> {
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
        let asks = self.others_of(prepare);
        let asks = asks.map(|group| self.ask_to_prepare(group, encoded.clone(), deadline));
        join_all(asks).await
    }

    /// Sends a Prepare to a group and returns its vote.
    pub(super) async fn ask_to_prepare(
        &self,
        group: u32,
        encoded: bytes::Bytes,
        deadline: Instant,
    ) -> Result<Part, PrepareFailure> {
        let ask = RequestBody::Write(encoded);
        match self.ask_group(group, ask, deadline).await {
            Ok(ReplyBody::Prepared(part)) => Ok(part),
            // The group could not evaluate a compare, and did not prepare.
            Ok(ReplyBody::Txn(TxnDone {
                problem: Some(problem),
                ..
            })) => Err(PrepareFailure::Problem(problem)),
            Ok(ReplyBody::Spared(_)) => Err(PrepareFailure::Spared),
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
                return self.finish(write, prepare, attempt, done, deadline).await;
            }
            Ok(_) => {}
            Err(failure) => return AttemptOutcome::Lost(unknown(failure)),
        }
        self.abort_others(write, prepare, attempt);
        AttemptOutcome::Failed(definite(failure))
    }

    /// Completes a decided attempt: commits in all groups, collects the responses, and forgets the decision.
    pub(super) async fn finish(
        &self,
        write: &Write,
        prepare: &Prepare,
        attempt: u64,
        decided: TxnDone,
        deadline: Instant,
    ) -> AttemptOutcome {
        planted::at(planted::TXN_DECIDED);
        let (revision, path) = (decided.revision, decided.path.clone());
        // Unit tests use an oracle that can grant stale revisions.
        debug_assert!(
            cfg!(test) || planted::any() || revision > attempt,
            "a commit revision must be granted after the attempt id (protocols.md §6)"
        );
        let forgotten = decided.forgotten;
        // The commits continue after the client's deadline.
        let (this, context) = (
            self.clone(),
            (write.clone(), txn::without_tree(prepare), path.clone()),
        );
        let committing = tokio::spawn(async move {
            let (write, prepare, path) = context;
            this.commit_others(&write, &prepare, attempt, revision, &path)
                .await
        });
        let Some(tree) = &prepare.txn else {
            return AttemptOutcome::Failed(Failure::Invalid(
                "the request has no transaction".to_owned(),
            ));
        };
        if !forgotten && let Some(answers) = txn::known(tree, &path, &decided.answers) {
            // The decision is in the log, and the locks hide the groups that have not committed yet.
            return AttemptOutcome::Answer(TxnDone {
                revision,
                path,
                answers,
                ..TxnDone::default()
            });
        }
        let answers = match tokio::time::timeout_at(deadline, committing).await {
            Ok(Ok(answers)) => answers,
            Ok(Err(_)) | Err(_) => {
                return AttemptOutcome::Lost(Failure::Deadline { unknown: true });
            }
        };
        let all: Option<Vec<Vec<Answer>>> = answers.into_iter().collect();
        let done = TxnDone {
            revision,
            ..TxnDone::default()
        };
        match all {
            Some(mut parts) if !forgotten => {
                parts.insert(0, decided.answers);
                AttemptOutcome::Answer(TxnDone {
                    answers: txn::merge_answers(tree, &path, parts),
                    path,
                    ..done
                })
            }
            // An earlier driver received the responses, so reconstruct them from the history.
            Some(_) | None => match self.read_again(write, prepare, revision, deadline).await {
                Ok(done) => AttemptOutcome::Answer(done),
                Err(failure) => AttemptOutcome::Lost(unknown(failure)),
            },
        }
    }

    /// Commits in all other participants and returns their responses, with `None` for those that had already committed
    /// or were unreachable. Forgets the decision if all have confirmed.
    pub(super) async fn commit_others(
        &self,
        write: &Write,
        prepare: &Prepare,
        attempt: u64,
        revision: u64,
        path: &[bool],
    ) -> Vec<Option<Vec<Answer>>> {
        let deadline = Instant::now() + END_WAIT;
        let commit = WriteAction::Commit(Commit {
            attempt,
            revision,
            path: path.to_vec(),
        });
        let encoded: bytes::Bytes = step(write, commit).encode_to_vec().into();
        let asks = self.others_of(prepare).map(|group| {
            let ask = RequestBody::Write(encoded.clone());
            async move {
                let reply = self.ask_group(group, ask, deadline).await;
                if reply.is_ok() {
                    planted::at(planted::TXN_ONE_COMMITTED);
                }
                reply
            }
        });
        let replies = join_all(asks).await;
        // A removed group had already committed.
        let mut answered = replies.iter().zip(self.others_of(prepare));
        let confirmed = answered
            .all(|(reply, group)| matches!(reply, Ok(ReplyBody::Txn(_))) || self.is_gone(group));
        if confirmed || planted::is(planted::DECISION_FORGOTTEN_EARLY) {
            planted::at(planted::TXN_ALL_COMMITTED);
            self.forget(attempt);
        }
        let answers = replies.into_iter().map(|reply| match reply {
            Ok(ReplyBody::Txn(done)) if !done.forgotten => Some(done.answers),
            Ok(_) | Err(_) => None,
        });
        answers.collect()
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

pub(super) fn decode(job: &WriteJob) -> Option<(Write, Prepare)> {
    split_prepare(Write::decode(job.encoded.clone()).ok()?)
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
        | Failure::NameTaken
        | Failure::Conflict => failure,
    }
}

pub(super) fn unknown(failure: Failure) -> Failure {
    match failure {
        Failure::Deadline { .. } => Failure::Deadline { unknown: true },
        failure => Failure::Unavailable {
            reason: failure.to_string(),
            unknown: true,
        },
    }
}
