//! Authorizes and audits the requests that a follower forwards to its source, which sees only the follower's credentials.

use std::collections::BTreeSet;

use caucus_api::TxnOp;
use caucus_api::limits::KEY_BYTES_MAX;
use caucus_api::shard::{Txn, TxnDone};
use caucus_api::txn::{for_each_operation, reads_only};
use caucus_ring::Revision;
use caucus_router::{LeaseError, Outcome, Reason};
use tokio::time::Instant;

use crate::alarms::StoreEffect;
use crate::audit::{self, PendingAuditLine, audited};
use crate::{Accessor, AuthAction, StepCharge, StepDemand, Upkeep, not_applied};

/// The effect of a forwarded request, in the terms of this cluster.
#[derive(Debug)]
pub enum ForwardedAction {
    /// Reads or writes keys like this transaction. The text names the action in the audit log.
    Keys(&'static str, Txn),
    /// Discards history up to a revision.
    Compact(Revision),
    /// Grants a lease, for which the caller holds a [`LeaseSlot`](crate::LeaseSlot).
    Grant,
    /// Renews a lease.
    Renew(u64),
    /// Revokes a lease.
    Revoke(u64),
    /// Reads the state of one lease.
    ShowLease,
    /// Lists all leases.
    ListLeases,
}

/// An admitted request. Without a call of [`finish`](Self::finish), the audit log records an unknown result.
#[derive(Default)]
pub struct ForwardPermit {
    line: Option<PendingAuditLine>,
    charge: StepCharge,
    /// The leases on whose keys the principal also needs write permission. The caller must read those keys from the
    /// source, because the copy of the leases lags.
    pub leases: BTreeSet<u64>,
}

impl ForwardPermit {
    /// Records the result in the audit log, and charges the size of the response.
    pub fn finish(self, result: Result<usize, Outcome>) {
        if let Ok(bytes) = result {
            self.charge.finish(bytes);
        }
        _ = audited(self.line, result.map(drop));
    }

    /// Narrows the audit line to the executed branches. `path` has the result of each transaction, in preorder.
    pub fn set_path(&mut self, path: Vec<bool>) {
        if let Some(line) = &mut self.line {
            line.narrow(&TxnDone {
                path,
                ..TxnDone::default()
            });
        }
    }

    /// Names the granted lease in the audit line.
    pub fn set_granted(&mut self, id: u64) {
        if let Some(line) = &mut self.line {
            line.set_subject(id.to_string().into());
        }
    }

    /// Frees the place among the user's expensive requests, before a call that blocks on other clients.
    pub fn begin_waiting(&mut self) {
        std::mem::take(&mut self.charge).finish(0);
    }

    /// Records nothing, for a request that this cluster then serves itself.
    pub fn withdraw(self) {
        if let Some(line) = self.line {
            line.discard();
        }
    }
}

impl Accessor {
    /// Checks a request against permissions, limits and alarms, as if this cluster executed it. Quotas apply only after
    /// the promotion, because an operator cannot change them before.
    pub async fn admit_forwarded(
        &self,
        mut action: ForwardedAction,
        deadline: Instant,
    ) -> Result<ForwardPermit, LeaseError> {
        let mut permit = ForwardPermit::default();
        let draft = match &mut action {
            ForwardedAction::Compact(revision) => {
                permit.line = self.admit_compaction(*revision, deadline).await?;
                return Ok(permit);
            }
            ForwardedAction::Keys(did, txn) => {
                permit.charge = self.enter_txn(txn, deadline).await?;
                self.check_alarms(StoreEffect::of_txn(txn))?;
                permit.leases = check_puts(txn)?;
                match reads_only(txn) {
                    true => None,
                    false if *did == "txn" => self.draft_of(txn),
                    false => self.draft(did, || audit::written(txn)),
                }
            }
            ForwardedAction::Grant => {
                self.enter(AuthAction::SignedIn, deadline).await?;
                self.check_alarms(StoreEffect::Adds)?;
                self.draft("grant_lease", || serde_json::Value::Null)
            }
            ForwardedAction::Renew(id) => {
                self.allow(AuthAction::SignedIn, deadline).await?;
                self.wait_for_rate_limit(Some((Upkeep::Keepalive, 0)))
                    .await?;
                permit.leases.insert(*id);
                None
            }
            ForwardedAction::Revoke(id) => {
                self.enter_upkeep(Upkeep::Release, deadline).await?;
                self.check_alarms(StoreEffect::Removes)?;
                permit.leases.insert(*id);
                self.draft("revoke_lease", || id.to_string().into())
            }
            ForwardedAction::ListLeases => {
                let entered = self.enter_step(AuthAction::SignedIn, StepDemand::Scan, deadline);
                permit.charge = entered.await?;
                None
            }
            ForwardedAction::ShowLease => {
                self.enter(AuthAction::SignedIn, deadline).await?;
                None
            }
        };
        if self.may_use_all_leases() {
            permit.leases.clear();
        }
        permit.line = self.admit_change(draft, deadline).await?;
        Ok(permit)
    }
}

/// Returns the leases to which a transaction may attach keys. Rejects a key that this cluster could not copy.
fn check_puts(txn: &mut Txn) -> Result<BTreeSet<u64>, caucus_router::Error> {
    let (mut leases, mut longest) = (BTreeSet::new(), 0);
    for_each_operation(txn, &mut |operation| {
        if let TxnOp::Place(place) = operation {
            longest = longest.max(place.key.len());
            leases.extend(place.put.as_ref().map(|put| put.lease));
        }
    });
    leases.remove(&0);
    match longest <= KEY_BYTES_MAX {
        true => Ok(leases),
        false => Err(not_applied(Reason::Invalid(format!(
            "a key must be 1 to {KEY_BYTES_MAX} bytes long"
        )))),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use caucus_api::shard::Put;
    use caucus_api::txn::TxnBuilder;

    use super::*;

    fn put(key_bytes: usize, lease: u64) -> TxnBuilder {
        let put = Put {
            lease,
            ..Put::default()
        };
        TxnBuilder::new().put(&vec![b'k'; key_bytes].into(), put)
    }

    #[test]
    fn the_leases_of_all_branches_are_found() {
        let inner = TxnOp::Txn(put(1, 7).operation(TxnOp::Txn(put(2, 0).build())).build());
        let mut txn = put(KEY_BYTES_MAX, 5).otherwise().operation(inner).build();
        assert_eq!(check_puts(&mut txn), Ok(BTreeSet::from([5, 7])));
    }

    #[test]
    fn an_oversized_key_can_be_deleted_but_not_written() {
        assert!(check_puts(&mut put(KEY_BYTES_MAX + 1, 0).build()).is_err());
        let key = Bytes::from(vec![b'k'; KEY_BYTES_MAX + 1]);
        assert!(check_puts(&mut TxnBuilder::new().remove(&key).build()).is_ok());
    }
}
