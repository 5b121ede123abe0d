//! The conditions of single operations, which fail the whole transaction.
//!
//! A branch with such conditions starts with an *assertion*: a nested transaction that compares them, and otherwise reads at
//! a revision that is never granted. The groups reject a transaction that reaches this read, and apply none of it.

use caucus_api::TxnOp;
use caucus_api::shard::{self, Compare, Operation, RangeRead, Txn};
use caucus_api::txn::for_each_operation;

use crate::problem::{Code, Problem};

/// The revision of the failing read. A client's reads stay below it.
pub(super) const NEVER: i64 = i64::MAX;

/// Returns the assertion of the compares, if there are any.
pub(super) fn of(compares: Vec<Compare>) -> Option<Operation> {
    let failing = TxnOp::Range(RangeRead {
        span: compares.first()?.span.clone(),
        revision: NEVER,
        ..RangeRead::default()
    });
    let assertion = TxnOp::Txn(Txn {
        compares,
        then: Vec::new(),
        otherwise: vec![failing.into()],
    });
    Some(assertion.into())
}

fn is_failing(operation: &TxnOp) -> bool {
    matches!(operation, TxnOp::Range(read) if read.revision == NEVER)
}

/// Returns the client's operations of a branch that starts with an assertion.
pub(super) fn strip(branch: &[Operation]) -> Option<&[Operation]> {
    let (first, rest) = branch.split_first()?;
    let Some(TxnOp::Txn(inner)) = &first.operation else {
        return None;
    };
    is_failing(inner.otherwise.first()?.operation.as_ref()?).then_some(rest)
}

/// Converts the problem of a rejected transaction. The client's numbering of operations excludes the assertions.
pub(super) fn rejection(txn: &mut Txn, mut problem: shard::Problem) -> Problem {
    let mut failing = Vec::new();
    for_each_operation(txn, &mut |operation| failing.push(is_failing(operation)));
    let at = problem.operation as usize;
    if failing.get(at) == Some(&true) {
        let why = "the condition of a `get` or a `delete` is false, so no operation was applied";
        return Problem::new(Code::ConditionFailed, why);
    }
    problem.operation -= failing.iter().take(at).filter(|it| **it).count() as u32;
    super::impossible(&problem)
}
