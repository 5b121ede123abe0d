//! Shared progress of watches that say how far they are though nothing happens: else thousands of them would each
//! ask the oracle, and each the leaders of its groups.
//!
//! All that ask within a short time get the same revision. The first brings its groups there; the others find them there.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use caucus_ring::Revision;
use caucus_router::Error;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::Frontend;

/// Of the time between two marks, this part may be between watches that share a revision, and between the first and
/// the last of many that began together.
const SHARE: u32 = 10;
/// Places over which those are spread.
const PLACES: u32 = 16;

/// The shared progress.
#[derive(Default)]
pub(crate) struct Quiet {
    latest: Mutex<Option<(Instant, Revision)>>,
    streams: AtomicU32,
}

/// A question for a revision that marks can say, beside everything else that its watches do: without an oracle there is
/// nothing to say, and all else goes on.
#[derive(Default)]
pub struct Lately(Option<BoxFuture<'static, Option<Revision>>>);

impl Lately {
    /// Whether there is no answer yet.
    pub fn is_asked(&self) -> bool {
        self.0.is_some()
    }

    /// Asks, once: a question that is under way is enough. `every`: how often marks are told.
    pub fn ask(&mut self, router: &Frontend, every: Duration) {
        if self.0.is_none() {
            let router = router.clone();
            self.0 = Some(Box::pin(
                async move { router.granted_lately(every).await.ok() },
            ));
        }
    }

    /// Waits for the answer; for ever, while nothing is asked. `None`: there is none.
    pub async fn answer(&mut self) -> Option<Revision> {
        let Some(asked) = &mut self.0 else {
            return std::future::pending().await;
        };
        let answer = asked.await;
        self.0 = None;
        answer
    }
}

impl Frontend {
    /// The last revision granted, or one that was it a little earlier.
    async fn granted_lately(&self, every: Duration) -> Result<Revision, Error> {
        let quiet = &self.shared.quiet;
        let now = Instant::now();
        let latest = *quiet.latest();
        if let Some((at, revision)) = latest
            && now < at + every / SHARE
        {
            return Ok(revision);
        }
        let revision = self.granted(now + self.options().timeout).await?;
        let mut latest = quiet.latest();
        // Others may have asked meanwhile.
        if latest.is_none_or(|(at, _)| at < now) {
            *latest = Some((now, revision));
        }
        Ok(revision)
    }

    /// The time between two marks of a new stream: up to a tenth more than `every`, so that streams which began together
    /// don't go on together.
    pub fn spread(&self, every: Duration) -> Duration {
        let streams = &self.shared.quiet.streams;
        let place = streams.fetch_add(1, Ordering::Relaxed) % PLACES;
        every + every / SHARE * place / PLACES
    }
}

impl Quiet {
    fn latest(&self) -> std::sync::MutexGuard<'_, Option<(Instant, Revision)>> {
        self.latest.lock().expect("no panic under this lock")
    }
}
