//! Model `lock_waits`: three transactions of two groups each hold their participant's lock, and wait for the locks of the others.
//!
//! The model allows any conflicts, so each Settle may meet the locks of any other transaction. It explores all
//! assignments of home keys, and of attempts that wait by age or in the order of home keys. No waits may form a cycle.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const DEADLOCK: &str = "the transactions wait for each other";
const TXNS: usize = 3;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct LockWaits {
    /// Whether a transaction waits only for a strictly smaller home key.
    is_strict: bool,
    /// Whether an attempt in key order restarts at the lock of any attempt that waits by age.
    yields_to_age: bool,
}

/// A transaction. Its index is its age.
#[derive(Clone, Copy, Debug, Hash)]
struct WaitingTxn {
    home: usize,
    is_key_ordered: bool,
    waits_for: Option<usize>,
}

type LockWaitState = [Option<WaitingTxn>; TXNS];

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
enum LockWaitAction {
    Prepare(usize, WaitingTxn),
    Wait { txn: usize, holder: usize },
    End(usize),
}

impl LockWaits {
    fn may_wait(
        &self,
        (age, txn): (usize, WaitingTxn),
        (other, holder): (usize, WaitingTxn),
    ) -> bool {
        match (txn.is_key_ordered, holder.is_key_ordered) {
            (true, false) if self.yields_to_age => false,
            (true, _) => holder.home < txn.home || !self.is_strict && holder.home == txn.home,
            (false, true) => true,
            (false, false) => age < other,
        }
    }
}

impl TransitionSystem for LockWaits {
    type State = LockWaitState;
    type Action = LockWaitAction;

    fn init(&self) -> LockWaitState {
        [None; TXNS]
    }

    fn next(&self, s: &LockWaitState, out: &mut Vec<(LockWaitAction, LockWaitState)>) {
        for at in 0..TXNS {
            let with = |txn| {
                let mut next = *s;
                next[at] = txn;
                next
            };
            let Some(txn) = s[at] else {
                for (home, is_key_ordered) in (0..TXNS).flat_map(|it| [(it, false), (it, true)]) {
                    let txn = WaitingTxn {
                        home,
                        is_key_ordered,
                        waits_for: None,
                    };
                    out.push((LockWaitAction::Prepare(at, txn), with(Some(txn))));
                }
                continue;
            };
            if txn.waits_for.is_some() {
                continue;
            }
            for holder in (0..TXNS).filter(|holder| *holder != at) {
                if s[holder].is_some_and(|other| self.may_wait((at, txn), (holder, other))) {
                    let waits_for = Some(holder);
                    let next = with(Some(WaitingTxn { waits_for, ..txn }));
                    out.push((LockWaitAction::Wait { txn: at, holder }, next));
                }
            }
            // A commit or a restart releases the lock, and its waiters check their keys again.
            let mut next = with(None);
            for waiter in next.iter_mut().flatten() {
                waiter.waits_for.take_if(|holder| *holder == at);
            }
            out.push((LockWaitAction::End(at), next));
        }
    }

    fn violation(&self, s: &LockWaitState) -> Option<&'static str> {
        let is_in_cycle = |at| {
            (0..TXNS)
                .try_fold(at, |at: usize, _| s[at]?.waits_for)
                .is_some()
        };
        (0..TXNS).any(is_in_cycle).then_some(DEADLOCK)
    }

    fn terminal(&self, _: &LockWaitState) -> Option<&'static str> {
        Some(DEADLOCK)
    }
}

/// Returns the cases of model `lock_waits`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = LockWaits {
        is_strict: true,
        yields_to_age: true,
    };
    cases! {
        "W correct: waits by home key and by age": Holds, correct;
        "W wrong: a transaction waits for an equal home key": Fails(DEADLOCK), correct, is_strict = false;
        "W wrong: key order also applies to holders that wait by age": Fails(DEADLOCK), correct, yields_to_age = false;
    }
}
