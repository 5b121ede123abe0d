//! The rules and the steps of the log entries that earlier releases wrote.
//!
//! A log can hold entries of any release, and every replica must apply an entry with its original effect. Each batch
//! therefore names its format level, and [`BatchRules`] maps that level to named rules. No other code of a data group
//! knows a level below [`FormatLevel::FLOOR`](caucus_ring::FormatLevel::FLOOR).
//!
//! No leader proposes these steps any more:
//!
//! - Up to level 4, the coordinator of a cross-group transaction prepared first, and committed with Decide. A leader that
//!   finds such an attempt aborts it if it is undecided, and completes it otherwise.
//! - Up to level 12, LetGo deleted the copy of a move. A leader continues an interrupted deletion with Purge.
//!
//! The layout of idempotency records depends on the time of an entry, and not on its level; see [`crate::idempotency`].

use bytes::Bytes;
use caucus_api::shard::{Batch, Decide, Prepare};
use caucus_engine::Error;
use caucus_raft::Txn;

use super::GroupState;
use super::moves::MoveStep;
use super::transact::outcome;
use crate::verdict::{WriteRejection, WriteVerdict};

/// The level from which every replica has recorded the groups of a cross-group transaction.
const RECOVERY: u32 = 8;
/// The level of release 0.5.0. The batches of all lower levels carry 0.
const RELEASE_0_5: u32 = 13;
/// The level of release 0.6.0. Level 15 has the same rules.
const RELEASE_0_6: u32 = 14;

/// Whether the change index of a cluster at this level shows its cross-group transactions. Otherwise only the Raft log does.
pub fn indexes_cross_group_transactions(level: u32) -> bool {
    level >= RECOVERY
}

/// The rules for the writes of one batch.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BatchRules {
    level: u32,
}

impl BatchRules {
    pub(super) fn of(batch: &Batch) -> BatchRules {
        BatchRules { level: batch.level }
    }

    /// Whether the byte limit of a transaction counts the values that a read or a compare does not use.
    pub(super) fn charges_unused_values(self) -> bool {
        self.level < RELEASE_0_5
    }

    /// Whether the byte limit of a transaction counts the metadata of znodes, such as large ACLs.
    pub(super) fn charges_metadata(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether the outcome of a transaction and the vote of a participant hold their small results.
    pub(super) fn keeps_results(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether a duplicate request gets its outcome although its lease has moved.
    pub(super) fn deduplicates_before_lease_check(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether a participant checks the home of a lease only for its own puts.
    pub(super) fn ignores_foreign_attaches(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether a Commit attaches a key to a lease that has moved here since the Prepare, and is ending.
    pub(super) fn keeps_prepared_attaches(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether a put of a znode sets its `mtime` to the time of the batch.
    pub(super) fn sets_mtime(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether `setData` clears the content type of a znode.
    pub(super) fn clears_content_type(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether a sequential create with the path `/` waits for the locks on the new child.
    pub(super) fn locks_root_children(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether a lease can end while the group stores the copies of its moved keys.
    pub(super) fn ends_leases_despite_copies(self) -> bool {
        self.level >= RELEASE_0_6
    }

    /// Whether only the serving home of a lease reports it as missing. Otherwise any group without earlier moves does.
    pub(super) fn only_home_denies_leases(self) -> bool {
        self.level >= RELEASE_0_6
    }
}

impl GroupState {
    /// Whether a Prepare is the coordinator's own. Its revision is then the attempt ID, and it checks for a duplicate
    /// request.
    pub(super) fn prepares_first(&self, prepare: &Prepare) -> bool {
        prepare.coordinator == self.group
    }

    /// Commits an attempt that this group has prepared as its coordinator. The step applies only while exactly that
    /// Prepare is in the state.
    pub(super) fn decide(
        &mut self,
        txn: &mut Txn,
        decide: &Decide,
        revision: u64,
    ) -> Result<WriteVerdict, Error> {
        let Some(attempt) = self.attempts.get(decide.attempt).cloned() else {
            return Ok(WriteVerdict::Refused(WriteRejection::Aborted));
        };
        if attempt.revision > 0 {
            return Ok(WriteVerdict::Committed {
                revision: attempt.revision,
                path: attempt.path.clone(),
                responses: None,
            });
        }
        if !self.coordinates(&attempt) {
            return Ok(WriteVerdict::Refused(WriteRejection::Malformed));
        }
        if revision <= self.highest {
            return Ok(WriteVerdict::Refused(WriteRejection::Overtaken));
        }
        let id = attempt.id.unwrap_or_default();
        let seen = self.seen(txn, &id, attempt.fingerprint)?;
        if seen.is_some() {
            // Since the Prepare, the request was executed by another attempt or abandoned by its session. An id
            // executes once, and its recorded outcome must be the same after a restart. The driver retries and then
            // receives that outcome.
            self.attempts.remove(txn, decide.attempt);
            return Ok(WriteVerdict::Refused(WriteRejection::Aborted));
        }
        let responses = self.execute(txn, &attempt, &decide.path, revision)?;
        if let Some(routing) = self.routing.clone() {
            let home = routing.home_vnode(&attempt.key);
            let did = (home, outcome(revision), Bytes::new());
            self.remember(txn, &id, attempt.fingerprint, did)?;
        }
        let path = decide.path.clone();
        // The leader's tasks must see the attempt as undecided until the decision is published.
        self.attempts.flush(txn, self.published.prepared());
        self.attempts
            .decide(txn, decide.attempt, revision, path.clone());
        self.published.prepared().recent().skip_to(revision);
        self.highest = revision;
        Ok(WriteVerdict::Committed {
            revision,
            path,
            responses,
        })
    }

    /// Like [`purge`](Self::purge), but with the default limit, and a moved lease stays in memory until its record is
    /// deleted.
    pub(super) fn let_go(&mut self, txn: &mut Txn, number: u64) -> Result<MoveStep, Error> {
        self.drop_moved_vnodes(txn, number, None)
    }
}
