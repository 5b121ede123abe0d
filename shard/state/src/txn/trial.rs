//! Dry-runs a cross-group transaction before the decision, because a decided transaction can no longer be rejected.
//!
//! A group does not know which path will be taken, because other groups have compares too. It therefore tries both
//! branches of each transaction in the tree, each operation after its predecessors. Operations after a nested
//! transaction cannot be tried on all of its paths, whose number grows exponentially. Instead they must not depend on a
//! key that any of those paths may write.

use bytes::Bytes;
use caucus_api::shard::{Operation, Problem, Txn};
use caucus_api::{ProblemKind, TxnOp};
use caucus_engine::Error;

use super::execute::execute;
use super::locks::ReadWriteSet;
use super::tree::{self, NumberedOp};
use super::view::{ExecError, View};

/// Returns the problems of a tree's operations on all paths.
pub(crate) fn trial_problems(txn: &Txn, view: &mut View<'_>) -> Result<Vec<Problem>, Error> {
    let mut trial = Trial::default();
    trial.all(txn, view, &mut ReadWriteSet::default())?;
    Ok(trial.problems)
}

#[derive(Default)]
struct Trial {
    /// The number of the next operation.
    number: u32,
    problems: Vec<Problem>,
}

impl Trial {
    /// Tries a transaction. `unsure` holds the keys that may or may not have been written so far, including by this
    /// transaction on return.
    fn all(
        &mut self,
        txn: &Txn,
        view: &mut View<'_>,
        unsure: &mut ReadWriteSet,
    ) -> Result<(), Error> {
        let has_way = !txn.compares.is_empty();
        for (operations, is_certain) in [(&txn.then, !has_way), (&txn.otherwise, false)] {
            if operations.is_empty() {
                continue;
            }
            if is_certain {
                self.branch(operations, view, unsure)?;
                continue;
            }
            match view.fork() {
                Some(mut fork) => {
                    self.branch(operations, &mut fork, &mut unsure.clone())?;
                    view.join(&fork);
                }
                None => self.refuse(operations),
            }
        }
        if has_way {
            unsure.extend(&tree::read_write_set(txn));
        }
        Ok(())
    }

    fn branch(
        &mut self,
        operations: &[Operation],
        view: &mut View<'_>,
        unsure: &mut ReadWriteSet,
    ) -> Result<(), Error> {
        for operation in operations {
            if let Some(TxnOp::Txn(inner)) = &operation.operation {
                self.all(inner, view, unsure)?;
                continue;
            }
            let number = self.number;
            self.number += 1;
            let tried = match &operation.operation {
                // Lease steps involve a single group, which checks them during execution.
                Some(TxnOp::Lease(_)) => continue,
                Some(op) if needs(op).is_some_and(|key| unsure.writes_key(key)) => {
                    Err(ExecError::problem(ProblemKind::DependsOnWay))
                }
                Some(_) | None => execute(&NumberedOp { number, operation }, view),
            };
            match tried.map_err(|failure| failure.of(number)) {
                Ok(_) => {}
                Err(ExecError::Engine(error)) => return Err(error),
                Err(ExecError::Problem(problem)) => self.problems.push(problem),
            }
        }
        Ok(())
    }

    /// Reports `TooManyBytes` for operations that cannot be tried within the limit.
    fn refuse(&mut self, operations: &[Operation]) {
        let count = tree::steps_of(operations);
        let kind = ProblemKind::TooManyBytes as i32;
        let problems =
            (self.number..self.number + count).map(|operation| Problem { operation, kind });
        self.problems.extend(problems);
        self.number += count;
    }
}

/// Returns the key whose record determines whether an operation can execute.
fn needs(op: &TxnOp) -> Option<&Bytes> {
    match op {
        TxnOp::Change(change) => Some(&change.key),
        TxnOp::Place(place) => (place.keep_value || place.keep_lease).then_some(&place.key),
        TxnOp::Sequence(sequence) => Some(&sequence.counter),
        TxnOp::Range(_) | TxnOp::Remove(_) | TxnOp::Lease(_) | TxnOp::Znodes(_) | TxnOp::Txn(_) => {
            None
        }
    }
}
