//! Deferred reads. A *reader* is a group that only contributes small range reads to the response.
//! It takes no lock and logs nothing (shard/protocols/transactions.md).
//!
//! ```text
//!  probe the readers ─▶ two-phase commit of the other groups at revision R ─▶ read the readers at R ─▶ respond
//! ```

use caucus_api::shard::{Evaluate, OpResponse, Participant, Prepare, Txn, TxnDone, Write};
use caucus_api::{Failure, ReplyBody};
use caucus_planted::Mark;
use caucus_state::txn;
use tokio::time::Instant;

use super::TxnCoordinator;
use super::attempt::{AttemptOutcome, definite, reserve, unknown};
use super::replay::forgotten;

/// A client's cross-group transaction, apart from the Prepare of its voting groups.
#[derive(Clone, Copy)]
pub(super) struct DrivenRequest<'a> {
    pub(super) write: &'a Write,
    /// The groups that are read after the commit.
    pub(super) readers: &'a [Participant],
}

impl TxnCoordinator {
    /// Removes the readers from the participants of a transaction, and returns them.
    pub(super) fn take_readers(&self, write: &Write, prepare: &mut Prepare) -> Vec<Participant> {
        let scope = self.parts.replica.published.view().scope.clone();
        match scope.routing(write.rules_version) {
            Ok(routing) => txn::take_readers(prepare, write.fingerprint != 0, routing),
            // The attempt reports this failure.
            Err(_) => Vec::new(),
        }
    }

    /// Checks that every reader has a quorum and owns its keys, and waits for its current locks on the ranges. The
    /// probe scans nothing. It precedes the Prepares, so an unavailable reader keeps no key locked.
    pub(super) async fn probe_readers(
        &self,
        request: DrivenRequest<'_>,
        prepare: &Prepare,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let probe = Evaluate {
            txn: (prepare.txn.as_ref()).map(|tree| txn::small_reads(tree, None)),
            ..Evaluate::default()
        };
        let deadline = deadline - reserve(deadline);
        let probed = self.call_all(request.write, request.readers, &probe, deadline);
        match probed.await {
            Ok(_) => Ok(()),
            Err(Failure::Compacted { .. }) => Err(Failure::compacted_during_read()),
            Err(failure) => Err(definite(failure)),
        }
    }

    /// Returns each reader's results at the commit revision. If any result is missing, returns the outcome of the
    /// request instead.
    pub(super) async fn read_deferred(
        &self,
        request: DrivenRequest<'_>,
        tree: &Txn,
        decided: &TxnDone,
        deadline: Instant,
    ) -> Result<Vec<Vec<OpResponse>>, AttemptOutcome> {
        let (revision, path) = (decided.revision, decided.path.as_slice());
        let reads = txn::small_reads(tree, Some(path));
        if reads.then.is_empty() {
            return Ok(Vec::new());
        }
        Mark::DeferredRead.reach();
        let read = Evaluate {
            txn: Some(reads),
            base: revision,
            revision: revision.saturating_add(1),
            responses: true,
            path: vec![true],
            ..Evaluate::default()
        };
        let meters = &self.parts.replica.meters;
        let without_results = || {
            meters.deferred_forgotten.increment(1);
            AttemptOutcome::Response(forgotten(revision, path.to_vec()))
        };
        let bodies = self.call_all(request.write, request.readers, &read, deadline);
        let bodies = match bodies.await {
            Ok(bodies) => bodies,
            Err(Failure::Compacted { .. }) => return Err(without_results()),
            // The router's retry finds the outcome, and reads from the current owners of the keys.
            Err(failure) => {
                meters.deferred_failed.increment(1);
                return Err(AttemptOutcome::Lost(unknown(failure)));
            }
        };
        let parts = bodies.into_iter().map(|body| match body {
            ReplyBody::Txn(done) if done.problem.is_none() && !done.forgotten => {
                txn::align_reads(tree, path, done.responses)
            }
            _ => None,
        });
        let parts: Option<Vec<Vec<OpResponse>>> = parts.collect();
        let parts = parts.ok_or_else(without_results)?;
        meters.deferred_completed.increment(1);
        Ok(parts)
    }

    /// Rebuilds the response of a committed request from all its groups, including the readers.
    pub(super) async fn rebuild_response(
        &self,
        request: DrivenRequest<'_>,
        prepare: &Prepare,
        stored: TxnDone,
        deadline: Instant,
    ) -> AttemptOutcome {
        let mut whole = prepare.clone();
        whole.participants.extend_from_slice(request.readers);
        let rebuilt = self.read_again(request.write, &whole, stored, deadline);
        match rebuilt.await {
            Ok(done) => AttemptOutcome::Response(done),
            Err(failure) => AttemptOutcome::Lost(unknown(failure)),
        }
    }
}
