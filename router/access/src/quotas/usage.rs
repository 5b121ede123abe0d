//! Counts the usage under quotas, and reports it to listings and scrapes.

use std::cmp::Reverse;
use std::sync::{Arc, Weak};
use std::time::Duration;

use aws_lc_rs::hmac;
use bytes::Bytes;
use caucus_accounts::{Accounts, ClusterPrivilege, Quota, SHORT_QUOTA_LIST_MAX};
use caucus_api::range::prefix_end;
use caucus_metrics::BackgroundTask;
use caucus_ring::Revision;
use caucus_router::{Error, Listing, Outcome, Reason};
use futures::future::{BoxFuture, try_join_all};
use tokio::time::{Instant, timeout_at};

use super::QuotaMeters;
use super::meter::{
    CONCURRENT_COUNTS, COUNT_AGE_MAX, CountResult, QuotaUsage, SharedCount, UsageSource, uncounted,
};
use crate::accessor::AccessorShared;
use crate::{Accessor, AuthAction};

/// The maximum number of quotas in the metrics.
const OBSERVED_MAX: usize = 100;
/// The maximum time for which a long listing counts.
const LISTING_TIME_MAX: Duration = Duration::from_secs(2);

impl UsageSource for Accessor {
    fn scan_usage(&self, quota: &Quota) -> BoxFuture<'static, CountResult> {
        let listing = Listing {
            start: quota.prefix.clone(),
            end: prefix_end(&quota.prefix).unwrap_or_default(),
            limit: 1,
            count_only: true,
            ..Listing::default()
        };
        let router = self.shared.router.clone();
        Box::pin(async move {
            let deadline = Instant::now() + router.options().timeout_max;
            match router.list(&listing, Revision(0), deadline).await {
                Ok(page) => Ok(QuotaUsage {
                    keys: page.count,
                    bytes: page.bytes + page.metadata_bytes,
                }),
                Err(error) => {
                    BackgroundTask::Usage.retries(&error);
                    Err(error.reason)
                }
            }
        })
    }

    fn admitting_nodes(&self) -> u64 {
        self.map().map_or(1, |map| map.nodes().len() as u64)
    }
}

impl Accessor {
    /// Returns the ID under which the metrics show the quota on a prefix, or `None` until the node has loaded the map and the
    /// accounts. The ID derives from the token secret, so that it confirms no guess of the prefix.
    pub fn quota_id(&self, prefix: &[u8]) -> Option<String> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.seal_key()?.0);
        let digest = hmac::sign(&key, &[b"quota ", prefix].concat());
        let id = u64::from_be_bytes(*digest.as_ref().first_chunk()?);
        Some(format!("{:012x}", id >> 16))
    }

    /// Returns the keys and the bytes under some quotas of `accounts`. The call refreshes the oldest counts for a
    /// limited time. Only a listing of more than 100 quotas can have `None` for a quota without a count.
    pub async fn quota_usage(
        &self,
        accounts: &Accounts,
        quotas: &[Quota],
        deadline: Instant,
    ) -> Result<Vec<Option<(u64, u64)>>, Error> {
        let usage = self.shared.quotas.list(accounts, quotas, self, deadline);
        let outcome = Outcome::Read;
        usage.await.map_err(|reason| Error { reason, outcome })
    }
}

impl QuotaMeters {
    pub(super) async fn list(
        &self,
        accounts: &Accounts,
        quotas: &[Quota],
        source: &dyn UsageSource,
        deadline: Instant,
    ) -> Result<Vec<Option<(u64, u64)>>, Reason> {
        let meters = Vec::from_iter(quotas.iter().map(|quota| self.meter(quota, accounts)));
        let times = meters.iter().map(|meter| meter.last().map(|(at, _)| at));
        let mut due = Vec::from_iter(times.zip(0..quotas.len()));
        let (is_long, now) = (quotas.len() > SHORT_QUOTA_LIST_MAX, Instant::now());
        let mut patience = deadline.saturating_duration_since(now) / 2;
        if is_long {
            due.retain(|(at, _)| at.is_none_or(|at| at + COUNT_AGE_MAX <= now));
            patience = patience.min(LISTING_TIME_MAX);
        }
        due.sort_unstable();
        // The counts of writes queue behind one chunk, and not behind the whole listing.
        for chunk in due.chunks(CONCURRENT_COUNTS) {
            let mut counts = Vec::<SharedCount>::new();
            for (_, index) in chunk {
                counts.extend(meters[*index].refresh(&quotas[*index], source));
            }
            let is_required = !is_long && chunk[0].0.is_none();
            let until = if is_required {
                deadline
            } else {
                now + patience
            };
            match timeout_at(until, try_join_all(counts)).await {
                Ok(Ok(_)) => {}
                Ok(Err(reason)) => return Err(reason),
                Err(_) => break,
            }
        }
        let usage = meters.iter().map(|meter| match meter.last() {
            None if !is_long => Err(uncounted()),
            last => Ok(last.map(|(_, used)| (used.keys, used.bytes))),
        });
        usage.collect()
    }

    pub(super) fn fullest(
        &self,
        quotas: &[Quota],
        source: &dyn UsageSource,
    ) -> Vec<(Bytes, u64, u64)> {
        let mut counted = Vec::from_iter(quotas.iter().filter_map(|quota| {
            let meter = self.find(quota)?;
            let (at, used) = meter.last()?;
            Some((quota, used, at, meter))
        }));
        let percent = |used: u64, most: u64| used.saturating_mul(100).checked_div(most);
        counted.sort_by_cached_key(|(quota, used, ..)| {
            Reverse(percent(used.keys, quota.keys).max(percent(used.bytes, quota.bytes)))
        });
        counted.truncate(OBSERVED_MAX);
        if let Some((quota, _, _, meter)) = counted.iter().min_by_key(|(_, _, at, _)| *at) {
            meter.refresh(quota, source);
        }
        let usage = counted.into_iter();
        usage
            .map(|(quota, used, ..)| (quota.prefix.clone(), used.keys, used.bytes))
            .collect()
    }
}

/// Reads the usage under quotas for a scrape. It does not keep the accessor, and thus the audit log, open.
pub struct QuotaObserver(Weak<AccessorShared>);

impl QuotaObserver {
    /// Observes the counts of an accessor and its clones.
    pub fn new(accessor: &Accessor) -> QuotaObserver {
        QuotaObserver(Arc::downgrade(&accessor.shared))
    }

    /// Returns the usage under the 100 fullest quotas that this node has counted. A `scraper` of `None` has no credentials.
    ///
    /// The call also refreshes the oldest of these counts in the background, because deletions and writes through other
    /// nodes start no count. A count is a scan, so one call starts at most one.
    pub fn observe(&self, scraper: Option<&Accessor>) -> Option<Vec<ObservedQuota>> {
        let accessor = Accessor {
            shared: self.0.upgrade()?,
            caller: Arc::default(),
            request: None,
        };
        let scraper = scraper.unwrap_or(&accessor);
        let has_status = scraper.may(AuthAction::ClusterPrivilege(ClusterPrivilege::Status));
        let known = accessor.shared.auth_cache.now().clone()?;
        let fullest = accessor
            .shared
            .quotas
            .fullest(known.accounts().quotas(), &accessor);
        let observed = fullest.into_iter().map(|(prefix, keys, bytes)| {
            Some(ObservedQuota {
                id: accessor.quota_id(&prefix)?,
                prefix: (has_status && scraper.may_see_key(&prefix)).then_some(prefix),
                keys,
                bytes,
            })
        });
        observed.collect()
    }
}

/// The usage under a quota, as a scraper may see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedQuota {
    /// See [`Accessor::quota_id`].
    pub id: String,
    /// The prefix, if the scraper has the `status` privilege and may read it. A prefix often names a customer.
    pub prefix: Option<Bytes>,
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys and values.
    pub bytes: u64,
}
