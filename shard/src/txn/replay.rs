//! Reconstructs the response to an already executed transaction from its stored results, or else from the history below
//! its revision.

use caucus_api::shard::{Prepare, Txn, TxnDone, Write};
use caucus_api::{Failure, ReplyBody, WriteAction};
use caucus_state::txn;
use prost::Message;
use tokio::time::Instant;

use super::TxnCoordinator;
use super::attempt::unknown;
use crate::write::job::WriteJob;

impl TxnCoordinator {
    pub(super) async fn replay_response(&self, mut job: WriteJob, stored: TxnDone) {
        let revision = stored.revision;
        let response = match Write::decode(job.encoded.clone()) {
            Ok(write) => self.read_request_again(&write, stored, job.deadline).await,
            Err(error) => Err(Failure::Internal(error.to_string())),
        };
        self.charge(&mut job.caller);
        match response {
            Ok(done) => job.caller.respond(ReplyBody::Txn(done), revision),
            // The transaction has been executed, so the failure must not say that nothing was applied.
            Err(failure) => job.caller.fail(unknown(failure)),
        }
    }

    async fn read_request_again(
        &self,
        write: &Write,
        stored: TxnDone,
        deadline: Instant,
    ) -> Result<TxnDone, Failure> {
        match &write.action {
            Some(WriteAction::Txn(tree)) => {
                // The history does not show whether a session was valid, unless it still is.
                let leases = self.parts.replica.published.leases();
                if !txn::has_current_sessions(tree, leases) {
                    return Ok(without_history(tree, stored));
                }
                let prepare = self.alone(write, tree)?;
                self.read_again(write, &prepare, stored, deadline).await
            }
            // The request id was used for a different kind of write.
            Some(_) | None => Ok(forgotten(stored.revision, Vec::new())),
        }
    }

    /// `stored` has the revision of the transaction, and its path and its results unless they are unknown.
    pub(super) async fn read_again(
        &self,
        write: &Write,
        prepare: &Prepare,
        stored: TxnDone,
        deadline: Instant,
    ) -> Result<TxnDone, Failure> {
        let revision = stored.revision;
        let Some(tree) = &prepare.txn else {
            return Ok(forgotten(revision, stored.path));
        };
        let stored = without_history(tree, stored);
        if !stored.forgotten && !txn::reads_aside(tree, &stored.path) {
            return Ok(stored);
        }
        let before = revision.saturating_sub(1);
        let evaluated = self.evaluate(write, prepare, before, deadline).await;
        match evaluated {
            Ok(Some(done)) if done.problem.is_none() => Ok(TxnDone { revision, ..done }),
            // The response can no longer be reconstructed.
            Ok(_) | Err(Failure::Compacted { .. }) => Ok(stored),
            Err(failure) => Err(failure),
        }
    }
}

/// Returns the response as far as the stored results and the request determine it.
fn without_history(tree: &Txn, stored: TxnDone) -> TxnDone {
    let revision = stored.revision;
    let path = match (stored.path.is_empty(), txn::has_compares(tree)) {
        (false, _) => stored.path,
        (true, false) => txn::path(tree, &[]),
        (true, true) => return forgotten(revision, Vec::new()),
    };
    let responses = match stored.responses.is_empty() {
        true => txn::constant_responses(tree, &path),
        false => Some(stored.responses),
    };
    match responses {
        Some(responses) => TxnDone {
            revision,
            path,
            responses,
            ..TxnDone::default()
        },
        None => forgotten(revision, path),
    }
}

/// Returns the result of a transaction that was executed at `revision` but whose responses are unavailable.
pub(super) fn forgotten(revision: u64, path: Vec<bool>) -> TxnDone {
    TxnDone {
        revision,
        path,
        forgotten: true,
        ..TxnDone::default()
    }
}
