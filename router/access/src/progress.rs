//! A shared revision for the progress notifications of idle watches. Without it, thousands of watches would each query
//! the oracle and the leaders of their groups.
//!
//! All requests within a short window get the same revision. The first watch advances its groups to that revision, and
//! the others find them already there.

use std::time::Duration;

use caucus_ring::Revision;
use caucus_router::Error;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicU32, Ordering};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep_until};

use crate::Accessor;

/// The revision is cached, and timers are jittered, by up to `1 / SHARE` of the progress interval.
const SHARE: u32 = 10;
/// The number of jitter slots.
const PLACES: u32 = 16;

/// The cached progress revision and the jitter counter.
#[derive(Default)]
pub(crate) struct ProgressCache {
    latest: Mutex<Option<(Instant, Revision)>>,
    streams: AtomicU32,
}

/// A pending oracle request for a progress revision. It never blocks events: an unavailable oracle only suppresses
/// progress notifications.
#[derive(Default)]
pub struct PendingProgress(Option<BoxFuture<'static, Option<Revision>>>);

impl PendingProgress {
    /// Whether a request is in flight.
    pub fn is_in_flight(&self) -> bool {
        self.0.is_some()
    }

    /// Starts a request unless one is in flight. `every` is the progress interval.
    pub fn request_progress(&mut self, router: &Accessor, every: Duration) {
        if self.0.is_none() {
            let router = router.clone();
            self.0 = Some(Box::pin(
                async move { router.cached_granted(every).await.ok() },
            ));
        }
    }

    /// Waits for the revision, or forever if no request is in flight. Returns `None` if the request failed.
    pub async fn respond(&mut self) -> Option<Revision> {
        let Some(requested) = &mut self.0 else {
            return std::future::pending().await;
        };
        let response = requested.await;
        self.0 = None;
        response
    }
}

/// Periodically returns a recent revision, which an idle watch must reach to keep its position recent.
pub struct ProgressTimer {
    every: Duration,
    next_at: Instant,
    pending: PendingProgress,
}

impl ProgressTimer {
    /// The default interval.
    pub const INTERVAL: Duration = Duration::from_secs(10);

    /// Starts a timer with this interval.
    pub fn new(every: Duration) -> ProgressTimer {
        ProgressTimer {
            every,
            next_at: Instant::now() + every,
            pending: PendingProgress::default(),
        }
    }

    /// Returns a granted revision after the next interval in which the oracle responds. Cancel safe.
    pub async fn next(&mut self, accessor: &Accessor) -> Revision {
        loop {
            if !self.pending.is_in_flight() {
                sleep_until(self.next_at).await;
                self.next_at = Instant::now() + self.every;
                self.pending.request_progress(accessor, self.every);
            }
            if let Some(revision) = self.pending.respond().await {
                return revision;
            }
        }
    }
}

impl Default for ProgressTimer {
    fn default() -> ProgressTimer {
        ProgressTimer::new(ProgressTimer::INTERVAL)
    }
}

impl Accessor {
    /// Returns the latest granted revision, possibly from a short-lived cache.
    async fn cached_granted(&self, every: Duration) -> Result<Revision, Error> {
        let progress = &self.shared.progress;
        let now = Instant::now();
        let latest = *progress.latest();
        if let Some((at, revision)) = latest
            && now < at + every / SHARE
        {
            return Ok(revision);
        }
        let revision = self.granted(now + self.options().timeout).await?;
        let mut latest = progress.latest();
        // A concurrent request may have cached a newer revision.
        if latest.is_none_or(|(at, _)| at < now) {
            *latest = Some((now, revision));
        }
        Ok(revision)
    }

    /// Returns the progress interval for a new stream: `every` plus up to 10% jitter, so that streams that started
    /// together do not stay synchronized.
    pub fn spread(&self, every: Duration) -> Duration {
        let streams = &self.shared.progress.streams;
        let place = streams.fetch_add(1, Ordering::Relaxed) % PLACES;
        every + every / SHARE * place / PLACES
    }
}

impl ProgressCache {
    fn latest(&self) -> std::sync::MutexGuard<'_, Option<(Instant, Revision)>> {
        self.latest.lock().expect("the mutex is not poisoned")
    }
}
