//! The model of locks: key intervals, compared pairwise.

use caucus_api::shard::{PreparedTxn, Span, Txn};
use caucus_api::{LeaseStepKind, TxnOp};
use caucus_ring::lease_key;

use super::super::super::WriteRejection;
use super::super::super::txn::Holder;
use super::{GroupModel, ModelFault};

/// A half-open, possibly unbounded key interval, and whether it is written.
#[derive(Clone, Debug)]
pub(in super::super) struct KeyAccess {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    pub(in super::super) writes: bool,
}

fn touch(key: &[u8], writes: bool) -> KeyAccess {
    KeyAccess {
        start: key.to_vec(),
        end: Some([key, &[0]].concat()),
        writes,
    }
}

fn stretch(start: &[u8], end: &[u8], writes: bool) -> KeyAccess {
    KeyAccess {
        start: start.to_vec(),
        end: (!end.is_empty()).then(|| end.to_vec()),
        writes,
    }
}

impl KeyAccess {
    pub(super) fn is_write_of(&self, key: &[u8]) -> bool {
        self.writes && self.meets(&touch(key, true))
    }

    fn meets(&self, other: &KeyAccess) -> bool {
        let before = |one: &KeyAccess, other: &KeyAccess| {
            one.end.as_ref().is_some_and(|end| *end <= other.start)
        };
        !before(self, other) && !before(other, self)
    }
}

/// Returns the interval for a write of one key.
pub(super) fn of_key(key: &[u8]) -> Vec<KeyAccess> {
    vec![touch(key, true)]
}

fn of_span(span: Option<&Span>, writes: bool) -> Option<KeyAccess> {
    let span = span?;
    Some(match span.range {
        true => stretch(&span.start, &span.end, writes),
        false => touch(&span.start, writes),
    })
}

/// Returns all intervals that a tree accesses in any branch.
pub(in super::super) fn all_touched(tree: &Txn) -> Vec<KeyAccess> {
    let mut all: Vec<KeyAccess> = tree
        .compares
        .iter()
        .filter_map(|compare| of_span(compare.span.as_ref(), false))
        .collect();
    for operation in tree.then.iter().chain(&tree.otherwise) {
        match &operation.operation {
            Some(TxnOp::Range(range)) => all.extend(of_span(range.span.as_ref(), false)),
            Some(TxnOp::Remove(remove)) => all.extend(of_span(remove.span.as_ref(), true)),
            Some(TxnOp::Place(place)) => {
                all.push(touch(&place.key, true));
                let lease = place.put.as_ref().map_or(0, |put| put.lease);
                if lease != 0 && !place.keep_lease {
                    all.push(touch(&lease_key(lease), false));
                }
            }
            Some(TxnOp::Change(change)) => all.push(touch(&change.key, true)),
            Some(TxnOp::Sequence(sequence)) => {
                all.push(touch(&sequence.counter, true));
                let end = match sequence.prefix.iter().rposition(|byte| *byte < 0xff) {
                    Some(last) => {
                        let mut end = sequence.prefix[..=last].to_vec();
                        end[last] += 1;
                        end
                    }
                    None => Vec::new(),
                };
                all.push(stretch(&sequence.prefix, &end, true));
            }
            Some(TxnOp::Lease(step)) => {
                let ends = match step.kind() {
                    LeaseStepKind::Grant
                    | LeaseStepKind::Begin
                    | LeaseStepKind::Close
                    | LeaseStepKind::Drop
                    | LeaseStepKind::End => true,
                    LeaseStepKind::Open
                    | LeaseStepKind::Register
                    | LeaseStepKind::Checkpoint
                    | LeaseStepKind::Renew
                    | LeaseStepKind::Attach
                    | LeaseStepKind::None => false,
                };
                all.push(touch(&lease_key(step.id), ends));
            }
            Some(TxnOp::Txn(inner)) => all.extend(all_touched(inner)),
            // Znodes are covered by `tests/znodes.rs`.
            Some(TxnOp::Znodes(_)) | None => {}
        }
    }
    all
}

fn held(attempt: &PreparedTxn) -> Vec<KeyAccess> {
    let prepare = attempt.prepare.as_ref();
    let tree = prepare.and_then(|prepare| prepare.txn.as_ref());
    tree.map_or_else(Vec::new, all_touched)
}

/// Returns the attempt that blocks a read of a key, at a revision or of the current state.
pub(in super::super) fn reads_wait(model: &GroupModel, key: &[u8], at: Option<u64>) -> Option<u64> {
    let read = touch(key, false);
    let mut prepared = model
        .attempts
        .values()
        .filter(|attempt| attempt.revision == 0);
    let waits = |attempt: &&PreparedTxn| {
        at.is_none_or(|at| at > attempt.floor)
            && held(attempt)
                .iter()
                .any(|touch| touch.writes && touch.meets(&read))
    };
    prepared.find(waits).map(|attempt| attempt.attempt)
}

impl GroupModel {
    /// Checks that no prepared transaction holds a conflicting lock.
    pub(super) fn unlocked(&self, wanted: &[KeyAccess]) -> Result<(), WriteRejection> {
        if self.has(ModelFault::IgnoresLocks) {
            return Ok(());
        }
        let shared = !self.has(ModelFault::NoSharedLocks);
        let clash = |one: &KeyAccess, other: &KeyAccess| {
            (other.writes || (one.writes && shared)) && one.meets(other)
        };
        for attempt in self.attempts.values().filter(|a| a.revision == 0) {
            let held = held(attempt);
            if wanted
                .iter()
                .any(|one| held.iter().any(|other| clash(one, other)))
            {
                return Err(WriteRejection::Locked(Holder {
                    attempt: attempt.attempt,
                    priority: attempt.priority,
                }));
            }
        }
        Ok(())
    }
}
