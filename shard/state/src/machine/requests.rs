//! Records the outcomes of requests, and returns them to retries (protocols.md §3).

use bytes::Bytes;
use caucus_api::OutcomeKind;
use caucus_api::shard::{Outcome, RequestId, TxnDone, Write};
use caucus_engine::Error;
use caucus_raft::Txn;
use caucus_ring::{FormatLevel, Vnode};
use prost::Message;

use super::GroupState;
use crate::dedup::DedupStatus;
use crate::idempotency_keys::IdempotencyStatus;
use crate::record::{DedupItem, corrupt};
use crate::verdict::{WriteRejection, WriteVerdict};

impl GroupState {
    /// Returns the verdict for a duplicate or expired request id, or `None` for a new one.
    pub(super) fn seen(&self, id: &RequestId, fingerprint: u64) -> Option<WriteVerdict> {
        if fingerprint != 0 {
            return match self.idempotent.look_up(id, fingerprint) {
                IdempotencyStatus::Fresh => None,
                IdempotencyStatus::Done(outcome) => Some(WriteVerdict::Done(outcome)),
                IdempotencyStatus::Mismatch => {
                    Some(WriteVerdict::Refused(WriteRejection::NameTaken))
                }
            };
        }
        match self.dedup.look_up(id) {
            DedupStatus::Done(outcome) => Some(WriteVerdict::Done(outcome)),
            DedupStatus::Expired => Some(WriteVerdict::Refused(WriteRejection::Expired)),
            DedupStatus::Fresh => None,
        }
    }

    /// Returns the verdict for a rejection that precedes the duplicate check. A problem tells the sender that the request
    /// was never executed, and that it may use a new id, so a duplicate must get its outcome instead.
    pub(super) fn unless_duplicate(&self, write: &Write, refusal: WriteRejection) -> WriteVerdict {
        if matches!(refusal, WriteRejection::Problem(_))
            && self.applies(FormatLevel::Release0_5)
            && let Some(verdict) = self.seen(&write.id.unwrap_or_default(), write.fingerprint)
        {
            return verdict;
        }
        WriteVerdict::Refused(refusal)
    }

    /// Records the outcome and the stored results of a request under its home vnode.
    pub(super) fn remember(
        &mut self,
        txn: &mut Txn,
        id: &RequestId,
        fingerprint: u64,
        done: (Vnode, Outcome, Bytes),
    ) {
        if fingerprint != 0 {
            return self
                .idempotent
                .record(txn, self.time, id, fingerprint, done);
        }
        let (home, outcome, results) = done;
        let item = DedupItem {
            session: id.session,
            sequence: id.sequence,
            vnode: u32::from(home.0),
            outcome,
            results,
        };
        self.dedup.note(self.round_end, item);
    }

    /// Adds the stored results to the verdict of a duplicate transaction.
    pub(super) fn with_stored_results(
        &self,
        txn: &Txn,
        write: &Write,
        verdict: WriteVerdict,
    ) -> Result<WriteVerdict, Error> {
        let WriteVerdict::Done(outcome) = verdict else {
            return Ok(verdict);
        };
        if outcome.kind() != OutcomeKind::Txn || !self.needs_response {
            return Ok(verdict);
        }
        let id = write.id.unwrap_or_default();
        let results = match write.fingerprint {
            0 => self.dedup.results(txn, &id)?,
            _ => self.idempotent.results(txn, &id)?,
        };
        if results.is_empty() {
            return Ok(verdict);
        }
        let stored = TxnDone::decode(results).map_err(|_| corrupt("the results of a request"))?;
        Ok(WriteVerdict::Repeated(TxnDone {
            revision: outcome.revision,
            ..stored
        }))
    }
}
