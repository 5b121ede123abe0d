//! Quotas on the keys and bytes under a prefix (router/protocols/quotas.md).

mod growth;
mod meter;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use caucus_accounts::{Accounts, Quota};
use caucus_api::WriteAction;
use caucus_api::limits::TXN_OPERATIONS_MAX;
use caucus_api::range::prefix_end;
use caucus_api::shard::{Txn, Write};
use caucus_ring::Revision;
use caucus_router::{BatchOpResponse, Error, IdempotencyKey, Listing, Op, Reason};
use caucus_sync::Mutex;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::Instant;

use self::growth::{KeyEffect, RecordSize, RecordSizes, total, total_after};
use self::meter::{CountBudget, QuotaMeter, QuotaRefusal, QuotaUsage, lock};
pub use self::usage::{ObservedQuota, QuotaObserver};
use crate::limits::limited;
use crate::{Accessor, Principal, not_applied};

/// The number of records that a check reads at once.
const READ_KEYS_MAX: usize = 64;
/// The number of a transaction's range deletions whose first page pays for its writes.
const CREDITED_RANGES_MAX: usize = 8;

/// The meters of a node, by prefix.
#[derive(Default)]
pub(crate) struct QuotaMeters {
    meters: Mutex<HashMap<Box<[u8]>, Arc<QuotaMeter>>>,
    budget: Arc<CountBudget>,
}

impl QuotaMeters {
    fn find(&self, quota: &Quota) -> Option<Arc<QuotaMeter>> {
        lock(&self.meters).get(&quota.prefix[..]).cloned()
    }

    /// Returns the meter of a quota. The meters of removed quotas are dropped once they are the majority.
    fn meter(&self, quota: &Quota, accounts: &Accounts) -> Arc<QuotaMeter> {
        let mut meters = lock(&self.meters);
        if let Some(meter) = meters.get(&quota.prefix[..]) {
            return meter.clone();
        }
        if meters.len() >= 2 * accounts.quotas().len() {
            meters.retain(|prefix, _| accounts.quota(prefix).is_some());
        }
        let meter = QuotaMeter::new(self.budget.clone());
        meters.insert(quota.prefix[..].into(), meter.clone());
        meter
    }

    /// Outdates the counts that the removals among the effects may lower.
    fn note_removals(&self, effects: &[(Bytes, KeyEffect)], accounts: &Accounts) {
        let mut ranges = 0;
        for (key, effect) in effects {
            let inside: &[Quota] = match effect {
                KeyEffect::RemoveUntil(end) if ranges < CREDITED_RANGES_MAX => {
                    ranges += 1;
                    accounts.quotas_between(key, end)
                }
                KeyEffect::Remove | KeyEffect::RemoveUntil(_) => &[],
                _ => continue,
            };
            let quotas = accounts.quotas_of(key).chain(inside);
            quotas
                .filter_map(|quota| self.find(quota))
                .for_each(|meter| meter.note_removal());
        }
    }
}

impl Accessor {
    /// Returns a handle whose writes no quota refuses, for the records of an operation that frees or keeps what a client
    /// holds. The caller must bound the size of those records.
    #[must_use]
    pub fn exempt_from_quotas(&self) -> Accessor {
        let mut exempt = self.clone();
        Arc::make_mut(&mut exempt.caller).is_quota_exempt = true;
        exempt
    }

    /// Returns an exempt handle if a quota has refused the retry of an executed request, which adds nothing. Otherwise
    /// the refusal stands.
    pub(super) async fn exempt_retry(
        &self,
        refusal: Error,
        home: Bytes,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Accessor, Error> {
        if let Some(name) = name
            && matches!(refusal.reason, Reason::Limited(_))
            && self
                .shared
                .router
                .has_executed(&home, name, deadline)
                .boxed()
                .await
        {
            return Ok(self.exempt_from_quotas());
        }
        Err(refusal)
    }

    /// Whether any quota is set. Most clusters have none.
    #[inline]
    pub(super) fn has_quotas(&self) -> bool {
        if matches!(self.principal(), Principal::Restore(_)) {
            return false;
        }
        let known = self.shared.auth_cache.now();
        known
            .as_ref()
            .is_some_and(|known| !known.accounts().quotas().is_empty())
    }

    /// Outdates the counts that include a key which is about to be deleted.
    pub(super) fn note_deletion(&self, key: &Bytes) {
        if let Some(known) = self.shared.auth_cache.now().as_ref() {
            let effects = [(key.clone(), KeyEffect::Remove)];
            self.shared.quotas.note_removals(&effects, known.accounts());
        }
    }

    /// Fails if the write would exceed a quota.
    pub(super) async fn check_quota(&self, write: &Write, deadline: Instant) -> Result<(), Error> {
        if !self.has_quotas() {
            return Ok(());
        }
        let effect = match &write.action {
            Some(WriteAction::Put(put)) => KeyEffect::Put(RecordSize::of_put(Some(put))),
            Some(WriteAction::Delete(_)) => KeyEffect::Remove,
            Some(WriteAction::Txn(txn) | WriteAction::Own(txn)) => {
                return self.check_quota_for_txn(txn, deadline).await;
            }
            // The router derives these steps from a transaction that has passed the check.
            Some(
                WriteAction::Prepare(_)
                | WriteAction::Decide(_)
                | WriteAction::Commit(_)
                | WriteAction::Abort(_)
                | WriteAction::Forget(_)
                | WriteAction::Take(_)
                | WriteAction::Settle(_),
            )
            | None => return Ok(()),
        };
        self.check_growth(&[(write.key.clone(), effect)], None, deadline)
            .await
    }

    /// Fails if the net growth of any branch would exceed a quota.
    pub(super) async fn check_quota_for_txn(
        &self,
        txn: &Txn,
        deadline: Instant,
    ) -> Result<(), Error> {
        if !self.has_quotas() {
            return Ok(());
        }
        let mut effects = Vec::new();
        growth::add_txn(txn, &mut effects);
        self.check_growth(&effects, Some(txn), deadline).await
    }

    async fn check_growth(
        &self,
        effects: &[(Bytes, KeyEffect)],
        txn: Option<&Txn>,
        deadline: Instant,
    ) -> Result<(), Error> {
        let Some(known) = self.shared.auth_cache.now().clone() else {
            return Ok(());
        };
        let (accounts, meters) = (known.accounts(), &self.shared.quotas);
        let judged = if self.caller.is_quota_exempt {
            &[][..]
        } else {
            effects
        };
        for (quota, bound) in upper_bounds(judged, accounts).into_values() {
            let meter = meters.meter(quota, accounts);
            if !meter.try_admit(quota, bound, self) {
                self.check_net_growth(quota, &meter, effects, txn, deadline)
                    .await?;
            }
        }
        meters.note_removals(effects, accounts);
        Ok(())
    }

    /// Judges a write by the records that it replaces and removes.
    fn check_net_growth<'a>(
        &'a self,
        quota: &'a Quota,
        meter: &'a Arc<QuotaMeter>,
        effects: &'a [(Bytes, KeyEffect)],
        txn: Option<&'a Txn>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let sizes = self.read_sizes(&quota.prefix, effects, deadline).await;
            let sizes = sizes.map_err(|error| not_applied(error.reason))?;
            let (before, gross) = (
                total(&sizes),
                total_after(effects, &quota.prefix, &sizes, false),
            );
            let paths = match txn {
                Some(txn) => growth::paths(txn).filter(|_| meter.credits_removals(quota)),
                None => Some(vec![effects.to_vec()]),
            };
            let after = paths.map_or(gross, |paths| {
                let each = paths
                    .iter()
                    .map(|path| total_after(path, &quota.prefix, &sizes, true));
                each.fold(QuotaUsage::NONE, |most, one| most.combine(one, u64::max))
            });
            let growth = after.minus(before);
            if growth.is_limited_by(quota) {
                let admitted = meter.admit(quota, growth, self, deadline).await;
                admitted.map_err(|refusal| self.quota_error(quota, refusal))?;
            }
            meter.note_growth(quota, gross.minus(before).minus(growth), self);
            if gross.minus(after).is_limited_by(quota) {
                meter.note_removal();
            }
            Ok(())
        })
    }

    /// Reads the sizes of the records under a prefix that the effects touch.
    async fn read_sizes(
        &self,
        prefix: &Bytes,
        effects: &[(Bytes, KeyEffect)],
        deadline: Instant,
    ) -> Result<RecordSizes, Error> {
        let (mut keys, mut ranges) = (BTreeSet::<Bytes>::new(), Vec::<Listing>::new());
        for (key, effect) in effects {
            match effect {
                KeyEffect::RemoveUntil(end) => ranges.extend(first_page(prefix, key, end)),
                KeyEffect::Numbered(_) => {}
                _ => keys.extend(key.starts_with(prefix).then(|| key.clone())),
            }
        }
        ranges.truncate(CREDITED_RANGES_MAX);
        let (router, mut sizes) = (&self.shared.router, RecordSizes::new());
        for keys in Vec::from_iter(keys).chunks(READ_KEYS_MAX) {
            let reads = Vec::from_iter(keys.iter().map(|key| Op::Get { key: key.clone() }));
            let responses = router.batch(reads, deadline).await;
            for (key, response) in keys.iter().zip(responses) {
                if let BatchOpResponse::Read(read) = response? {
                    sizes.extend(read.record.map(|it| (key.clone(), RecordSize::of(&it))));
                }
            }
        }
        for listing in ranges {
            for item in router.list(&listing, Revision(0), deadline).await?.items {
                sizes.extend(item.record.map(|it| (item.key, RecordSize::of(&it))));
            }
        }
        Ok(sizes)
    }

    fn quota_error(&self, quota: &Quota, refusal: QuotaRefusal) -> Error {
        let place = match self.may_see_key(&quota.prefix) {
            true => format!("`{}`", String::from_utf8_lossy(&quota.prefix)),
            false => "its prefix".to_owned(),
        };
        match refusal {
            // The Rust client's `is_lasting_limit` matches this text, and retries after the next one.
            QuotaRefusal::Full((limit, most)) => {
                let why = format!("the quota allows at most {most} {limit} under {place}");
                limited(limit, true, why)
            }
            QuotaRefusal::Unconfirmed((limit, most)) => {
                let why = format!("the quota of {most} {limit} under {place} awaits a recount");
                limited(limit, true, why)
            }
            QuotaRefusal::Failed(reason) => not_applied(reason),
        }
    }
}

/// Returns the growth under each quota if all branches run and all keys are new.
fn upper_bounds<'a>(
    effects: &'a [(Bytes, KeyEffect)],
    accounts: &'a Accounts,
) -> BTreeMap<&'a [u8], (&'a Quota, QuotaUsage)> {
    let mut bounds = BTreeMap::new();
    for (key, effect) in effects {
        let Some(growth) = effect.growth_max(key) else {
            continue;
        };
        for quota in accounts.quotas_of(key) {
            let (_, bound) = bounds
                .entry(&quota.prefix[..])
                .or_insert((quota, QuotaUsage::NONE));
            *bound = growth.plus(*bound);
        }
    }
    bounds
}

/// Lists the part of a range that has a prefix. A transaction writes no more keys than the page holds.
fn first_page(prefix: &Bytes, start: &Bytes, end: &Bytes) -> Option<Listing> {
    let start = std::cmp::max(start, prefix).clone();
    let ends = [prefix_end(prefix), (!end.is_empty()).then(|| end.clone())];
    let end = ends.into_iter().flatten().min().unwrap_or_default();
    (end.is_empty() || start < end).then(|| Listing {
        start,
        end,
        limit: TXN_OPERATIONS_MAX,
        ..Listing::default()
    })
}
