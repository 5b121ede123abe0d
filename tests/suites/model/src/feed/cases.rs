//! The cases of model `feed`.

use super::*;
use crate::case::Expected::*;
use crate::case::{ModelCase, cases};

const MISSES: &str = "a watch misses an event";
const TWICE: &str = "twice or out of order";
const BELOW: &str = "at or below a watch's progress revision";

/// Returns the cases of model `feed`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let families = [replicas(), sessions(), watches()];
    families.into_iter().flatten().collect()
}

/// Returns the cases for the changes that a replica releases.
fn replicas() -> Vec<ModelCase> {
    let compacting = Feed {
        left: EventBudget {
            compactions: 1,
            restarts: 0,
            changes: 0,
            ..REPLICA.left
        },
        ..REPLICA
    };
    let one = Feed {
        left: EventBudget {
            changes: 0,
            ..REPLICA.left
        },
        ..REPLICA
    };
    let installing = Feed {
        left: EventBudget {
            installs: 1,
            restarts: 0,
            trims: 0,
            ..REPLICA.left
        },
        ..REPLICA
    };
    let two = Feed {
        entries: 5,
        txns: 2,
        first: 1,
        left: EventBudget {
            restarts: 0,
            trims: 0,
            watches: 0,
            ..REPLICA.left
        },
        ..REPLICA
    };
    cases! {
        "K1 correct: transaction, restart, trimmed ring": Holds, one;
        "K1 correct: transaction, restart, trimmed ring, leader change": HoldsSlow, REPLICA;
        "K1 correct: transaction, compaction": Holds, compacting;
        "K1 correct: transaction, compaction, leader change": HoldsSlow, compacting, left = EventBudget { changes: 1, ..compacting.left };
        "K1 correct: transaction, installed snapshot": Holds, installing;
        "K1 correct: two transactions": Holds, two;
        "K1 wrong: undecided transactions do not hold back the resolved revision": Fails(BELOW), REPLICA, held = HeldBackBy::Nothing;
        "K1 wrong: only the newest undecided transaction holds back the resolved revision": Fails(BELOW), two, held = HeldBackBy::Newest;
        "K1 wrong: events above the resolved revision are returned": Fails(TWICE), REPLICA, cut = false;
        "K1 wrong: after a restart the ring starts at the resolved revision": Fails(MISSES), REPLICA, ring_at_applied = false;
        "K1 wrong: installing a snapshot does not clear the ring": Fails(MISSES), installing, install_empties = false;
        "K1 wrong: the index is read before the position": Fails(MISSES), REPLICA, position_first = false;
        "K1 wrong: compaction is not reported": Fails(MISSES), compacting, reports_compacted = false;
    }
}

/// Returns the cases for calls and sessions.
fn sessions() -> Vec<ModelCase> {
    let again = Feed {
        entries: 2,
        writes: 0b010,
        left: EventBudget {
            watches: 2,
            ..CORRECT.left
        },
        ..CORRECT
    };
    cases! {
        "K2 correct: a response for older interests demotes the watch": Holds, CORRECT;
        "K2 correct: a response for older interests is dropped": Holds, CORRECT, older = Older::Dropped;
        "K2 correct: a response for older interests demotes the watch, 3 entries": HoldsSlow, CORRECT, entries = 3;
        "K2 correct: a response for older interests is dropped, 3 entries": HoldsSlow, CORRECT, older = Older::Dropped, entries = 3;
        "K2 correct: a watch is closed and reopened": Holds, again;
        "K2 wrong: a response for older interests is accepted": Fails(MISSES), CORRECT, older = Older::Taken;
        "K2 wrong: a delta applies to any version": Fails(MISSES), again, versions = false;
        "K2 late interests accepted, the response reports their version": Holds, again, full_rises = false;
        "K2 wrong: late interests accepted, the response reports its call's version": Fails(MISSES), again, full_rises = false, names_used = false;
        "K2 wrong: the position decreases": Fails(TWICE), CORRECT, rises = false;
        "K2 wrong: events already received are not dropped": Fails(TWICE), CORRECT, filters = false;
    }
}

/// Returns the cases for catch-up and slow readers.
fn watches() -> Vec<ModelCase> {
    let slow = Feed {
        entries: 3,
        writes: 0b010,
        slow: true,
        left: EventBudget {
            timeouts: 0,
            ..CORRECT.left
        },
        ..CORRECT
    };
    let pages = Feed {
        entries: 3,
        writes: 0b110,
        left: EventBudget {
            timeouts: 0,
            ..CORRECT.left
        },
        second: 3,
        ..CORRECT
    };
    cases! {
        "K3 correct: pages": Holds, pages;
        "K3 correct: slow reader": Holds, slow;
        "K3 correct: marks during catch-up": Holds, MARKED;
        "K3 wrong: going live requires the position including marks": Fails("never goes live"), MARKED, promoted = Promoted::Position;
        "K3 wrong: live when a replica has no more events": Fails(MISSES), pages, promoted = Promoted::LastPage;
        "K3 wrong: pages pass the follower's position": Fails(TWICE), pages, page_capped = false;
        "K3 wrong: a page ends within a revision": Fails(MISSES), pages, page_whole = false;
        "K3 wrong: a slow reader resumes at the follower's position": Fails(MISSES), slow, demoted = Demoted::Position;
        "K3 wrong: a slow reader resumes at its last consumed revision": Fails(TWICE), slow, demoted = Demoted::Read;
    }
}
