//! Decides a cross-group transaction in its coordinator, which has not prepared it.
//!
//! All other participants are prepared, so their results stay valid until they learn the outcome. This one entry
//! evaluates and changes the coordinator's own keys, like a single-group transaction. Only the decision record remains,
//! until all participants have confirmed it.

use caucus_api::shard::{CrossGroupCommit, PreparedTxn, Settle, Write};
use caucus_engine::Error;
use caucus_raft::Txn;

use super::GroupState;
use super::transact::outcome;
use crate::txn::{self, ExecError};
use crate::verdict::{WriteRejection, WriteVerdict};

impl GroupState {
    pub(super) fn settle(
        &mut self,
        txn: &mut Txn,
        write: &Write,
        settle: &Settle,
        revision: u64,
    ) -> Result<WriteVerdict, Error> {
        let refused = |refusal| Ok(WriteVerdict::Refused(refusal));
        let Some(prepare) = &settle.prepare else {
            return refused(WriteRejection::Malformed);
        };
        let (routing, tree, vnodes) = match self.part_of(write, prepare) {
            Ok(part) => part,
            Err(refusal) => return refused(refusal),
        };
        let home = routing.home_vnode(&write.key);
        if !routing.has_home(self.vnodes.owned(), &write.key) {
            return refused(WriteRejection::Moved);
        }
        if let Some(refusal) = self.lacks_leases(tree, &routing) {
            return self.unless_duplicate(txn, write, refusal);
        }
        let id = write.id.unwrap_or_default();
        if let Some(verdict) = self.seen(txn, &id, write.fingerprint)? {
            return Ok(verdict);
        }
        let refusal = self.check_conflicts(|| txn::read_write_set(tree), revision);
        if let Some(refusal) = refusal.or_else(|| self.is_full()) {
            return refused(refusal);
        }
        let evaluated = self.evaluate(txn, &routing, &vnodes, (tree, &settle.parts), revision);
        let (path, responses, mut written) = match evaluated {
            Ok(evaluated) => evaluated,
            Err(ExecError::Problem(problem)) => return refused(WriteRejection::Problem(problem)),
            Err(ExecError::Engine(error)) => return Err(error),
        };
        let results = std::mem::take(&mut written.results);
        self.install(txn, (&routing, tree), written, revision)?;
        let commit = CrossGroupCommit::new(prepare, prepare.attempt, revision, &path);
        self.attempts.commits.push(commit);
        let did = (home, outcome(revision), results);
        self.remember(txn, &id, write.fingerprint, did)?;
        let decided = PreparedTxn {
            id: write.id,
            key: write.key.clone(),
            // Finishing the transaction requires the participants, not their operations.
            prepare: Some(txn::without_tree(prepare)),
            attempt: prepare.attempt,
            priority: prepare.priority,
            floor: self.highest,
            revision,
            path: path.clone(),
            fingerprint: write.fingerprint,
        };
        self.attempts.record(txn, decided);
        let recent = self.published.prepared().recent();
        recent.note(self.group, prepare, revision, &path);
        self.highest = revision;
        Ok(WriteVerdict::Committed {
            revision,
            path,
            responses: Some(responses),
        })
    }
}
