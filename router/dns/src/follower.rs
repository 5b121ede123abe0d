//! Keeps the cache current with a snapshot and a watch. The old cache serves queries until a new snapshot is complete.

use std::time::Duration;

use caucus_access::Accessor;
use caucus_metrics::BackgroundTask;
use caucus_metrics::GaugeGuard;
use caucus_recipes::services::{RegistryChange, RegistryScan, RegistryWatch};
use caucus_ring::Revision;
use caucus_router::Error;
use metrics::{counter, gauge};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::cache::{Cache, SharedCache};
use crate::metrics::{INSTANCES, LOADS, OMITTED, WATCHES};

/// The timeout of one request, such as a page of a snapshot.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before another snapshot.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The minimum age at which an overflowed cache is reloaded.
const OVERFLOW_RELOAD_AFTER: Duration = Duration::from_secs(10);

/// The only writer of the cache.
pub(crate) struct Follower {
    pub(crate) accessor: Accessor,
    pub(crate) cache: SharedCache,
    pub(crate) instances_max: usize,
    /// Signals that the first snapshot is loaded.
    pub(crate) loaded: CancellationToken,
}

impl Follower {
    pub(crate) async fn run(self) {
        let mut has_failed = false;
        gauge!(WATCHES).increment(0);
        loop {
            // A stale snapshot is better than none, but must not replace a cache that may be newer.
            let allows_stale = has_failed && !self.loaded.is_cancelled();
            match self.load(allows_stale).await {
                Ok(revision) => {
                    counter!(LOADS, "result" => "done").increment(1);
                    has_failed = false;
                    if let Err(error) = self.follow(revision).await {
                        BackgroundTask::DnsCache.retries(error);
                    }
                }
                Err(error) => {
                    counter!(LOADS, "result" => "failed").increment(1);
                    BackgroundTask::DnsCache.retries(format_args!("answers may be stale: {error}"));
                    has_failed = true;
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Replaces the cache with a snapshot, and returns the snapshot's revision.
    async fn load(&self, allows_stale: bool) -> Result<Revision, Error> {
        let mut scan = match allows_stale {
            true => RegistryScan::serializable(&self.accessor, deadline()).await?,
            false => RegistryScan::latest(&self.accessor, None, deadline()).await?,
        };
        let mut cache = Cache::new(self.instances_max);
        while let Some(page) = scan.next(deadline()).await? {
            apply(&mut cache, page);
        }
        record_gauges(&cache);
        // The old cache is freed after the lock is released.
        let _old = self
            .cache
            .write()
            .expect("the lock is not poisoned")
            .replace(cache);
        self.loaded.cancel();
        Ok(scan.revision())
    }

    /// Applies changes until the watch ends, or until the cache has room for instances that it has omitted.
    async fn follow(&self, after: Revision) -> Result<(), Error> {
        let mut watch = RegistryWatch::open(&self.accessor, after, deadline()).await?;
        let _counted = GaugeGuard::new(&gauge!(WATCHES));
        let reload_at = Instant::now() + OVERFLOW_RELOAD_AFTER;
        let mut needs_reload = self.update(Vec::new());
        loop {
            tokio::select! {
                changes = watch.next() => needs_reload |= self.update(changes?),
                () = sleep_until(reload_at), if needs_reload => return Ok(()),
            }
        }
    }

    /// Applies changes atomically and updates the gauges. Returns whether omitted instances would fit now.
    fn update(&self, changes: Vec<RegistryChange>) -> bool {
        let mut cache = self.cache.write().expect("the lock is not poisoned");
        let cache = cache.as_mut().expect("a snapshot precedes the watch");
        apply(cache, changes);
        record_gauges(cache);
        cache.has_overflowed() && cache.instances() < self.instances_max
    }
}

fn record_gauges(cache: &Cache) {
    gauge!(INSTANCES).set(cache.instances() as f64);
    gauge!(OMITTED).set(cache.omitted_changes() as f64);
}

fn apply(cache: &mut Cache, changes: Vec<RegistryChange>) {
    let had_overflowed = cache.has_overflowed();
    changes.into_iter().for_each(|change| cache.apply(change));
    if cache.has_overflowed() && !had_overflowed {
        tracing::warn!(
            "DNS answers omit instances because the cache is full; raise dns.instances_max"
        );
    }
}

fn deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT
}
