//! Binds operations to the leases for which they were authorized.

use std::collections::{BTreeMap, BTreeSet};

use caucus_api::shard::{Put, Txn};
use caucus_api::txn::for_each_operation;
use caucus_api::{LeaseStepKind, TxnOp};
use caucus_ring::Revision;
use caucus_router::LeaseError;

/// A grant revision that no lease has. The group reports the missing lease, because only the group knows whether the
/// operation is in the executed branch, or repeats a committed request.
const MISSING: u64 = u64::MAX;

/// The grant revisions of the leases that existed during a permission check.
pub(super) struct CheckedGrants(pub(super) BTreeMap<u64, Revision>);

impl CheckedGrants {
    pub(super) fn of(&self, id: u64) -> Result<Revision, LeaseError> {
        self.0.get(&id).copied().ok_or(LeaseError::NotFound)
    }

    fn bound(&self, id: u64) -> u64 {
        self.0.get(&id).map_or(MISSING, |grant| grant.0)
    }

    pub(super) fn bind_put(&self, put: &mut Put) {
        if put.lease != 0 {
            put.checked_grant = self.bound(put.lease);
        }
    }

    /// Binds the uses of all leases that the transaction does not grant itself.
    pub(super) fn bind_txn(&self, txn: &mut Txn) {
        let mut granted = BTreeSet::new();
        for_each_operation(txn, &mut |operation| {
            if let TxnOp::Lease(step) = operation
                && step.kind() == LeaseStepKind::Grant
            {
                granted.insert(step.id);
            }
        });
        for_each_operation(txn, &mut |operation| match operation {
            TxnOp::Place(place) => {
                if let Some(put) = &mut place.put
                    && !granted.contains(&put.lease)
                {
                    self.bind_put(put);
                }
            }
            TxnOp::Lease(step) if step.grant == 0 && !granted.contains(&step.id) => {
                step.grant = self.bound(step.id);
            }
            TxnOp::Lease(_)
            | TxnOp::Range(_)
            | TxnOp::Remove(_)
            | TxnOp::Change(_)
            | TxnOp::Sequence(_)
            | TxnOp::Znodes(_)
            | TxnOp::Txn(_) => {}
        });
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::LeaseStep;
    use caucus_api::txn::{TxnBuilder, lease_step};

    use super::*;

    #[test]
    fn a_lease_that_was_missing_stays_missing() {
        let build = |found: u64, missing: u64| {
            let step = LeaseStep {
                grant: missing,
                ..lease_step(LeaseStepKind::Drop, 2)
            };
            let mut txn = TxnBuilder::new().grant(3, 60).lease(step);
            for (lease, checked_grant) in [(0, 0), (1, found), (2, missing), (3, 0)] {
                let put = Put {
                    lease,
                    checked_grant,
                    ..Put::default()
                };
                txn = txn.put(&"/a".into(), put);
            }
            txn.build()
        };
        let (checked, mut txn) = (CheckedGrants([(1, Revision(5))].into()), build(0, 0));
        checked.bind_txn(&mut txn);
        assert_eq!(txn, build(5, MISSING));
        assert!(matches!(checked.of(2), Err(LeaseError::NotFound)));
    }
}
