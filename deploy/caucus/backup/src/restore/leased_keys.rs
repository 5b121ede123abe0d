//! The last step of a restore: granting the leases and writing their keys.
//!
//! ```text
//!  grant, longest TTL first ─▶ write the keys in creation order ─▶ renew all leases
//!    ▲                                                               │ some have expired
//!    ╰───────────────────────────────────────────────────────────────╯
//! ```

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::backup::{Deleted, Kind, Lease};
use caucus_api::shard::Item;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::RestoreTarget;
use crate::pipeline::Batch;

/// The maximum number of leased keys in a request. A node writes them sequentially, within one deadline.
const BATCH_KEYS_MAX: usize = 128;
/// Half of the shortest TTL.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// Leases up to this TTL have their own keepalive requests, which many longer leases cannot delay.
const SHORT_TTL_S: u64 = 10;
/// The maximum number of leases that are granted concurrently.
const GRANTS_MAX: usize = 64;
/// The number of times that leases may expire before the restore fails.
const ATTEMPTS_MAX: usize = 20;

struct LeasedKeys<'a> {
    target: &'a dyn RestoreTarget,
    /// The granted ID and the TTL of each lease, by original ID.
    granted: Mutex<BTreeMap<u64, (u64, u64)>>,
}

pub(super) fn lease_of(item: &Item) -> u64 {
    item.record.as_ref().map_or(0, |record| record.lease)
}

/// Succeeds only if all leases were alive after the last write. `leases` includes the leases of all keys.
pub(super) async fn write(
    target: &dyn RestoreTarget,
    mut leases: Vec<Lease>,
    mut keys: Vec<Item>,
) -> Result<(), String> {
    leases.sort_by_key(|lease| Reverse(lease.ttl_s));
    keys.sort_unstable_by_key(|item| item.record.as_ref().map(|r| r.create_revision));
    let step = LeasedKeys {
        target,
        granted: Mutex::default(),
    };
    tokio::select! {
        biased;
        done = step.complete(&leases, &keys) => done,
        never = step.renew(true) => match never {},
        never = step.renew(false) => match never {},
    }
}

impl LeasedKeys<'_> {
    fn granted(&self) -> MutexGuard<'_, BTreeMap<u64, (u64, u64)>> {
        self.granted.lock().expect("the mutex is not poisoned")
    }

    async fn complete(&self, leases: &[Lease], keys: &[Item]) -> Result<(), String> {
        let mut missing = BTreeSet::from_iter(leases.iter().map(|lease| lease.id));
        let mut written = 0;
        for _ in 0..ATTEMPTS_MAX {
            let mut done = self.grant(leases, &mut missing).await;
            if done.is_ok() {
                done = self.put(keys, &mut written).await;
            }
            let expired = match self.expired().await {
                Ok(expired) if expired.is_empty() => return done,
                Ok(expired) => expired,
                Err(error) => return done.and(Err(error)),
            };
            // The keys behind an expired one are created again too, so that lock queues keep their order.
            let sent = &keys[..keys.len().min(written + BATCH_KEYS_MAX)];
            if let Some(first) = sent
                .iter()
                .position(|item| expired.contains(&lease_of(item)))
            {
                written = written.min(first);
                self.delete(&sent[written..]).await?;
            }
            missing.extend(expired);
            // The ID of an expired lease is in use until its keys are deleted.
            sleep(KEEP_ALIVE_INTERVAL).await;
        }
        Err("restored leases keep expiring between their keepalives: restore from a machine closer to the cluster".to_owned())
    }

    /// Grants the missing leases. After an error, the grants in flight still finish.
    async fn grant(&self, leases: &[Lease], missing: &mut BTreeSet<u64>) -> Result<(), String> {
        let mut leases = leases.iter();
        let (mut grants, mut done) = (FuturesUnordered::new(), Ok(()));
        loop {
            while done.is_ok()
                && grants.len() < GRANTS_MAX
                && let Some(lease) = leases.find(|lease| missing.contains(&lease.id))
            {
                let (id, ttl_s, grant) = (lease.id, lease.ttl_s, self.target.grant(lease.clone()));
                grants.push(async move { (id, ttl_s, grant.await) });
            }
            match grants.next().await {
                Some((id, ttl_s, Ok(granted))) => {
                    missing.remove(&id);
                    self.granted().insert(id, (granted, ttl_s));
                }
                Some((_, _, Err(error))) => done = Err(error),
                None => return done,
            }
        }
    }

    async fn put(&self, keys: &[Item], written: &mut usize) -> Result<(), String> {
        while let Some(batch) = self.batch(&keys[*written..], false) {
            self.target.write(batch.body.freeze()).await?;
            *written += batch.keys.len();
        }
        Ok(())
    }

    async fn delete(&self, mut keys: &[Item]) -> Result<(), String> {
        while let Some(batch) = self.batch(keys, true) {
            self.target.write(batch.body.freeze()).await?;
            keys = &keys[batch.keys.len()..];
        }
        Ok(())
    }

    /// Returns the request that puts or deletes the first keys.
    fn batch(&self, keys: &[Item], deletes: bool) -> Option<Batch> {
        let granted = self.granted();
        let entry = |mut item: Item| -> (Bytes, Kind) {
            let key = item.key.clone();
            if deletes {
                return (item.key, Kind::Deleted(Deleted { key, revision: 0 }));
            }
            if let Some(record) = &mut item.record {
                record.lease = granted[&record.lease].0;
            }
            (key, Kind::Key(item))
        };
        Batch::take(&mut keys.iter().cloned().map(entry), BATCH_KEYS_MAX)
    }

    /// Renews all leases, the short ones last, and returns the original IDs of the expired ones.
    async fn expired(&self) -> Result<BTreeSet<u64>, String> {
        let mut expired = BTreeSet::from_iter(self.keep_alive(false).await?);
        expired.extend(self.keep_alive(true).await?);
        let granted = self.granted();
        let leases = granted.iter().filter(|(_, (id, _))| expired.contains(id));
        Ok(leases.map(|(original, _)| *original).collect())
    }

    async fn keep_alive(&self, is_short: bool) -> Result<Vec<u64>, String> {
        let mut ids = Vec::new();
        for &(id, ttl_s) in self.granted().values() {
            ids.extend(((ttl_s <= SHORT_TTL_S) == is_short).then_some(id));
        }
        match ids.is_empty() {
            true => Ok(ids),
            false => self.target.keep_alive(ids).await,
        }
    }

    async fn renew(&self, is_short: bool) -> Infallible {
        loop {
            // The last renewal of each attempt reports errors and expired leases.
            _ = tokio::join!(self.keep_alive(is_short), sleep(KEEP_ALIVE_INTERVAL));
        }
    }
}
