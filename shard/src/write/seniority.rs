//! The seniority of a request: its wait-die age, and the memory through which its retries keep an age or a place
//! (shard/protocols/transactions.md).

use std::collections::BTreeMap;

use caucus_api::shard::{Prepare, RequestId, Txn};
use caucus_api::{LeaseStepKind, TxnOp};

use super::job::KEY_ORDERED;

/// After this many conflicts, a transaction competes with its full age. Without it, the transaction could starve.
const JUNIOR_ATTEMPTS_MAX: u32 = 4;
/// This bit makes an age younger than every revision.
const JUNIOR: u64 = 1 << 63;
/// A memory holds up to twice this many requests.
const GENERATION_REQUESTS_MAX: usize = 4096;

/// Returns the revision of a lease's grant, if the transaction is a step in the end of that lease.
pub(crate) fn ended_grant(tree: &Txn) -> Option<u64> {
    use LeaseStepKind::{Begin, Close, Drop, End, Renew};
    // A revocation starts with RENEW, as its guard.
    let is_renewal =
        |it: &&Option<TxnOp>| matches!(it, Some(TxnOp::Lease(step)) if step.kind() == Renew);
    let operations = tree.then.iter().map(|it| &it.operation);
    match operations.take(2).find(|it| !is_renewal(it))? {
        Some(TxnOp::Remove(remove)) if remove.lease != 0 => Some(remove.lease_grant),
        Some(TxnOp::Lease(step)) if matches!(step.kind(), Begin | Close | Drop | End) => {
            Some(step.grant)
        }
        Some(_) | None => None,
    }
}

/// The history of a cross-group transaction's attempts.
#[derive(Debug, Default)]
pub(crate) struct TxnAge {
    first_attempt: Option<u64>,
    pub(crate) conflicts: u32,
}

impl TxnAge {
    /// Returns the wait-die priority of an attempt. Attempt IDs are prefetched, so a new transaction can look older than a
    /// lease. Its first attempts are therefore junior.
    pub(crate) fn priority(&mut self, prepare: &Prepare) -> u64 {
        let age = *self.first_attempt.get_or_insert(prepare.attempt);
        match prepare.txn.as_ref().and_then(ended_grant) {
            // Priority 0 has another meaning.
            Some(grant) if grant > 0 => age.min(grant),
            _ if self.conflicts >= JUNIOR_ATTEMPTS_MAX => age,
            _ if prepare.waits => KEY_ORDERED,
            _ => age | JUNIOR,
        }
    }
}

/// A value for each recent request. The stamp is part of a request's identity, so a client cannot keep its seniority by
/// repeating an idempotency key.
#[derive(Debug, Default)]
pub(crate) struct RetryMemory<T> {
    recent: BTreeMap<[u64; 3], T>,
    earlier: BTreeMap<[u64; 3], T>,
}

impl<T> RetryMemory<T> {
    pub(crate) fn insert(&mut self, id: RequestId, value: T) {
        if self.recent.len() >= GENERATION_REQUESTS_MAX {
            self.earlier = std::mem::take(&mut self.recent);
        }
        self.recent
            .insert([id.session, id.sequence, id.stamp], value);
    }

    pub(crate) fn remove(&mut self, id: RequestId) -> Option<T> {
        let key = [id.session, id.sequence, id.stamp];
        self.recent
            .remove(&key)
            .or_else(|| self.earlier.remove(&key))
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::Remove;
    use caucus_api::txn::TxnBuilder;

    use super::*;

    #[test]
    fn age_comes_from_the_first_attempt_or_the_lease() {
        for (lease, waits, expected) in [
            (0, true, [KEY_ORDERED, 100]),
            (0, false, [JUNIOR + 100, 100]),
            (7, true, [50, 50]),
            (7, false, [50, 50]),
        ] {
            let remove = TxnOp::Remove(Remove {
                lease,
                lease_grant: 50,
                ..Remove::default()
            });
            let txn = Some(TxnBuilder::new().operation(remove).build());
            let mut prepare = Prepare {
                txn,
                waits,
                ..Prepare::default()
            };
            let mut age = TxnAge::default();
            let priorities = [0, JUNIOR_ATTEMPTS_MAX].map(|conflicts| {
                (age.conflicts, prepare.attempt) = (conflicts, 100 + u64::from(conflicts));
                age.priority(&prepare)
            });
            assert_eq!(priorities, expected);
        }
    }

    #[test]
    fn memory_forgets_the_oldest_requests() {
        let id = |sequence| RequestId {
            sequence,
            ..RequestId::default()
        };
        let (mut memory, max) = (
            RetryMemory::<u64>::default(),
            GENERATION_REQUESTS_MAX as u64,
        );
        (0..=2 * max).for_each(|sequence| memory.insert(id(sequence), sequence));
        let found = [max - 1, max, max].map(|sequence| memory.remove(id(sequence)));
        assert_eq!(found, [None, Some(max), None]);
    }
}
