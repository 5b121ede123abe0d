//! Model `recovery`: the recovery of a group that has lost its quorum for good.
//!
//! `fencing` covers the choice of the survivor, the return of the lost quorum and the revisions. `transaction` covers a
//! cross-group transaction in the lost part of a log, and `flip` a vnode move. `generations` covers unknown lost nodes, and
//! recoveries that are interrupted, repeated or concurrent.

mod fencing;
mod flip;
mod generations;
mod transaction;

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};

/// Returns the cases of model `recovery`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let (group, txn, flip) = (fencing::CORRECT, transaction::CORRECT, flip::CORRECT);
    let (two, repeats) = (fencing::TWO_GROUPS, fencing::REPEATS);
    let (hidden, owner) = (transaction::UNREPORTED, flip::OWNER);
    let (forks, sides, own) = (
        generations::CORRECT,
        generations::TWO_SIDES,
        generations::STOPS_OWN,
    );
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
        "S4 correct: two recoveries, unknown nodes and a join": Holds, forks;
        "S4 wrong: only known IDs are fenced": Fails(sides), forks, compares = false;
        "S4 wrong: a generation starts before all survivors have it": Fails(own), forks, prepares_all = false;
        "S4 wrong: a recovery ignores prepared generations": Fails(generations::STOPS_LATER), forks, follows_prepared = false;
        "S4 wrong: diverged generations ignore each other": Fails(sides), forks, breaks_ties = false;
        "S4 wrong: a registration outlives its generation": Fails(sides), forks, rechecks_join = false;
        "S4 wrong: a new node stores its ID before its generation": Fails(own), forks, syncs_join = false;
    }
}
