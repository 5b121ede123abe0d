//! The postconditions of a write, and the ownership rule of a move step.
//!
//! A failure would stop every replica, and again after each restart. These conditions therefore hold for any log, even one
//! that no leader would produce.

use caucus_api::WriteAction;
use caucus_api::shard::Write;
use caucus_planted as planted;
use caucus_ring::VnodeRanges;
use caucus_sync::invariant;

use super::GroupState;
use crate::txn::revision_count;
use crate::verdict::WriteVerdict;

/// The revision of a write, and the progress of the state before it.
#[derive(Clone, Copy)]
pub(super) struct WriteStart {
    revision: u64,
    highest: u64,
    changes: usize,
    taken: u64,
}

impl GroupState {
    pub(super) fn write_start(&self, revision: u64) -> WriteStart {
        WriteStart {
            revision,
            highest: self.highest,
            changes: self.changes.len(),
            taken: self.arrivals.taken,
        }
    }

    /// Asserts that the effects of a write match its verdict.
    pub(super) fn assert_applied(&self, start: WriteStart, write: &Write, verdict: &WriteVerdict) {
        if planted::any() {
            return;
        }
        invariant!(
            self.highest >= start.highest,
            "the highest applied revision must never decrease (shard/protocols/sequencer.md)"
        );
        invariant!(
            self.arrivals.taken == start.taken || self.highest > start.highest,
            "a Take must be ordered like a write (shard/protocols/moves.md)"
        );
        let keeps_keys = self.changes.len() == start.changes;
        match verdict {
            WriteVerdict::Refused(_) => invariant!(
                keeps_keys && self.highest == start.highest,
                "a rejected write must have no effect (shard/protocols/sequencer.md)"
            ),
            WriteVerdict::Done(outcome) => invariant!(
                keeps_keys || outcome.revision == start.revision,
                "a duplicate request must not execute again (shard/protocols/request-ids.md)"
            ),
            WriteVerdict::Prepared { .. } | WriteVerdict::Stepped | WriteVerdict::Repeated(_) => {
                invariant!(
                    keeps_keys,
                    "a transaction must change keys only when it commits (shard/protocols/transactions.md)"
                )
            }
            WriteVerdict::Txn(_) | WriteVerdict::Committed { .. } => {}
        }
        self.assert_revisions(start, write);
        self.assert_attempt(write, verdict);
    }

    /// Checks the revisions of a write's changes.
    fn assert_revisions(&self, start: WriteStart, write: &Write) {
        let changes = &self.changes[start.changes..];
        let Some((first, last)) = changes.first().zip(changes.last()) else {
            return;
        };
        let (first, last) = (first.revision, last.revision);
        if let Some(WriteAction::Commit(commit)) = &write.action {
            invariant!(
                first == commit.revision && last == commit.revision,
                "a participant must commit at the revision of the decision (shard/protocols/transactions.md)"
            );
            invariant!(
                self.highest >= commit.revision,
                "a Commit must raise the highest applied revision (shard/protocols/transactions.md)"
            );
            return;
        }
        invariant!(
            first > start.highest,
            "only a Commit may change a key below an applied revision (shard/protocols/sequencer.md)"
        );
        // Only the leader keeps a series out of these actions.
        if let Some(WriteAction::Own(_) | WriteAction::Settle(_)) = write.action {
            return;
        }
        invariant!(
            first >= start.revision && last - start.revision < u64::from(revision_count(write)),
            "a write must use only the revisions that its batch has for it (shard/protocols/sequencer.md, shard/protocols/zookeeper-order.md)"
        );
        invariant!(
            last <= self.highest,
            "the highest applied revision must cover every change (shard/protocols/sequencer.md)"
        );
    }

    /// Checks the record of the attempt that a transaction step names.
    fn assert_attempt(&self, write: &Write, verdict: &WriteVerdict) {
        let decision = |attempt| self.attempts.get(attempt).map(|record| record.revision);
        match (&write.action, verdict) {
            (_, WriteVerdict::Prepared { attempt, .. }) => invariant!(
                decision(*attempt).is_some(),
                "a yes vote requires a record of its attempt (shard/protocols/transactions.md)"
            ),
            (Some(WriteAction::Settle(settle)), WriteVerdict::Committed { revision, .. }) => {
                let attempt = settle.prepare.as_ref().map(|prepare| prepare.attempt);
                invariant!(
                    attempt.and_then(decision) == Some(*revision),
                    "a coordinator must record the decision that it reports (shard/protocols/transactions.md)"
                );
            }
            (Some(WriteAction::Commit(commit)), WriteVerdict::Committed { .. }) => invariant!(
                decision(commit.attempt).is_none(),
                "an acknowledged Commit must end its attempt (shard/protocols/transactions.md)"
            ),
            (Some(WriteAction::Abort(abort)), WriteVerdict::Committed { revision, .. }) => {
                invariant!(
                    decision(abort.attempt) == Some(*revision),
                    "an Abort must not remove a decision (shard/protocols/transactions.md)"
                );
            }
            _ => {}
        }
    }

    /// Asserts that the group serves none of the keys that a move step overwrites, deletes or takes.
    #[track_caller]
    pub(super) fn assert_not_served(&self, keys: &VnodeRanges, step: &str) {
        invariant!(
            planted::any() || self.vnodes.owned().intersection(keys).is_empty(),
            "{step} must not affect keys that the group serves (shard/protocols/moves.md)"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::WriteRejection;

    #[test]
    #[should_panic(expected = "a rejected write must have no effect")]
    fn a_rejected_write_with_an_effect_is_detected() {
        let (mut state, _) = GroupState::new();
        let start = state.write_start(7);
        state.highest = 7;
        let verdict = WriteVerdict::Refused(WriteRejection::Moved);
        state.assert_applied(start, &Write::default(), &verdict);
    }
}
