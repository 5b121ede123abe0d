//! Transactions of a known form: sent, and what became of each operation by its place.

use caucus_api::TxnOpAnswer;
use caucus_api::shard::{Answer, Changed, Problem, Ranged, Record, Sequenced};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::{Error, IdempotencyKey, Outcome, Reason};
use tokio::time::Instant;

use crate::Frontend;

impl Frontend {
    /// Executes a transaction of a known form; once for all that have the same name.
    pub async fn execute(
        &self,
        txn: TxnBuilder,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Done, Error> {
        let transacted = self.txn(txn.build(), name, deadline).await?;
        let done = transacted.done;
        if done.forgotten {
            // Executed by an earlier try, and the past in which its answers could be read again is compacted.
            return Err(Error {
                reason: Reason::Expired,
                outcome: Outcome::Unknown,
            });
        }
        Ok(Done {
            held: done.path.first().copied().unwrap_or_default(),
            revision: Revision(done.revision),
            store: transacted.revision,
            may_be_replayed: name.is_some() && transacted.position.is_none(),
            problem: done.problem,
            answers: done.answers,
        })
    }
}

/// The result of a transaction.
#[derive(Debug)]
pub struct Done {
    /// Its compares held.
    pub held: bool,
    /// Its revision.
    pub revision: Revision,
    /// The store's, at or above it.
    pub store: Revision,
    /// The result may be that of an earlier request with the same idempotency key.
    pub may_be_replayed: bool,
    /// An operation asked for what can't be: nothing was done.
    pub problem: Option<Problem>,
    answers: Vec<Answer>,
}

impl Done {
    /// An error if an operation asked for what can't be.
    pub fn possible(self) -> Result<Done, Error> {
        match &self.problem {
            None => Ok(self),
            Some(problem) => Err(Error {
                reason: Reason::Invalid(format!("it cannot be executed: {:?}", problem.kind())),
                outcome: Outcome::NotApplied,
            }),
        }
    }

    /// Whether steps in a tree of nodes were refused.
    pub fn has_refused(&self) -> bool {
        self.answers.iter().any(
            |answer| matches!(&answer.answer, Some(TxnOpAnswer::Znodes(done)) if done.refusal != 0),
        )
    }

    /// The findings of the `at`th operation of the list that was executed.
    pub fn ranged(&mut self, at: usize) -> Ranged {
        match self.take(at) {
            Some(TxnOpAnswer::Ranged(ranged)) => ranged,
            _ => Ranged::default(),
        }
    }

    /// The record of the only key that the `at`th operation read.
    pub fn record(&mut self, at: usize) -> Option<Record> {
        let item = self.ranged(at).items.into_iter().next()?;
        item.record
    }

    /// The numbers of the `at`th operation.
    pub fn sequenced(&mut self, at: usize) -> Sequenced {
        match self.take(at) {
            Some(TxnOpAnswer::Sequenced(sequenced)) => sequenced,
            _ => Sequenced::default(),
        }
    }

    /// The result of the `at`th operation.
    pub fn changed(&mut self, at: usize) -> Changed {
        match self.take(at) {
            Some(TxnOpAnswer::Changed(changed)) => changed,
            _ => Changed::default(),
        }
    }

    fn take(&mut self, at: usize) -> Option<TxnOpAnswer> {
        self.answers.get_mut(at)?.answer.take()
    }
}
