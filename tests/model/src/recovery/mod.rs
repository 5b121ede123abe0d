//! Model S: the recovery of a group that has lost its quorum for good.
//!
//! `fencing` covers the choice of the survivor, the return of the lost quorum and the revisions. `transaction` covers a
//! cross-group transaction in the lost part of a log, and `flip` a vnode move.

mod fencing;
mod flip;
mod transaction;

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};

/// Returns the cases of model S.
pub(crate) fn cases() -> Vec<ModelCase> {
    let (group, txn, flip) = (fencing::CORRECT, transaction::CORRECT, flip::CORRECT);
    let (two, repeats) = (fencing::TWO_GROUPS, fencing::REPEATS);
    let (hidden, owner) = (transaction::UNREPORTED, flip::OWNER);
    cases! {
        "S1 correct: the lost quorum returns": Holds, group;
        "S1 wrong: no fencing": Fails(two), group, fences = false;
        "S1 wrong: the group resumes before all nodes are fenced": Fails(two), group, waits_for_all = false;
        "S1 wrong: the fence is not durable": Fails(two), group, is_durable = false;
        "S1 wrong: a new node does not learn the fence": Fails(two), group, spreads = false;
        "S1 wrong: any survivor continues": Fails(fencing::LOSES), group, picks_best = false;
        "S1 wrong: the oracle continues above the highest revision seen": Fails(repeats), group, skips = false;
        "S1 wrong: the membership precedes the ceiling": Fails(repeats), group, ceiling_first = false;
        "S2 correct: a participant is recovered": Holds, txn;
        "S2 correct: the coordinator is recovered": Holds, txn, coordinates = true;
        "S2 wrong: a forgotten decision counts as an abort": Fails(hidden), txn, remembers = false;
        "S2 wrong: the report follows the resumption": Fails(hidden), txn, reports_first = false;
        "S2 wrong: the report precedes the seal": Fails(transaction::FALSE_ALARM), txn, seals = false;
        "S3 correct: a move during the loss of the placement group or the source": Holds, flip;
        "S3 wrong: the catalog ignores a flip that no map shows": Fails(owner), flip, flips_frozen = false;
        "S3 wrong: the catalog ignores the newest map": Fails(owner), flip, adopts_map = false;
        "S3 wrong: a source that missed the move continues": Fails(owner), flip, checks_owners = false;
    }
}
