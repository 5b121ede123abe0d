//! Handles the verdicts of an entry: each write gets a reply, or is requeued.

use caucus_api::shard::{OpResponse, Outcome, TxnDone};
use caucus_api::{Failure, OutcomeKind, ReplyBody};
use caucus_planted as planted;
use caucus_raft::ProposeError;
use caucus_state::{AppliedBatch, WriteRejection, WriteVerdict};
use tokio::time::{Instant, timeout_at};

use crate::metrics::Meters;
use crate::replica::inflight::InFlightTicket;
use crate::txn::TxnCoordinator;
use crate::write::job::{Step, WriteJob};

/// Waits for the result of an entry. A write whose deadline passes first fails with an unknown outcome and leaves
/// `None` in its position.
pub(super) async fn answered<T>(
    jobs: Vec<WriteJob>,
    response: impl Future<Output = T>,
) -> (Vec<Option<WriteJob>>, T) {
    let mut jobs: Vec<_> = jobs.into_iter().map(Some).collect();
    let mut response = std::pin::pin!(response);
    loop {
        let Some(next) = jobs.iter().flatten().map(|job| job.deadline).min() else {
            return (jobs, response.await);
        };
        if let Ok(response) = timeout_at(next, &mut response).await {
            return (jobs, response);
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
    ticket: InFlightTicket,
    txns: &TxnCoordinator,
    meters: &Meters,
) {
    let failure = match result {
        Ok(reply) => match reply.take::<AppliedBatch>() {
            Some(applied) => {
                caucus_sync::invariant!(
                    applied.verdicts.len() == jobs.len(),
                    "each write of a batch must get exactly one verdict (shard/protocols/sequencer.md)"
                );
                ticket.settle();
                return respond(charged(jobs, &applied), applied, txns, meters);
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

/// Adds the cost of each write's reads to its reply.
fn charged(mut jobs: Vec<Option<WriteJob>>, applied: &AppliedBatch) -> Vec<Option<WriteJob>> {
    for &(index, bytes) in &applied.scanned_bytes {
        if let Some(job) = &mut jobs[index] {
            job.caller.scanned_bytes += bytes;
        }
    }
    jobs
}

fn respond(
    jobs: Vec<Option<WriteJob>>,
    mut applied: AppliedBatch,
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
            WriteVerdict::Repeated(stored) => replay(job, stored, txns),
            WriteVerdict::Done(outcome)
                if outcome.kind() == OutcomeKind::Txn || is_settle(&job) =>
            {
                let stored = TxnDone {
                    revision: outcome.revision,
                    ..TxnDone::default()
                };
                replay(job, stored, txns);
            }
            WriteVerdict::Done(outcome) => {
                meters.written.increment(1);
                let revision = outcome.revision;
                job.caller.respond_at(
                    applied.position(revision),
                    ReplyBody::Outcome(outcome),
                    revision,
                );
            }
            WriteVerdict::Txn(done) => {
                meters.written.increment(1);
                let revision = done.revision;
                job.caller
                    .respond_at(applied.position(revision), ReplyBody::Txn(done), revision);
            }
            WriteVerdict::Prepared { part, .. } => {
                planted::at(planted::TXN_PARTICIPANT_PREPARED);
                job.caller.respond(ReplyBody::Prepared(part), 0);
            }
            WriteVerdict::Committed {
                revision,
                path,
                responses,
            } => {
                if matches!(job.step, Some(Step::End { commits: true, .. })) {
                    planted::at(planted::TXN_PARTICIPANT_COMMITTED);
                }
                reply_committed(job, revision, path, responses);
            }
            WriteVerdict::Stepped => job
                .caller
                .respond(ReplyBody::Outcome(Outcome::default()), 0),
            WriteVerdict::Refused(refusal) => refuse(job, refusal, txns, meters),
        }
    }
}

fn is_settle(job: &WriteJob) -> bool {
    matches!(job.step, Some(Step::Settle { .. }))
}

/// Responds to a transaction that an earlier attempt executed.
fn replay(job: WriteJob, mut stored: TxnDone, txns: &TxnCoordinator) {
    // A write that is bound to a term comes from the local lessor, which needs only the revision.
    if !is_settle(&job) && job.term.is_none() {
        return txns.replay(job, stored);
    }
    // The flag tells the local driver that its own attempt did not commit. The driver completes the response.
    stored.forgotten = true;
    let revision = stored.revision;
    job.caller.respond(ReplyBody::Txn(stored), revision);
}

/// Replies that a transaction has committed. `None` means that its responses are unavailable.
fn reply_committed(
    job: WriteJob,
    revision: u64,
    path: Vec<bool>,
    responses: Option<Vec<OpResponse>>,
) {
    let forgotten = responses.is_none();
    let done = TxnDone {
        revision,
        path,
        responses: responses.unwrap_or_default(),
        forgotten,
        ..TxnDone::default()
    };
    job.caller.respond(ReplyBody::Txn(done), revision);
}

fn refuse(job: WriteJob, refusal: WriteRejection, txns: &TxnCoordinator, meters: &Meters) {
    let failure = match refusal {
        WriteRejection::Overtaken | WriteRejection::Later => return txns.send(job),
        WriteRejection::Locked(holder) => {
            // The holder's commit or abort did not precede this write after all, so the write goes to the lock queue.
            txns.prepared().ends(holder.attempt, false);
            return txns.send(job);
        }
        WriteRejection::Problem(problem) => {
            let done = TxnDone {
                problem: Some(problem),
                ..TxnDone::default()
            };
            return job.caller.respond(ReplyBody::Txn(done), 0);
        }
        WriteRejection::Aborted => Failure::Conflict,
        WriteRejection::Moved => Failure::Moved { epoch: 0 },
        WriteRejection::Expired => Failure::Expired,
        WriteRejection::Rules => Failure::Rules,
        WriteRejection::Malformed => Failure::Invalid("failed to decode the write".to_owned()),
        WriteRejection::IdempotencyKeyReused => Failure::IdempotencyKeyReused,
        WriteRejection::Full => Failure::Busy("cross-group transactions".to_owned()),
    };
    meters.refused.increment(1);
    job.caller.fail(failure);
}
