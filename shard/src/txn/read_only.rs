//! Transactions that write in no branch, or not on the path that they take. They run as snapshot reads across their
//! groups, without any log entry.
//!
//! They read at the revision in the caller's `at_least`, which was granted before the request was sent. The snapshot
//! therefore includes every write that was acknowledged to any client (shard/protocols/reads.md and shard/protocols/transactions.md).

use bytes::Bytes;
use caucus_api::shard::{TxnDone, Unit, Write};
use caucus_api::txn::has_changed;
use caucus_api::{Failure, ReplyBody, WriteAction};
use caucus_metrics::overload::{RequestQueue, ShedCause};
use prost::Message;
use tokio::time::Instant;

use super::TxnCoordinator;
use crate::write::job::WriteJob;

impl TxnCoordinator {
    /// Serves a read-only transaction. With `unsure`, the transaction may turn out to write, which the reply then
    /// reports.
    pub(crate) fn read_only(&self, mut job: WriteJob, unsure: bool) {
        let is_liveness = job.is_liveness && !unsure;
        let places = match is_liveness {
            true => &self.parts.liveness_waiting,
            false => &self.parts.waiting,
        };
        let Ok(place) = places.clone().try_acquire_owned() else {
            RequestQueue::Transaction.count_shed(ShedCause::Full);
            return job
                .caller
                .fail(Failure::Busy("read-only transactions".to_owned()));
        };
        let this = TxnCoordinator {
            is_liveness,
            ..self.metered()
        };
        tokio::spawn(async move {
            let (at, encoded, deadline) = (job.caller.at_least, job.encoded.clone(), job.deadline);
            let read = this.read_as_of(encoded, at, deadline).await;
            this.charge(&mut job.caller);
            match read {
                // A transaction with a problem is also left to execution, which reports the problem.
                Ok(done) if unsure && (done.problem.is_some() || has_changed(&done.responses)) => {
                    job.caller.respond(ReplyBody::Skipped(Unit {}), at);
                }
                Err(Failure::Busy(_)) if unsure => {
                    job.caller.respond(ReplyBody::Skipped(Unit {}), at)
                }
                Ok(done) => job.caller.respond(ReplyBody::Txn(done), at),
                Err(failure) => job.caller.fail(failure),
            }
            drop(place);
        });
    }

    async fn read_as_of(
        &self,
        encoded: Bytes,
        at: u64,
        deadline: Instant,
    ) -> Result<TxnDone, Failure> {
        let write = Write::decode(encoded);
        let mut write = write.map_err(|error| Failure::Internal(error.to_string()))?;
        let prepare = match write.action.take() {
            Some(WriteAction::Prepare(prepare)) => prepare,
            Some(WriteAction::Txn(tree)) => self.alone(&write, &tree)?,
            Some(_) | None => {
                return Err(Failure::Internal(
                    "the write is not a transaction".to_owned(),
                ));
            }
        };
        match self.evaluate(&write, &prepare, at, deadline).await {
            Ok(Some(done)) if done.problem.is_some() => Ok(done),
            Ok(Some(done)) => Ok(TxnDone {
                revision: at,
                ..done
            }),
            Ok(None) => Err(Failure::Internal(
                "unexpected response to an evaluation".to_owned(),
            )),
            // A concurrent compaction passed `at`. A retry at a newer revision is just as valid.
            Err(Failure::Compacted { .. }) => Err(Failure::compacted_during_read()),
            Err(failure) => Err(failure),
        }
    }
}
