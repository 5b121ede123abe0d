//! Transactions that write in no branch, or nothing on the way that they take: snapshot reads over their groups, without
//! an entry in any log.
//!
//! They read as of the revision that the caller names in `at_least`, one that was granted before it asked:
//! then everything that anybody was told of is in it (protocols.md §5 and §6).

use bytes::Bytes;
use caucus_api::shard::{TxnDone, Unit, Write};
use caucus_api::{Failure, ReplyBody, WriteAction};
use prost::Message;
use tokio::time::Instant;

use super::TxnCoordinator;
use crate::write::job::WriteJob;
use crate::write::spared::has_changed;

impl TxnCoordinator {
    /// Answers a transaction that only reads. `unsure`: one that may do more than that, which is said then.
    pub(crate) fn read_only(&self, job: WriteJob, unsure: bool) {
        let Ok(place) = self.parts.waiting.clone().try_acquire_owned() else {
            return job
                .caller
                .fail(Failure::Busy("transactions that only read".to_owned()));
        };
        let this = self.clone();
        tokio::spawn(async move {
            let (at, encoded, deadline) = (job.caller.at_least, job.encoded.clone(), job.deadline);
            match this.read_as_of(encoded, at, deadline).await {
                // What is wrong with it, too, is told by its execution.
                Ok(done) if unsure && (done.problem.is_some() || has_changed(&done.answers)) => {
                    job.caller.answer(ReplyBody::Spared(Unit {}), at);
                }
                Err(Failure::Busy(_)) if unsure => {
                    job.caller.answer(ReplyBody::Spared(Unit {}), at)
                }
                Ok(done) => job.caller.answer(ReplyBody::Txn(done), at),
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
            Some(_) | None => return Err(Failure::Internal("it reads nothing".to_owned())),
        };
        match self.evaluate(&write, &prepare, at, deadline).await {
            Ok(Some(done)) if done.problem.is_some() => Ok(done),
            Ok(Some(done)) => Ok(TxnDone {
                revision: at,
                ..done
            }),
            Ok(None) => Err(Failure::Internal(
                "a group answered another question".to_owned(),
            )),
            // What was compacted meanwhile is newer than `at`: a newer one will do as well.
            Err(Failure::Compacted { .. }) => {
                Err(Failure::Busy("the revision was compacted".to_owned()))
            }
            Err(failure) => Err(failure),
        }
    }
}
