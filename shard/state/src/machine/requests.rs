//! Records the outcomes of requests, and returns them to retries (shard/protocols/request-ids.md).

use bytes::Bytes;
use caucus_api::OutcomeKind;
use caucus_api::shard::{Outcome, RequestId, TxnDone, Write};
use caucus_engine::Error;
use caucus_raft::Txn;
use caucus_ring::Vnode;
use prost::Message;

use super::GroupState;
use crate::dedup::DedupStatus;
use crate::record::{DedupItem, IdempotentRecord, corrupt};
use crate::verdict::{WriteRejection, WriteVerdict};

impl GroupState {
    /// Returns the verdict for a duplicate or expired request id, or `None` for a new one.
    pub(super) fn seen(
        &self,
        txn: &Txn,
        id: &RequestId,
        fingerprint: u64,
    ) -> Result<Option<WriteVerdict>, Error> {
        if fingerprint != 0 {
            let record = self.idempotent.get(txn, id)?;
            return Ok(
                record.map(|record| match record.fingerprint == fingerprint {
                    true => WriteVerdict::Done(record.outcome),
                    false => WriteVerdict::Refused(WriteRejection::IdempotencyKeyReused),
                }),
            );
        }
        Ok(match self.dedup.look_up(id) {
            DedupStatus::Done(outcome) => Some(WriteVerdict::Done(outcome)),
            DedupStatus::Expired => Some(WriteVerdict::Refused(WriteRejection::Expired)),
            DedupStatus::Fresh => None,
        })
    }

    /// Returns the verdict for a rejection that precedes the duplicate check. A problem tells the sender that the request
    /// was never executed, and that it may use a new id, so a duplicate must get its outcome instead.
    pub(super) fn unless_duplicate(
        &self,
        txn: &Txn,
        write: &Write,
        refusal: WriteRejection,
    ) -> Result<WriteVerdict, Error> {
        if matches!(refusal, WriteRejection::Problem(_))
            && self.batch_rules.deduplicates_before_lease_check()
            && let Some(verdict) =
                self.seen(txn, &write.id.unwrap_or_default(), write.fingerprint)?
        {
            return Ok(verdict);
        }
        Ok(WriteVerdict::Refused(refusal))
    }

    /// Records the outcome and the stored results of a request under its home vnode.
    pub(super) fn remember(
        &mut self,
        txn: &mut Txn,
        id: &RequestId,
        fingerprint: u64,
        (home, outcome, results): (Vnode, Outcome, Bytes),
    ) -> Result<(), Error> {
        let vnode = u32::from(home.0);
        if fingerprint != 0 {
            let record = IdempotentRecord {
                vnode,
                fingerprint,
                outcome,
                is_copy: false,
                session: id.session,
                sequence: id.sequence,
                results,
            };
            return self.idempotent.record(txn, record);
        }
        let item = DedupItem {
            session: id.session,
            sequence: id.sequence,
            vnode,
            outcome,
            results,
        };
        self.dedup.note(self.round_end, item);
        Ok(())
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
            _ => self.idempotent.get(txn, &id)?.unwrap_or_default().results,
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
