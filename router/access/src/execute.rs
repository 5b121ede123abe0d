//! Executes transactions of a known structure and exposes each operation's result by index.

use caucus_api::TxnOpResponse;
use caucus_api::shard::problem::Kind;
use caucus_api::shard::{Changed, OpResponse, Problem, Ranged, Record, Sequenced};
use caucus_api::txn::{TxnBuilder, reads_only};
use caucus_ring::Revision;
use caucus_router::{Error, IdempotencyKey, Reason};
use tokio::time::Instant;

use crate::audit::audited_txn;
use crate::{Accessor, not_applied};

impl Accessor {
    /// Executes a transaction of a known structure, at most once per idempotency key. A transaction that exceeds a limit
    /// fails, so that its missing results cannot pass for absent keys.
    pub async fn execute(
        &self,
        txn: TxnBuilder,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<ExecutedTxn, Error> {
        let transacted = self.txn(txn.build(), name, deadline).await?;
        ExecutedTxn::new(transacted, name.is_some())?.within_limits()
    }

    /// Like [`execute`](Self::execute), but appends the compares and reads of `system`, for which the principal needs no
    /// permission. The server chooses these keys, and must not return their values to the client.
    pub async fn execute_with_system_reads(
        &self,
        txn: TxnBuilder,
        system: TxnBuilder,
        deadline: Instant,
    ) -> Result<ExecutedTxn, Error> {
        let (mut txn, system) = (txn.build(), system.build());
        assert!(reads_only(&system), "every write requires permission");
        let charge = self.enter_txn(&txn, deadline).await?;
        txn.compares.extend(system.compares);
        txn.then.extend(system.then);
        ExecutedTxn::new(
            self.authorized_txn(txn, charge, None, deadline).await?,
            false,
        )?
        .within_limits()
    }

    /// Like [`execute`](Self::execute), but appends the operations of `index`, which maintain the server's own index of
    /// the written keys. They need no permission, and count toward no quota.
    pub async fn execute_with_index(
        &self,
        txn: TxnBuilder,
        index: TxnBuilder,
        deadline: Instant,
    ) -> Result<ExecutedTxn, Error> {
        let mut txn = txn.build();
        let charge = self.enter_txn(&txn, deadline).await?;
        let line = self.admit_txn(&mut txn, deadline).await?;
        txn.then.extend(index.build().then);
        let work = std::pin::pin!(self.shared.router.txn(txn, None, deadline));
        ExecutedTxn::new(
            audited_txn(line, self.metered_txn(charge, work).await)?,
            false,
        )?
        .within_limits()
    }
}

/// The result of a transaction.
#[derive(Debug)]
pub struct ExecutedTxn {
    /// Whether the compares succeeded.
    pub held: bool,
    /// The transaction's revision.
    pub revision: Revision,
    /// The store's revision, at or above the transaction's.
    pub store: Revision,
    /// Whether the result may belong to an earlier request with the same idempotency key.
    pub may_be_replayed: bool,
    /// Set if an operation was invalid, in which case nothing was applied.
    pub problem: Option<Problem>,
    responses: Vec<OpResponse>,
}

impl ExecutedTxn {
    /// Converts the result of [`Accessor::txn`].
    pub fn new(
        transacted: caucus_router::Transacted,
        has_idempotency_key: bool,
    ) -> Result<ExecutedTxn, Error> {
        let transacted = transacted.require_results()?;
        let done = transacted.done;
        Ok(ExecutedTxn {
            held: done.path.first().copied().unwrap_or_default(),
            revision: Revision(done.revision),
            store: transacted.revision,
            may_be_replayed: has_idempotency_key && transacted.position.is_none(),
            problem: done.problem,
            responses: done.responses,
        })
    }

    /// Returns an error if an operation was invalid.
    pub fn possible(self) -> Result<ExecutedTxn, Error> {
        match &self.problem {
            None => Ok(self),
            Some(problem) => Err(not_applied(Reason::Invalid(format!(
                "cannot execute the transaction: {:?}",
                problem.kind()
            )))),
        }
    }

    /// Keeps only the problems that describe a key or a lease, which the caller interprets.
    fn within_limits(self) -> Result<ExecutedTxn, Error> {
        // `kind` returns `None` for a problem of a later release.
        match self.problem.as_ref().map(Problem::kind) {
            Some(
                Kind::None
                | Kind::TooLarge
                | Kind::TooManyKeys
                | Kind::TooManyBytes
                | Kind::Compacted
                | Kind::FutureRevision
                | Kind::DependsOnWay
                | Kind::Znode,
            ) => self.possible(),
            Some(
                Kind::KeyNotFound
                | Kind::NotAnInteger
                | Kind::Overflow
                | Kind::LeaseNotFound
                | Kind::LeaseNotOpen
                | Kind::LeaseExists
                | Kind::LeaseHasKeys,
            )
            | None => Ok(self),
        }
    }

    /// Returns the key's revision, or 0 for a missing key, if the condition of [`TxnBuilder::provided`] was false. The
    /// conditional operations must start with a write.
    pub fn unmet_at(&self) -> Option<u64> {
        let Some(TxnOpResponse::Ranged(ranged)) = &self.responses.first()?.response else {
            return None;
        };
        let record = ranged.items.first().and_then(|item| item.record.as_ref());
        Some(record.map_or(0, |record| record.mod_revision))
    }

    /// Returns the result of the first znode operation that was rejected.
    pub fn refused_znodes(&self) -> Option<&caucus_api::shard::ZnodesDone> {
        self.responses
            .iter()
            .find_map(|response| match &response.response {
                Some(TxnOpResponse::Znodes(done)) if done.refusal != 0 => Some(done),
                Some(_) | None => None,
            })
    }

    /// Takes the range result of operation `at` in the executed branch.
    pub fn ranged(&mut self, at: usize) -> Ranged {
        match self.take(at) {
            Some(TxnOpResponse::Ranged(ranged)) => ranged,
            _ => Ranged::default(),
        }
    }

    /// Takes the record of the single key that operation `at` read.
    pub fn record(&mut self, at: usize) -> Option<Record> {
        let item = self.ranged(at).items.into_iter().next()?;
        item.record
    }

    /// Takes the sequence numbers that operation `at` allocated.
    pub fn sequenced(&mut self, at: usize) -> Sequenced {
        match self.take(at) {
            Some(TxnOpResponse::Sequenced(sequenced)) => sequenced,
            _ => Sequenced::default(),
        }
    }

    /// Takes the result of the in-place update at index `at`.
    pub fn changed(&mut self, at: usize) -> Changed {
        match self.take(at) {
            Some(TxnOpResponse::Changed(changed)) => changed,
            _ => Changed::default(),
        }
    }

    fn take(&mut self, at: usize) -> Option<TxnOpResponse> {
        self.responses.get_mut(at)?.response.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exceeded_limit_or_an_unknown_problem_is_not_an_empty_result() {
        let with_problem = |kind| ExecutedTxn {
            held: true,
            revision: Revision(1),
            store: Revision(1),
            may_be_replayed: false,
            problem: Some(Problem { operation: 0, kind }),
            responses: Vec::new(),
        };
        for kind in [Kind::TooManyKeys.into(), Kind::TooManyBytes.into(), 99] {
            assert!(with_problem(kind).within_limits().is_err(), "{kind}");
        }
        assert!(
            with_problem(Kind::LeaseHasKeys.into())
                .within_limits()
                .is_ok()
        );
    }
}
