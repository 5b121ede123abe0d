//! Raises, clears and enforces alarms.
//!
//! An alarm rejects the writes of clients in every protocol. The node's own work, such as lease expiry, continues.

use caucus_accounts::{Alarm, AlarmKind, Change, ClusterPrivilege};
use caucus_api::shard::{Txn, Write};
use caucus_api::{LeaseStepKind, TxnOp, WriteAction, ZnodeStepKind};
use caucus_router::{Error, Reason};
use tokio::time::Instant;

use crate::{Accessor, AccountChangeError, Principal, not_applied};

/// The effect that a request may have on the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StoreEffect {
    Reads,
    /// Discards history, which takes no revision.
    Compacts,
    Removes,
    Adds,
}

impl StoreEffect {
    pub(super) fn of_write(write: &Write) -> StoreEffect {
        match &write.action {
            Some(WriteAction::Delete(_)) => StoreEffect::Removes,
            Some(WriteAction::Txn(txn)) => StoreEffect::of_txn(txn),
            _ => StoreEffect::Adds,
        }
    }

    /// Considers all branches, as etcd does, because the executed branch is not known in advance.
    pub(super) fn of_txn(txn: &Txn) -> StoreEffect {
        let operations = txn.then.iter().chain(&txn.otherwise);
        let effects = operations.map(|operation| match &operation.operation {
            Some(TxnOp::Place(_) | TxnOp::Change(_) | TxnOp::Sequence(_)) => StoreEffect::Adds,
            Some(TxnOp::Lease(step)) if step.kind() == LeaseStepKind::Grant => StoreEffect::Adds,
            Some(TxnOp::Lease(_) | TxnOp::Remove(_)) => StoreEffect::Removes,
            Some(TxnOp::Znodes(znodes)) => {
                let steps = znodes.steps.iter();
                let effects = steps.map(|step| StoreEffect::of_znode_step(step.kind()));
                effects.max().unwrap_or(StoreEffect::Reads)
            }
            Some(TxnOp::Txn(inner)) => StoreEffect::of_txn(inner),
            Some(TxnOp::Range(_)) | None => StoreEffect::Reads,
        });
        effects.max().unwrap_or(StoreEffect::Reads)
    }

    fn of_znode_step(kind: ZnodeStepKind) -> StoreEffect {
        if matches!(kind, ZnodeStepKind::None | ZnodeStepKind::Check) {
            StoreEffect::Reads
        } else if matches!(kind, ZnodeStepKind::Delete | ZnodeStepKind::Expire) {
            StoreEffect::Removes
        } else {
            StoreEffect::Adds
        }
    }

    fn is_rejected_by(self, kind: AlarmKind) -> bool {
        match kind {
            AlarmKind::NoSpace => self == StoreEffect::Adds,
            AlarmKind::Corrupt => self != StoreEffect::Reads,
        }
    }
}

impl Accessor {
    /// Returns the alarms that this node enforces.
    pub fn alarms(&self) -> Vec<Alarm> {
        let known = self.shared.auth_cache.now();
        let alarms = known.as_ref().map(|known| known.accounts().alarms());
        alarms.unwrap_or_default().to_vec()
    }

    /// Whether an alarm or a followed store may reject a request.
    #[inline]
    pub(super) fn is_restricted(&self) -> bool {
        let known = self.shared.auth_cache.now();
        known.as_ref().is_some_and(|known| {
            known.accounts().following().is_active || !known.accounts().alarms().is_empty()
        })
    }

    /// Fails if a followed store or an alarm rejects a request with this effect. The permission check must come first,
    /// because it waits until a restarted node has loaded both.
    #[inline]
    pub(super) fn check_effect(&self, effect: impl FnOnce() -> StoreEffect) -> Result<(), Error> {
        if !self.is_restricted() {
            return Ok(());
        }
        let effect = effect();
        self.check_following(effect)?;
        self.check_alarms(effect)
    }

    /// Fails if an alarm rejects a client's request with this effect.
    pub(super) fn check_alarms(&self, effect: StoreEffect) -> Result<(), Error> {
        match self.alarms().iter().map(Alarm::kind).max() {
            Some(kind) if *self.principal() != Principal::System && effect.is_rejected_by(kind) => {
                Err(not_applied(Reason::Alarm(kind)))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Raises an alarm, and returns once all live nodes enforce it. Requires the `admin` privilege.
    pub async fn activate_alarm(
        &self,
        alarm: Alarm,
        deadline: Instant,
    ) -> Result<(), AccountChangeError> {
        self.change_accounts(Change::ActivateAlarm(alarm), deadline)
            .await?;
        let (kind, member) = (alarm.kind().name(), alarm.member);
        tracing::warn!(kind, member, "alarm activated; client writes are rejected");
        Ok(())
    }

    /// Clears an alarm, and returns whether it was active. Only an active alarm requires the `admin` privilege, because
    /// the call has always succeeded for every user if it had no effect.
    pub async fn deactivate_alarm(
        &self,
        alarm: Alarm,
        deadline: Instant,
    ) -> Result<bool, AccountChangeError> {
        let known = self.newest_accounts(deadline).await?;
        if !known.accounts().alarms().contains(&alarm) {
            return Ok(false);
        }
        self.require(ClusterPrivilege::Admin, deadline).await?;
        self.change_accounts(Change::DeactivateAlarm(alarm), deadline)
            .await?;
        let (kind, member) = (alarm.kind().name(), alarm.member);
        tracing::info!(kind, member, "alarm deactivated");
        Ok(true)
    }
}
