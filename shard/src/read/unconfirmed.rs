//! Reads that need no quorum.
//!
//! **Reads at a revision, on any replica.** A replica serves such a read once its *position* has reached the revision,
//! which means that it has applied every change the group will ever make at or below that revision. Either of two facts
//! proves this, and no later leader can invalidate them:
//!
//! - The log: revisions increase along the log, and only the commit of a prepared transaction can be lower. This is the
//!   resolved revision (shard/protocols/watches.md).
//! - The leader has resolved the revision (`watch::resolve_up_to`) and named a log entry, and this replica has applied
//!   that entry. The leader accounted for all revisions requested earlier. Any later write, also under the next leader,
//!   is granted a higher revision.
//!
//! All replicas therefore return the same result for a revision at any time. Reads of several groups at one revision
//! form a consistent snapshot, because a cross-group transaction commits at the same revision everywhere.
//!
//! **No-op checks.** The leaders of a transaction's groups predict what it would do from their local state. The
//! prediction is not guaranteed, so the caller must confirm it.

use std::sync::Arc;

use caucus_api::shard::{Evaluate, Part, Resolve, Txn, TxnDone, Unit};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_raft::run_blocking;
use caucus_state::txn::{self, ExecError, View};
use caucus_state::versions::ReadAt;
use tokio::time::{Instant, timeout_at};

use super::{ReadJob, ReadRequest, Reads};
use crate::caller::Caller;
use crate::failure::engine_failure;
use crate::scans::Class;
use crate::watch;
use crate::write::no_op::NO_OP_CHECK_BYTES_MAX;

impl Reads {
    /// Serves a no-op check, or a read at a revision once this replica has reached that revision.
    pub(crate) fn unconfirmed(self: &Arc<Self>, mut job: ReadJob) {
        let is_known = job.what.at().is_none_or(|at| self.has_all_to(at));
        if is_known && job.class == Class::Inline {
            let Some(long) = self.respond_unconfirmed(job) else {
                return;
            };
            job = long;
        }
        let Ok(place) = self.waiting.clone().try_acquire_owned() else {
            RequestQueue::Read.count_shed(ShedCause::Full);
            return self.fail(job, Failure::Busy("blocked reads".to_owned()));
        };
        let this = self.clone();
        tokio::spawn(async move {
            let _place = place;
            if let Some(at) = job.what.at()
                && let Err(failure) = this.reach(at, job.deadline).await
            {
                return this.fail(job, failure);
            }
            let engine = this.replica.group.view().engine().clone();
            // A listing that exceeds its budget is admitted again.
            while let Some(admitted) = this.admit(job).await {
                let this = this.clone();
                let respond = move || this.respond_unconfirmed(admitted);
                // No caller remains if the runtime is shutting down.
                let Ok(Some(long)) = run_blocking(engine.as_ref(), respond).await else {
                    return;
                };
                job = long;
            }
        });
    }

    /// Replies with this replica's resolved revision once it has reached the requested one, or immediately if none is
    /// requested.
    pub(crate) fn resolve(self: &Arc<Self>, resolve: Resolve, deadline: Instant, caller: Caller) {
        let this = self.clone();
        tokio::spawn(async move {
            let reached = this.reach(resolve.revision, deadline).await;
            let view = this.replica.published.view();
            let (revision, position) = (view.resolved, view.position());
            if resolve.revision > 0 && this.replica.group.leadership().here {
                // A follower may be waiting for that position.
                this.replica.group.announce_commit(position.index);
            }
            let body = match reached {
                Ok(()) => ReplyBody::Outcome(Default::default()),
                Err(failure) => ReplyBody::Error(failure.into()),
            };
            caller.respond_as_of(revision, Some(position), body);
        });
    }

    fn has_all_to(&self, revision: u64) -> bool {
        self.replica.published.view().resolved >= revision
    }

    /// Waits until this replica has applied everything up to a revision, which must already be granted.
    pub(crate) async fn reach(&self, revision: u64, deadline: Instant) -> Result<(), Failure> {
        if self.has_all_to(revision) {
            return Ok(());
        }
        let late = Err(Failure::Deadline { unknown: false });
        if self.replica.group.leadership().here {
            let marking = watch::resolve_up_to(&self.replica, revision);
            return timeout_at(deadline, marking).await.unwrap_or(late);
        }
        let body = RequestBody::Resolve(Resolve { revision });
        let shown = self
            .others
            .call_leader(self.replica.group.id(), body, deadline)
            .await?;
        let Some(shown) = shown.position else {
            return Err(Failure::Internal(
                "the leader's response has no log position".to_owned(),
            ));
        };
        self.await_applied(shown.index, deadline).await?;
        self.replica.published.resolve_up_to(revision);
        Ok(())
    }

    /// Waits until this replica has applied the entry at `index`.
    pub(super) async fn await_applied(&self, index: u64, deadline: Instant) -> Result<(), Failure> {
        let applied = timeout_at(deadline, self.replica.published.applied(index));
        applied.await.or(Err(Failure::Deadline { unknown: false }))
    }

    /// Serves a read. Returns the job if a listing exceeds the inline budget.
    fn respond_unconfirmed(&self, mut job: ReadJob) -> Option<ReadJob> {
        let at = job.what.at();
        let needs_no_quorum = match &job.what {
            ReadRequest::Get(_) | ReadRequest::List(_) => at.is_some(),
            ReadRequest::Evaluate(evaluate, _) => evaluate.guess,
            ReadRequest::History(_) | ReadRequest::CheckTxn(_) | ReadRequest::Replay(_) => false,
        };
        if !needs_no_quorum {
            let why = "only the leader can serve this request";
            self.fail(job, Failure::Invalid(why.to_owned()));
            return None;
        }
        let executed = self.execute_within_budget(&mut job, None, &self.replica.published.view());
        match executed {
            None => return Some(job),
            Some(Ok((body, _))) => {
                self.replica.meters.read.increment(1);
                let revision = at.unwrap_or(job.caller.at_least);
                job.charge(&body);
                job.caller.respond_as_of(revision, None, body);
            }
            Some(Err(failure)) => self.fail(job, failure),
        }
        None
    }
}

/// Evaluates a transaction's compares, or whether its operations would change anything.
pub(super) fn guess(
    tree: &Txn,
    evaluate_request: &Evaluate,
    store: txn::LocalStore<'_>,
) -> Result<ReplyBody, Failure> {
    let view = View::new(store, ReadAt::Now, u64::MAX).within(NO_OP_CHECK_BYTES_MAX);
    if !evaluate_request.responses {
        let part: Part = super::evaluation::survey(tree, &view).map_err(engine_failure)?;
        return Ok(ReplyBody::Prepared(part));
    }
    match txn::would_write(tree, &evaluate_request.path, &view) {
        Ok(false) => Ok(ReplyBody::Skipped(Unit {})),
        // Execution reports the problem.
        Ok(true) | Err(ExecError::Problem(_)) => Ok(ReplyBody::Txn(TxnDone::default())),
        Err(ExecError::Engine(error)) => Err(engine_failure(error)),
    }
}
