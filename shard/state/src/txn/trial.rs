//! Dry-runs a cross-group transaction before the decision, because a decided transaction can no longer be rejected.
//!
//! A group does not know which path will be taken, because other groups have compares too. It therefore tries both
//! branches of each transaction in the tree, each operation after its predecessors. Operations after a nested
//! transaction cannot be tried on all of its paths, whose number grows exponentially. Instead they must not depend on a
//! key that any of those paths may write.

use bytes::Bytes;
use caucus_api::shard::{OpResponse, Operation, Part, Problem, Txn, VotedResponse};
use caucus_api::txn::reads_only;
use caucus_api::{ProblemKind, TxnOp};
use caucus_engine::Error;
use prost::Message;

use super::execute::execute;
use super::locks::ReadWriteSet;
use super::results::{self, VOTE_BYTES_MAX};
use super::tree::{self, NumberedOp};
use super::view::{ExecError, View};

/// Returns the problems of a tree's operations on all paths. `with_responses` adds their small results.
pub(crate) fn try_all_paths(
    txn: &Txn,
    view: &mut View<'_>,
    with_responses: bool,
) -> Result<Part, Error> {
    let mut trial = Trial {
        room: if with_responses { VOTE_BYTES_MAX } else { 0 },
        ..Trial::default()
    };
    trial.all(txn, view, &mut ReadWriteSet::default())?;
    Ok(Part {
        compared: Vec::new(),
        problems: trial.problems,
        responses: trial.responses,
    })
}

#[derive(Default)]
struct Trial {
    /// The number of the next operation.
    number: u32,
    problems: Vec<Problem>,
    responses: Vec<VotedResponse>,
    /// The bytes that remain for `responses`.
    room: usize,
    /// Whether the next operation follows a conditional write that the view lacks.
    is_view_partial: bool,
}

impl Trial {
    /// Tries a transaction. `unsure` holds the keys that may or may not have been written so far.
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
                    let was_partial = self.is_view_partial;
                    self.branch(operations, &mut fork, &mut unsure.clone())?;
                    self.is_view_partial = was_partial;
                    view.join(&fork);
                }
                None => self.refuse(operations),
            }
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
                if !inner.compares.is_empty() {
                    unsure.extend(&tree::read_write_set(inner));
                    self.is_view_partial |= !reads_only(inner);
                }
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
                Ok(response) => {
                    self.keep(&NumberedOp { number, operation }, response, view.revision)
                }
                Err(ExecError::Engine(error)) => return Err(error),
                Err(ExecError::Problem(problem)) => self.problems.push(problem),
            }
        }
        Ok(())
    }

    /// Adds a result to the vote, if it is certain and fits.
    fn keep(&mut self, step: &NumberedOp<'_>, response: OpResponse, revision: u64) {
        if !self.is_view_partial
            && let Some(voted) = results::voted(step, response, revision)
            && let Some(room) = self.room.checked_sub(voted.encoded_len())
        {
            self.room = room;
            self.responses.push(voted);
        }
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
