//! Handles the verdicts of an entry: each write gets a reply, is requeued for a new revision, or waits for a lock.

use caucus_api::shard::{Answer, Outcome, TxnDone};
use caucus_api::{Failure, OutcomeKind, ReplyBody};
use caucus_planted as planted;
use caucus_raft::ProposeError;
use tokio::time::{Instant, timeout_at};

use crate::metrics::Meters;
use crate::state::{Applied, Refusal, Verdict};
use crate::txn::TxnCoordinator;
use crate::write::inflight::Ticket;
use crate::write::job::{Step, WriteJob};

/// Waits for the result of an entry. A write whose deadline passes first fails with an unknown outcome and leaves
/// `None` in its position.
pub(super) async fn answered<T>(
    jobs: Vec<WriteJob>,
    answer: impl Future<Output = T>,
) -> (Vec<Option<WriteJob>>, T) {
    let mut jobs: Vec<_> = jobs.into_iter().map(Some).collect();
    let mut answer = std::pin::pin!(answer);
    loop {
        let Some(next) = jobs.iter().flatten().map(|job| job.deadline).min() else {
            return (jobs, answer.await);
        };
        if let Ok(answer) = timeout_at(next, &mut answer).await {
            return (jobs, answer);
        }
        let now = Instant::now();
        for slot in &mut jobs {
            if let Some(late) = slot.take_if(|job| job.deadline <= now) {
                late.caller.fail(Failure::Deadline { unknown: true });
            }
        }
    }
}

/// Replies to the writes of an entry that are still waiting.
pub(super) fn finish(
    jobs: Vec<Option<WriteJob>>,
    result: Result<caucus_raft::Reply, ProposeError>,
    ticket: Ticket,
    txns: &TxnCoordinator,
    meters: &Meters,
) {
    let failure = match result {
        Ok(reply) => match reply.take::<Applied>() {
            Some(applied) => {
                ticket.settle();
                return answer(jobs, applied, txns, meters);
            }
            None => Failure::Internal("a log entry returned no result".to_owned()),
        },
        Err(ProposeError::NotLeader { leader }) => {
            ticket.settle();
            Failure::NotLeader { leader }
        }
        Err(ProposeError::Unknown) => Failure::Unavailable {
            reason: "leadership was lost while the write was in flight".to_owned(),
            unknown: true,
        },
        Err(ProposeError::Stopped(reason)) => Failure::Unavailable {
            reason,
            unknown: true,
        },
    };
    meters.failed.increment(jobs.len() as u64);
    for job in jobs.into_iter().flatten() {
        job.caller.fail(failure.clone());
    }
}

fn answer(
    jobs: Vec<Option<WriteJob>>,
    mut applied: Applied,
    txns: &TxnCoordinator,
    meters: &Meters,
) {
    let verdicts = std::mem::take(&mut applied.verdicts);
    for (job, verdict) in jobs.into_iter().zip(verdicts) {
        let Some(mut job) = job else {
            continue;
        };
        // Rejections carry the revision too, because a caller whose request has expired needs it.
        job.caller.at_least = job.caller.at_least.max(applied.highest);
        match verdict {
            // Another attempt executed the request, so the driver reconstructs its response.
            Verdict::Done(outcome) if matches!(job.step, Some(Step::Settle { .. })) => {
                tell_committed(job, outcome.revision, Vec::new(), None);
            }
            Verdict::Done(outcome) if outcome.kind() == OutcomeKind::Txn => {
                txns.replay(job, outcome)
            }
            Verdict::Done(outcome) => {
                meters.written.increment(1);
                let revision = outcome.revision;
                job.caller.answer_at(
                    applied.position(revision),
                    ReplyBody::Outcome(outcome),
                    revision,
                );
            }
            Verdict::Txn(done) => {
                meters.written.increment(1);
                let revision = done.revision;
                job.caller
                    .answer_at(applied.position(revision), ReplyBody::Txn(done), revision);
            }
            Verdict::Prepared {
                attempt,
                priority,
                part,
            } => match job.step {
                Some(Step::Drive) => txns.drive(job, attempt, priority, part),
                Some(Step::Join { .. } | Step::Settle { .. } | Step::End { .. } | Step::Follow)
                | None => {
                    planted::at(planted::TXN_PARTICIPANT_PREPARED);
                    job.caller.answer(ReplyBody::Prepared(part), 0)
                }
            },
            Verdict::Committed {
                revision,
                path,
                answers,
            } => {
                if matches!(job.step, Some(Step::End { commits: true, .. })) {
                    planted::at(planted::TXN_PARTICIPANT_COMMITTED);
                }
                tell_committed(job, revision, path, answers);
            }
            Verdict::Stepped => job.caller.answer(ReplyBody::Outcome(Outcome::default()), 0),
            Verdict::Refused(refusal) => {
                if let Refusal::Locked(holder) = refusal {
                    // The holder's commit or abort did not precede this write after all.
                    txns.prepared().ends(holder.attempt, false);
                }
                refuse(job, refusal, txns, meters);
            }
        }
    }
}

/// Replies that a transaction has committed. `None` means that its responses are unavailable.
fn tell_committed(job: WriteJob, revision: u64, path: Vec<bool>, answers: Option<Vec<Answer>>) {
    let forgotten = answers.is_none();
    let done = TxnDone {
        revision,
        path,
        answers: answers.unwrap_or_default(),
        forgotten,
        ..TxnDone::default()
    };
    job.caller.answer(ReplyBody::Txn(done), revision);
}

pub(super) fn refuse(job: WriteJob, refusal: Refusal, txns: &TxnCoordinator, meters: &Meters) {
    let failure = match refusal {
        Refusal::Overtaken | Refusal::Later => return txns.send(job),
        Refusal::Locked(holder) => {
            meters.write_locked.increment(1);
            match job.step {
                // Wait-die: the transaction holds locks elsewhere, so the younger one aborts to prevent a deadlock.
                Some(Step::Join { priority, .. } | Step::Settle { priority })
                    if priority >= holder.priority =>
                {
                    Failure::Conflict
                }
                Some(_) | None => return txns.when_unlocked(job, holder.attempt),
            }
        }
        Refusal::Problem(problem) => {
            let done = TxnDone {
                problem: Some(problem),
                ..TxnDone::default()
            };
            return job.caller.answer(ReplyBody::Txn(done), 0);
        }
        Refusal::Aborted => Failure::Conflict,
        Refusal::Moved => Failure::Moved { epoch: 0 },
        Refusal::Expired => Failure::Expired,
        Refusal::Rules => Failure::Rules,
        Refusal::Malformed => Failure::Invalid("failed to decode the write".to_owned()),
        Refusal::NameTaken => Failure::NameTaken,
        Refusal::Full => Failure::Busy("cross-group transactions".to_owned()),
    };
    meters.refused.increment(1);
    job.caller.fail(failure);
}
