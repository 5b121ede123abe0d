//! Polls the source for what its stream of changes lacks: leases, accounts, compactions and its current revision.

use std::convert::Infallible;
use std::time::Duration;

use caucus_ring::Revision;
use caucus_router::Error;
use caucus_sync::atomic::Ordering;
use tokio::time::{Instant, sleep, timeout};

use super::Work;
use crate::error::{FollowResult, refused};
use crate::follower::deadline;
use crate::{FollowError, SourceError};

/// The minimum pause between two polls.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// The pause between two polls of the accounts during a copy.
const POLL_DURING_COPY_EVERY: Duration = Duration::from_secs(10);
/// The pause after a poll is at least this multiple of its duration, which limits the load on a source with many leases.
const PAUSE_FACTOR: u32 = 10;
/// The pause between two samples of the lag.
const SAMPLE_EVERY: Duration = Duration::from_millis(250);
/// The time after which a lag counts as a problem, and a stream without progress as broken.
const BEHIND_MAX: Duration = Duration::from_secs(10);
/// The maximum number of times that this time doubles for the streams after a stall.
const STALL_DOUBLINGS_MAX: u64 = 6;
/// The interval at which the hold in the source moves forward.
const RETAIN_EVERY: Duration = Duration::from_secs(10);

impl Work<'_> {
    /// Runs beside the replication, until the source diverges or its stream stalls.
    pub(super) async fn monitor(self) -> FollowResult<Infallible> {
        tokio::select! {
            biased;
            ended = self.measure_lag() => ended,
            ended = self.poll_regularly() => ended,
        }
    }

    async fn measure_lag(self) -> FollowResult<Infallible> {
        loop {
            let asked = Instant::now();
            let head = self.head().await?;
            self.reach(head.revision).await?;
            if asked.elapsed() < BEHIND_MAX && *self.is_compared.borrow() {
                self.driver.stalls.store(0, Ordering::Relaxed);
            }
            if head.standing.staleness().is_none() {
                self.current_at.send_replace(asked);
            }
            if self.has_recovered() {
                return Err(FollowError::Superseded);
            }
            sleep(SAMPLE_EVERY).await;
        }
    }

    /// Returns the time that the stream has for its next batch. A new stream repeats the transfer of that batch, so a fixed
    /// limit would never let a large one cross a slow link.
    fn stall_limit(self) -> Duration {
        let stalls = self.driver.stalls.load(Ordering::Relaxed);
        BEHIND_MAX * (1_u32 << stalls.min(STALL_DOUBLINGS_MAX))
    }

    fn record_stall(self, revision: u64) -> FollowError {
        self.driver.stalls.fetch_add(1, Ordering::Relaxed);
        SourceError::Unavailable(format!("its stream has stalled at revision {revision}")).into()
    }

    /// Waits until the frontier has reached a revision, as long as it advances.
    pub(super) async fn reach(self, revision: u64) -> FollowResult {
        loop {
            let before = self.frontier().await;
            if before >= revision {
                return Ok(());
            }
            if let Ok(reached) = timeout(self.stall_limit(), self.follower.reach(revision)).await {
                return reached;
            }
            if self.frontier().await == before {
                return Err(self.record_stall(before));
            }
        }
    }

    /// Waits for the replication's comparison. Until then, the source's leases, accounts and floor may belong to another history.
    pub(super) async fn until_compared(self) -> FollowResult {
        let frontier = self.frontier().await;
        // An empty store has no change to compare, and its stream may stay silent.
        if frontier <= 1 {
            return Ok(());
        }
        let mut is_compared = self.is_compared.subscribe();
        let compared = async { is_compared.wait_for(|it| *it).await.is_ok() };
        match timeout(self.stall_limit(), compared).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(self.record_stall(frontier)),
        }
    }

    /// Runs a copy, and polls the accounts meanwhile if they authorize forwarded requests.
    pub(super) async fn copy_with_current_accounts(self) -> FollowResult {
        let is_etcd = self.task.source_kind() == Some(crate::SourceKind::Etcd);
        tokio::select! {
            biased;
            copied = self.copy() => copied,
            never = self.poll_accounts(), if is_etcd && self.task.copies_again() => match never {},
        }
    }

    pub(super) async fn poll_accounts(self) -> Infallible {
        loop {
            sleep(POLL_DURING_COPY_EVERY).await;
            let polled = async {
                // Another cluster may have taken the source's address.
                let head = self.source()?.head(self.follower.id()).await?;
                match self.task.has_source_id(&head.id) {
                    true => self.copy_accounts().await,
                    false => Ok(()),
                }
            };
            if let Err(error) = polled.await {
                caucus_metrics::BackgroundTask::Follower.retries(error);
            }
        }
    }

    async fn poll_regularly(self) -> FollowResult<Infallible> {
        self.until_compared().await?;
        let (mut floor, mut retain_at) = (0, Instant::now());
        loop {
            let started = Instant::now();
            let retains = retain_at <= started;
            let problem = match self.poll(&mut floor, retains).await {
                Ok(()) if self.current_at.borrow().elapsed() > BEHIND_MAX => {
                    format!(
                        "the follower is more than {} s behind",
                        BEHIND_MAX.as_secs()
                    )
                }
                Ok(()) => String::new(),
                // The keys continue to be copied.
                Err(
                    error
                    @ (FollowError::Refused(_) | FollowError::Source(SourceError::Refused(_))),
                ) => error.to_string(),
                Err(error) => return Err(error),
            };
            if retains {
                retain_at = started + RETAIN_EVERY;
            }
            let (busy, now_ms) = (started.elapsed(), self.follower.now_ms());
            if self.follower.state().problem != problem {
                self.update(|state| state.set_problem(problem.clone(), now_ms))
                    .await?;
            }
            sleep(POLL_EVERY.max(busy * PAUSE_FACTOR).min(6 * BEHIND_MAX)).await;
        }
    }

    async fn poll(self, floor: &mut u64, retains: bool) -> FollowResult {
        let (source, head) = (self.source()?, self.head().await?);
        self.follower
            .lift_old_fences(&*source, self.task, &head)
            .await?;
        let frontier = self.frontier().await;
        if retains {
            source.retain(self.follower.id(), Some(frontier)).await?;
        }
        // A successor that release 0.4.0 has promoted reports the start of its copy as its floor.
        let known = self.follower.current_accounts().await?;
        let shared = known.accounts().following().shared_floor(head.floor);
        let wanted = shared.min(frontier);
        if wanted > *floor {
            let router = &self.follower.router;
            let raised = router.raise_floor(Revision(wanted), false, deadline());
            raised.await.or_else(Error::unless_compacted)?;
            *floor = wanted;
        }
        self.copy_metadata().await?;
        head.standing.staleness().map_or(Ok(()), refused)
    }
}
