//! The cases of model `splits`.

use super::moving::RangeMove;
use super::{
    A, APPLIED_TWICE, B, C, FreezeScope, LOST_KEY, LOST_WRITE, MISSING_KEY, NO_SNAPSHOT, STUCK,
    SplitModel, TWO_HOMES, TWO_OWNERS, VNODE,
};
use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};

const fn moved(keys: u8, to: usize) -> RangeMove {
    RangeMove { keys, to }
}

/// Group 0 splits off a range, and merges it again.
const MERGE: SplitModel = SplitModel {
    moves: [moved(B | C, 1), moved(B | C, 0)],
    requests: [C, A | C],
    decides: true,
    checks_ranges: true,
    lists_at_revision: true,
    copies_requests: true,
    freeze_waits_for: FreezeScope::MovingRanges,
    omits_foreign_ranges: true,
    omits_lease: true,
    adopt_clears_ranges: true,
    let_go_clears_ranges: true,
};

/// Group 0 splits off a range, and then moves the rest of the vnode to a third group.
const VNODE_MOVE: SplitModel = SplitModel {
    moves: [moved(C, 1), moved(VNODE, 2)],
    ..MERGE
};

/// Group 0 splits off the transaction's home key, and then a range that the transaction does not access.
const TWO_SPLITS: SplitModel = SplitModel {
    moves: [moved(A, 1), moved(C, 2)],
    requests: [C, A | B],
    ..MERGE
};

/// Returns the cases of model `splits`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let reunion = [moved(C, 1), moved(VNODE, 1)];
    cases! {
        "T correct: a split and a merge": Holds, MERGE;
        "T correct: a split and a move of the vnode": Holds, VNODE_MOVE;
        "T correct: the vnode moves to the owner of its range": Holds, MERGE, moves = reunion;
        "T correct: a split over three groups": Holds, TWO_SPLITS;
        "T correct: a transaction on the rest of the vnode stays undecided": Holds, TWO_SPLITS, decides = false;
        "T wrong: a group that owns a part of the vnode serves a listing": Fails(MISSING_KEY), MERGE, checks_ranges = false;
        "T wrong: a listing reads each group at its own revision": Fails(NO_SNAPSHOT), MERGE, lists_at_revision = false;
        "T wrong: request IDs do not move with a range": Fails(APPLIED_TWICE), MERGE, copies_requests = false;
        "T wrong: the freeze ignores prepared transactions": Fails(LOST_WRITE), MERGE, freeze_waits_for = FreezeScope::Nothing;
        "T wrong: the freeze waits for transactions on the rest of the vnode": Fails(STUCK), TWO_SPLITS, decides = false, freeze_waits_for = FreezeScope::WholeVnode;
        "T wrong: a vnode move includes the ranges of other groups": Fails(TWO_OWNERS), VNODE_MOVE, omits_foreign_ranges = false;
        "T wrong: a range takes the vnode's leases": Fails(TWO_HOMES), MERGE, omits_lease = false;
        "T wrong: LetGo clears the whole vnode": Fails(LOST_KEY), MERGE, let_go_clears_ranges = false;
        "T wrong: Adopt clears the whole vnode": Fails(LOST_KEY), MERGE, adopt_clears_ranges = false;
    }
}
