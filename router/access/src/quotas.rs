//! Quotas on the keys and bytes under a prefix.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use caucus_accounts::Quota;
use caucus_api::range::prefix_end;
use caucus_api::shard::change::By;
use caucus_api::shard::{Txn, Write};
use caucus_api::{TxnOp, WriteAction, ZnodeStepKind, znode};
use caucus_metrics::BackgroundTask;
use caucus_ring::Revision;
use caucus_router::{Error, Listing, Op, OpAnswer, Reason};
use caucus_sync::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::frontend::FrontendShared;
use crate::limits::limited;
use crate::{Frontend, not_applied};

/// The minimum interval between two counts of a prefix.
const COUNT_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Counting uses at most `1 / COUNTING_PART` of one core.
const COUNTING_PART: u32 = 20;

/// The usage under prefixes.
#[derive(Default)]
pub(crate) struct QuotaMeters {
    meters: Mutex<HashMap<Box<[u8]>, Arc<Meter>>>,
}

/// Tracks the usage under one prefix.
#[derive(Default)]
struct Meter {
    used: Mutex<Option<Used>>,
    /// Held during a count.
    counting: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy)]
struct Used {
    keys: u64,
    bytes: u64,
    /// The time at which the next count is due.
    until: Instant,
}

/// A key that is about to be written.
struct Growth {
    key: Bytes,
    /// The size of the new value, or of the appended data.
    bytes: u64,
    appends: bool,
    /// Whether the group appends a number to `key`. The written key is then new, even if `key` exists.
    is_numbered: bool,
}

impl Growth {
    fn new(key: &Bytes, value: usize) -> Growth {
        Growth {
            key: key.clone(),
            bytes: value as u64,
            appends: false,
            is_numbered: false,
        }
    }

    /// Returns the increase in keys and bytes. `before` is the size of the current value, if the key exists.
    fn over(&self, before: Option<u64>) -> (u64, u64) {
        match before.filter(|_| !self.is_numbered) {
            None => (1, self.key.len() as u64 + self.bytes),
            Some(_) if self.appends => (0, self.bytes),
            Some(before) => (0, self.bytes.saturating_sub(before)),
        }
    }
}

impl Frontend {
    /// Whether any quota is set. Most clusters have none.
    #[inline]
    pub(super) fn has_quotas(&self) -> bool {
        if matches!(self.principal(), crate::Principal::Restore) {
            return false;
        }
        let known = self.shared.auth_cache.now();
        known
            .as_ref()
            .is_some_and(|known| !known.accounts().quotas().is_empty())
    }

    /// Fails if the write would exceed a quota.
    pub(super) async fn check_quota(&self, write: &Write, deadline: Instant) -> Result<(), Error> {
        if !self.has_quotas() {
            return Ok(());
        }
        let mut growth = Vec::new();
        match &write.action {
            Some(WriteAction::Delete(_)) | None => {}
            Some(WriteAction::Txn(txn)) => grown_by(txn, &mut growth),
            Some(WriteAction::Put(put)) => growth.push(Growth::new(&write.key, put.value.len())),
            Some(_) => growth.push(Growth::new(&write.key, 0)),
        }
        self.check_quota_for(growth, deadline).await
    }

    /// Fails if the possible writes of a transaction would exceed a quota.
    pub(super) async fn check_quota_for_txn(
        &self,
        txn: &Txn,
        deadline: Instant,
    ) -> Result<(), Error> {
        if !self.has_quotas() {
            return Ok(());
        }
        let mut growth = Vec::new();
        grown_by(txn, &mut growth);
        self.check_quota_for(growth, deadline).await
    }

    async fn check_quota_for(&self, growth: Vec<Growth>, deadline: Instant) -> Result<(), Error> {
        let Some(known) = self.shared.auth_cache.now().clone() else {
            return Ok(());
        };
        for quota in known.accounts().quotas() {
            let below = |growth: &&Growth| growth.key.starts_with(&quota.prefix);
            let below: Vec<&Growth> = growth.iter().filter(below).collect();
            if !below.is_empty() {
                self.fits(quota, &below, deadline).await?;
            }
        }
        Ok(())
    }

    async fn fits(&self, quota: &Quota, below: &[&Growth], until: Instant) -> Result<(), Error> {
        let used = self.used(quota, until).await?;
        let all = below.iter().map(|growth| growth.over(None).1).sum();
        if over(quota, used, below.len() as u64, all).is_none() {
            return Ok(());
        }
        // An overwrite frees the space of the old value.
        let keys = below.iter().map(|growth| Op::Get {
            key: growth.key.clone(),
        });
        let there = self.shared.router.batch(keys.collect(), until).await;
        let (mut keys, mut bytes) = (0, 0);
        for (growth, there) in below.iter().zip(there) {
            let before = match there? {
                OpAnswer::Read(read) => read.record.map(|record| record.value.len() as u64),
                OpAnswer::Written(_) => None,
            };
            let more = growth.over(before);
            keys += more.0;
            bytes += more.1;
        }
        let Some((limit, most)) = over(quota, used, keys, bytes) else {
            return Ok(());
        };
        let prefix = String::from_utf8_lossy(&quota.prefix);
        // The Rust client's `is_lasting_limit` matches this text.
        let why = format!("the quota allows at most {most} {limit} under `{prefix}`");
        Err(limited(limit, true, why))
    }

    /// Returns the most recently counted usage under a quota's prefix.
    async fn used(&self, quota: &Quota, deadline: Instant) -> Result<Used, Error> {
        let meter = self.quota_meter(quota);
        let known = meter.known();
        if let Some(used) = known {
            // This write uses the stale count, and later writes the new one.
            self.recount_if_due(meter, quota, used);
            return Ok(used);
        }
        self.count(&meter, quota, deadline).await
    }

    /// Starts a count in the background, unless `used` is recent or a count is in progress.
    fn recount_if_due(&self, meter: Arc<Meter>, quota: &Quota, used: Used) {
        if used.until <= Instant::now() && meter.counting.try_lock().is_ok() {
            let (frontend, quota) = (self.as_system(), quota.clone());
            let deadline = Instant::now() + self.options().timeout_max;
            tokio::spawn(async move {
                if let Err(error) = frontend.count(&meter, &quota, deadline).await {
                    BackgroundTask::Usage.retries(error);
                }
            });
        }
    }

    fn quota_meter(&self, quota: &Quota) -> Arc<Meter> {
        let account = &self.shared.quotas;
        account.meter(&quota.prefix).unwrap_or_else(|| {
            let known = self.shared.auth_cache.now().clone();
            let quotas = known.as_ref().map(|known| known.accounts().quotas());
            account.add_meter(&quota.prefix, quotas.unwrap_or_default())
        })
    }

    /// Counts the usage, or waits for a count in progress.
    async fn count(&self, meter: &Meter, quota: &Quota, until: Instant) -> Result<Used, Error> {
        let Ok(_counting) = timeout_at(until, meter.counting.lock()).await else {
            return Err(not_applied(Reason::Deadline));
        };
        let begun = Instant::now();
        if let Some(used) = meter.known().filter(|used| used.until > begun) {
            return Ok(used);
        }
        let listing = Listing {
            start: quota.prefix.clone(),
            end: prefix_end(&quota.prefix).unwrap_or_default(),
            limit: 1,
            count_only: true,
            ..Listing::default()
        };
        let page = self.shared.router.list(&listing, Revision(0), until).await;
        let page = page.map_err(|error| not_applied(error.reason))?;
        let used = Used {
            keys: page.count,
            bytes: page.bytes,
            until: begun + COUNT_INTERVAL_MIN.max(begun.elapsed() * COUNTING_PART),
        };
        *meter.used.lock().expect("the mutex is not poisoned") = Some(used);
        Ok(used)
    }

    /// Returns the number of keys and bytes under a quota's prefix.
    pub async fn used_below(&self, quota: &Quota, deadline: Instant) -> Result<(u64, u64), Error> {
        let meter = self.quota_meter(quota);
        let used = self.count(&meter, quota, deadline).await?;
        Ok((used.keys, used.bytes))
    }
}

/// Reads the usage under quotas for a scrape. It does not keep the frontend, and thus the audit log, open.
pub struct QuotaObserver(Weak<FrontendShared>);

impl QuotaObserver {
    /// Observes the counts of a frontend and its clones.
    pub fn new(frontend: &Frontend) -> QuotaObserver {
        QuotaObserver(Arc::downgrade(&frontend.shared))
    }

    /// Returns the prefix, the keys and the bytes of each current quota that this node has counted.
    ///
    /// The call also refreshes the most overdue count in the background, because deletions and writes through other nodes
    /// start no count. A count is a scan, so one call starts at most one.
    pub fn observe(&self) -> Option<Vec<(Bytes, u64, u64)>> {
        let frontend = Frontend {
            shared: self.0.upgrade()?,
            caller: Arc::default(),
            request: None,
        };
        let known = frontend.shared.auth_cache.now().clone()?;
        let counted = Vec::from_iter(known.accounts().quotas().iter().filter_map(|quota| {
            let meter = frontend.shared.quotas.meter(&quota.prefix)?;
            Some((quota, meter.known()?, meter))
        }));
        if let Some((quota, used, meter)) = counted.iter().min_by_key(|(_, used, _)| used.until) {
            frontend.recount_if_due(meter.clone(), quota, *used);
        }
        let usage = counted
            .into_iter()
            .map(|(quota, used, _)| (quota.prefix.clone(), used.keys, used.bytes));
        Some(usage.collect())
    }
}

impl QuotaMeters {
    fn meter(&self, prefix: &[u8]) -> Option<Arc<Meter>> {
        let meters = self.meters.lock().expect("the mutex is not poisoned");
        meters.get(prefix).cloned()
    }

    /// Adds a meter, and drops those of removed quotas, so that the number of quotas bounds the number of meters.
    fn add_meter(&self, prefix: &[u8], quotas: &[Quota]) -> Arc<Meter> {
        let current: HashSet<&[u8]> = quotas.iter().map(|quota| &quota.prefix[..]).collect();
        let mut meters = self.meters.lock().expect("the mutex is not poisoned");
        meters.retain(|metered, _| current.contains(&metered[..]));
        meters.entry(prefix.into()).or_default().clone()
    }
}

impl Meter {
    fn known(&self) -> Option<Used> {
        *self.used.lock().expect("the mutex is not poisoned")
    }
}

/// Returns the limit that the additional keys and bytes would exceed, with its value.
fn over(quota: &Quota, used: Used, keys: u64, bytes: u64) -> Option<(&'static str, u64)> {
    let is_over = |most: u64, used: u64, more: u64| most > 0 && more > 0 && used + more > most;
    if is_over(quota.keys, used.keys, keys) {
        return Some(("keys", quota.keys));
    }
    is_over(quota.bytes, used.bytes, bytes).then_some(("bytes", quota.bytes))
}

/// Collects the writes of all branches, because the executed branch is not known in advance.
fn grown_by(txn: &Txn, growth: &mut Vec<Growth>) {
    for operation in txn.then.iter().chain(&txn.otherwise) {
        match &operation.operation {
            Some(TxnOp::Place(place)) => {
                let value = place.put.as_ref().map_or(0, |put| put.value.len());
                growth.push(Growth::new(&place.key, value));
            }
            Some(TxnOp::Change(change)) => {
                let appended = match &change.by {
                    Some(By::Append(bytes)) => bytes.len(),
                    _ => 0,
                };
                growth.push(Growth {
                    appends: true,
                    ..Growth::new(&change.key, appended)
                });
            }
            Some(TxnOp::Sequence(sequence)) => {
                let value = sequence.put.as_ref().map_or(0, |put| put.value.len());
                growth.push(Growth {
                    is_numbered: true,
                    ..Growth::new(&sequence.prefix, value)
                });
            }
            Some(TxnOp::Znodes(requested)) => {
                let new = requested.steps.iter().filter(|step| {
                    matches!(step.kind(), ZnodeStepKind::Create | ZnodeStepKind::Set)
                });
                growth.extend(new.map(|step| Growth {
                    is_numbered: step.is_sequential,
                    ..Growth::new(&znode::key(&requested.root, &step.path), step.data.len())
                }));
            }
            Some(TxnOp::Txn(inner)) => grown_by(inner, growth),
            Some(TxnOp::Range(_) | TxnOp::Remove(_) | TxnOp::Lease(_)) | None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::{Sequence, ZnodeStep, Znodes};

    use super::*;

    #[test]
    fn appending_adds_usage_and_shrinking_does_not() {
        let mut growth = Growth::new(&Bytes::from_static(b"key"), 10);
        assert_eq!(growth.over(None), (1, 13));
        assert_eq!(growth.over(Some(4)), (0, 6));
        assert_eq!(growth.over(Some(40)), (0, 0));
        growth.appends = true;
        assert_eq!(growth.over(Some(40)), (0, 10));
    }

    #[test]
    fn a_numbered_key_is_new_even_if_its_prefix_is_a_key() {
        let create = ZnodeStep {
            kind: ZnodeStepKind::Create.into(),
            path: Bytes::from_static(b"/queue/"),
            is_sequential: true,
            ..ZnodeStep::default()
        };
        let znodes = TxnOp::Znodes(Znodes {
            root: znode::root("tree"),
            steps: vec![create],
            ..Znodes::default()
        });
        let txn = Txn {
            then: vec![znodes.into(), TxnOp::Sequence(Sequence::default()).into()],
            ..Txn::default()
        };
        let mut growth = Vec::new();
        grown_by(&txn, &mut growth);
        let keys = Vec::from_iter(growth.iter().map(|it| it.over(Some(0)).0));
        assert_eq!(keys, [1, 1]);
    }

    #[test]
    fn the_meters_of_removed_quotas_do_not_accumulate() {
        let quota = |prefix: &'static str| Quota {
            prefix: Bytes::from(prefix),
            keys: 1,
            bytes: 0,
        };
        let (tracker, prefixes) = (QuotaMeters::default(), ["/kept/", "/old/", "/new/"]);
        for prefix in prefixes {
            tracker.add_meter(prefix.as_bytes(), &[quota("/kept/"), quota(prefix)]);
        }
        let exists = prefixes.map(|prefix| tracker.meter(prefix.as_bytes()).is_some());
        assert_eq!(exists, [true, false, true]);
    }

    #[test]
    fn only_growth_can_exceed_a_quota() {
        let quota = Quota {
            prefix: Bytes::from_static(b"/a/"),
            keys: 10,
            bytes: 100,
        };
        let until = Instant::now();
        let used = |keys, bytes| Used { keys, bytes, until };
        assert_eq!(over(&quota, used(9, 99), 1, 1), None);
        assert_eq!(over(&quota, used(10, 50), 1, 1), Some(("keys", 10)));
        assert_eq!(over(&quota, used(9, 99), 1, 2), Some(("bytes", 100)));
        // Usage exceeds both limits, as after lowering a quota.
        assert_eq!(over(&quota, used(20, 200), 0, 0), None);
        let open = Quota { keys: 0, ..quota };
        assert_eq!(over(&open, used(20, 0), 1, 1), None);
    }
}
