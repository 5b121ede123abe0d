//! Rejects the requests that a cluster cannot serve while it follows another store (router/protocols/follower-mode.md).
//!
//! Unlike an alarm, these checks also apply to the node's own work. They only give a prompt and clear error: the oracle
//! and the groups enforce the same rules.

use std::time::Duration;

use caucus_accounts::{FollowerFacts, Following};
use caucus_api::TxnOp;
use caucus_api::health::FollowerHealth;
use caucus_api::shard::Txn;
use caucus_node_client::AuthSnapshot;
use caucus_router::{Error, Outcome, Reason};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout_at};

use crate::Accessor;
use crate::alarms::StoreEffect;

/// The pause between two attempts to load the record.
const RETRY_DELAY: Duration = Duration::from_millis(50);

impl Accessor {
    /// Whether another store assigns the revisions, or the node has not learned that since its start.
    #[inline]
    pub fn may_follow(&self) -> bool {
        let known = self.shared.auth_cache.now();
        known
            .as_ref()
            .is_none_or(|known| known.is_restored() || known.accounts().following().is_active)
    }

    /// Returns the input of the health model, as far as this node knows it.
    pub fn follower_health(&self) -> FollowerHealth {
        let known = self.shared.auth_cache.now();
        let record = known.as_ref().map(|known| known.accounts().following());
        record.map_or_else(FollowerHealth::default, FollowerHealth::of)
    }

    /// Waits until the node knows whether it follows a store, or until the deadline. With `accepts_stored`, the record on
    /// the node's disk is sufficient.
    pub async fn load_following(&self, accepts_stored: bool, deadline: Instant) {
        let cache = &self.shared.auth_cache;
        let is_sufficient = |known: &AuthSnapshot| accepts_stored || !known.is_restored();
        let is_loaded = || cache.now().as_deref().is_some_and(is_sufficient);
        while !is_loaded() && Instant::now() < deadline && !cache.refresh(deadline).await {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Fails with [`Reason::Following`] unless this cluster assigns its own revisions.
    #[inline]
    pub fn check_primary(&self) -> Result<(), Error> {
        self.check_following(StoreEffect::Adds)
    }

    /// Fails with [`Reason::Following`] while the keys are an incomplete or abandoned copy.
    pub fn check_readable(&self) -> Result<(), Error> {
        self.check_following(StoreEffect::Reads)
    }

    /// Fails unless the cluster may confirm a lock, a leader, a member or a lease. A former primary's leases do not expire,
    /// and its successor may have ended them. During a planned failover, the call waits for the outcome.
    pub async fn check_current(&self, deadline: Instant) -> Result<(), Error> {
        if self.refuse_if(FollowerFacts::is_outdated).is_ok() {
            return Ok(());
        }
        self.wait_for_hand_over(deadline).await
    }

    fn wait_for_hand_over(&self, deadline: Instant) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let mut changes = self.shared.auth_cache.subscribe();
            loop {
                let Err(error) = self.refuse_if(FollowerFacts::is_outdated) else {
                    return Ok(());
                };
                self.check_not_abandoned()?;
                if timeout_at(deadline, changes.changed()).await.is_err() {
                    return Err(error);
                }
            }
        })
    }

    /// Like [`check_current`](Self::check_current), if a transaction has comparisons, with which holders test their locks.
    pub async fn check_comparable(&self, txn: &Txn, deadline: Instant) -> Result<(), Error> {
        if !has_comparisons(txn) {
            return Ok(());
        }
        self.check_current(deadline).await.map_err(|error| Error {
            outcome: Outcome::NotApplied,
            ..error
        })
    }

    /// Like [`check_current`](Self::check_current), for a stream or a session, which outlasts the pause of a promotion.
    #[inline]
    pub fn check_not_abandoned(&self) -> Result<(), Error> {
        self.refuse_if(FollowerFacts::is_abandoned)
    }

    #[inline]
    fn refuse_if(&self, is_refused: impl FnOnce(&FollowerFacts) -> bool) -> Result<(), Error> {
        let known = self.shared.auth_cache.now();
        let record = known.as_ref().map(|known| known.accounts().following());
        match record.filter(|it| it.is_active && (it.hides_data || is_refused(&it.facts()))) {
            Some(record) => Err(Error {
                reason: Reason::Following(record.refusal.clone()),
                outcome: Outcome::Read,
            }),
            None => Ok(()),
        }
    }

    /// Waits until [`check_not_abandoned`](Self::check_not_abandoned) fails or the identity lapses, and returns the error.
    pub fn until_abandoned_or_lapsed(&self) -> BoxFuture<'static, Error> {
        self.or_lapsed(self.until_failure(Accessor::check_not_abandoned))
    }

    /// Waits until [`check_readable`](Self::check_readable) fails, and returns its error. A stream must then end, because
    /// it would miss the source's changes.
    pub fn until_unreadable(&self) -> BoxFuture<'static, Error> {
        self.until_failure(Accessor::check_readable)
    }

    fn until_failure(
        &self,
        check: fn(&Accessor) -> Result<(), Error>,
    ) -> BoxFuture<'static, Error> {
        let accessor = self.clone();
        Box::pin(async move {
            let mut changes = accessor.shared.auth_cache.subscribe();
            loop {
                if let Err(error) = check(&accessor) {
                    return error;
                }
                // Cannot fail: `accessor` holds the channel's sender.
                _ = changes.changed().await;
            }
        })
    }

    /// Fails if a follower cannot serve a request with this effect.
    #[inline]
    pub(super) fn check_following(&self, effect: StoreEffect) -> Result<(), Error> {
        let known = self.shared.auth_cache.now();
        known
            .as_ref()
            .map_or(Ok(()), |known| check(known.accounts().following(), effect))
    }
}

fn has_comparisons(txn: &Txn) -> bool {
    let mut operations = txn.then.iter().chain(&txn.otherwise);
    !txn.compares.is_empty()
        || operations
            .any(|it| matches!(&it.operation, Some(TxnOp::Txn(inner)) if has_comparisons(inner)))
}

fn check(record: &Following, effect: StoreEffect) -> Result<(), Error> {
    let (is_rejected, outcome) = match effect {
        StoreEffect::Reads => (record.hides_data, Outcome::Read),
        StoreEffect::Compacts => (record.hides_data, Outcome::NotApplied),
        StoreEffect::Removes | StoreEffect::Adds => (record.is_active, Outcome::NotApplied),
    };
    match is_rejected {
        true => Err(Error {
            reason: Reason::Following(record.refusal.clone()),
            outcome,
        }),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_rejects_revisions_and_an_incomplete_copy_also_reads() {
        use StoreEffect::{Adds, Compacts, Reads, Removes};
        let outcomes = |is_active, hides_data| {
            let record = Following {
                is_active,
                hides_data,
                refusal: "use the primary".to_owned(),
                ..Following::default()
            };
            [Reads, Compacts, Removes, Adds].map(|effect| {
                let error = check(&record, effect).err()?;
                assert_eq!(error.to_string(), "use the primary");
                Some(error.outcome)
            })
        };
        let (read, write) = (Some(Outcome::Read), Some(Outcome::NotApplied));
        assert_eq!(outcomes(false, false), [None; 4]);
        assert_eq!(outcomes(true, false), [None, None, write, write]);
        assert_eq!(outcomes(true, true), [read, write, write, write]);
    }
}
