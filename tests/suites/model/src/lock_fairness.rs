//! Model `lock_fairness`: a put waits for a key that two transactions lock in shared mode.
//!
//! Each transaction also locks a second key, in another group, exclusively. Its two Prepares run in any order, and the vote
//! for the shared key may be lost. No Prepare may overtake the waiting put, and all three requests must be able to finish.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const OVERTAKEN: &str = "a Prepare overtakes the waiting put";
const DEADLOCK: &str = "the requests wait for each other";

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct LockFairness {
    /// Whether a waiting write reserves its keys.
    reserves: bool,
    /// Whether a Prepare that meets a reservation applies wait-die to the holder of the lock.
    applies_wait_die: bool,
    /// Whether the repeated Prepare of a holder ignores reservations.
    exempts_holders: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct SharingTxn {
    has_shared_lock: bool,
    has_vote: bool,
    has_exclusive_lock: bool,
    is_committed: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct FairnessState {
    /// The first transaction is the older one.
    txns: [SharingTxn; 2],
    is_put_waiting: bool,
    is_put_applied: bool,
    is_put_overtaken: bool,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
enum FairnessAction {
    LockShared { txn: usize, has_vote: bool },
    LockExclusive(usize),
    Restart(usize),
    Commit(usize),
    Put,
}

impl TransitionSystem for LockFairness {
    type State = FairnessState;
    type Action = FairnessAction;

    fn init(&self) -> FairnessState {
        FairnessState::default()
    }

    fn next(&self, s: &FairnessState, out: &mut Vec<(FairnessAction, FairnessState)>) {
        let mut step = |action, change: &dyn Fn(&mut FairnessState)| {
            let mut next = *s;
            change(&mut next);
            out.extend((next != *s).then_some((action, next)));
        };
        if !s.is_put_applied {
            let is_locked = s.txns.iter().any(|txn| txn.has_shared_lock);
            step(FairnessAction::Put, &|next| {
                (next.is_put_waiting, next.is_put_applied) = (is_locked, !is_locked);
            });
        }
        for txn in (0..2).filter(|txn| !s.txns[*txn].is_committed) {
            let (own, other) = (s.txns[txn], s.txns[1 - txn]);
            let is_exempt = own.has_vote || own.has_shared_lock && self.exempts_holders;
            let is_reserved = self.reserves && s.is_put_waiting && !is_exempt;
            for has_vote in [false, true].into_iter().filter(|_| !is_reserved) {
                step(FairnessAction::LockShared { txn, has_vote }, &|next| {
                    next.is_put_overtaken |= s.is_put_waiting && !own.has_shared_lock;
                    next.txns[txn].has_shared_lock = true;
                    next.txns[txn].has_vote |= has_vote;
                });
            }
            if !other.has_exclusive_lock {
                step(FairnessAction::LockExclusive(txn), &|next| {
                    next.txns[txn].has_exclusive_lock = true;
                });
            }
            let inherits_conflict = is_reserved && other.has_shared_lock && self.applies_wait_die;
            if txn == 1 && (other.has_exclusive_lock || inherits_conflict) {
                step(FairnessAction::Restart(txn), &|next| {
                    next.txns[txn] = SharingTxn::default();
                });
            }
            if own.has_vote && own.has_exclusive_lock {
                step(FairnessAction::Commit(txn), &|next| {
                    next.txns[txn] = SharingTxn::default();
                    next.txns[txn].is_committed = true;
                });
            }
        }
    }

    fn violation(&self, s: &FairnessState) -> Option<&'static str> {
        s.is_put_overtaken.then_some(OVERTAKEN)
    }

    fn terminal(&self, s: &FairnessState) -> Option<&'static str> {
        let is_finished = s.is_put_applied && s.txns.iter().all(|txn| txn.is_committed);
        (!is_finished).then_some(DEADLOCK)
    }
}

/// Returns the cases of model `lock_fairness`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = LockFairness {
        reserves: true,
        applies_wait_die: true,
        exempts_holders: true,
    };
    cases! {
        "Z correct: a waiting write reserves its keys": Holds, correct;
        "Z wrong: a compatible Prepare passes the queue": Fails(OVERTAKEN), correct, reserves = false;
        "Z wrong: a Prepare of any age waits for a reservation": Fails(DEADLOCK), correct, applies_wait_die = false;
        "Z wrong: a holder's repeated Prepare waits for a reservation": Fails(DEADLOCK), correct, exempts_holders = false;
    }
}
