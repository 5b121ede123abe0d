//! Tells an unavailable group from a contended lease. One probe per group waits out an outage for all expired leases.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_sync::Mutex;
use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A group counts as unavailable while its probe is older than this. A write on a slow quorum takes about 2 s.
const OVERDUE_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone)]
struct RunningOutageProbe {
    group: u32,
    started: Instant,
    /// A successful probe cancels this token before `ended`.
    succeeded: CancellationToken,
    ended: CancellationToken,
}

/// The probes in flight, by group.
#[derive(Default)]
pub(super) struct OutageProbes(Mutex<BTreeMap<u32, RunningOutageProbe>>);

impl OutageProbes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, RunningOutageProbe>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Runs a probe in the background, unless the group already has one. The probe returns whether it succeeded.
    pub(super) fn start(
        self: &Arc<Self>,
        group: u32,
        probe: impl Future<Output = bool> + Send + 'static,
    ) {
        self.lock().entry(group).or_insert_with(|| {
            let running = RunningOutageProbe {
                group,
                started: Instant::now(),
                succeeded: CancellationToken::new(),
                ended: CancellationToken::new(),
            };
            let (this, succeeded) = (self.clone(), running.succeeded.clone());
            let guard = running.ended.clone().drop_guard();
            tokio::spawn(async move {
                if probe.await {
                    succeeded.cancel();
                }
                this.lock().remove(&group);
                drop(guard);
            });
            running
        });
    }

    /// Waits for a permit, and for at most one overdue probe per group. Returns `None` if such a probe fails.
    pub(super) async fn admit<'a>(
        &self,
        permits: &'a Semaphore,
        mut groups: Vec<u32>,
    ) -> Result<Option<SemaphorePermit<'a>>, AcquireError> {
        loop {
            let permit = permits.acquire().await?;
            let Some(probe) = self.overdue(&groups) else {
                return Ok(Some(permit));
            };
            drop(permit);
            probe.ended.cancelled().await;
            if !probe.succeeded.is_cancelled() {
                return Ok(None);
            }
            // The probes of several slow groups may overlap without a gap.
            groups.retain(|group| *group != probe.group);
        }
    }

    fn overdue(&self, groups: &[u32]) -> Option<RunningOutageProbe> {
        let probes = self.lock();
        let mut running = groups.iter().filter_map(|group| probes.get(group));
        let overdue = running.find(|probe| probe.started.elapsed() >= OVERDUE_AFTER);
        overdue.cloned()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    async fn probe(seconds: u64, succeeds: bool) -> bool {
        sleep(Duration::from_secs(seconds)).await;
        succeeds
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_overdue_probe_holds_back_the_leases_of_its_group() {
        let (probes, started) = (Arc::new(OutageProbes::default()), Instant::now());
        let permits = Semaphore::new(1);
        probes.start(1, probe(1, true));
        probes.start(2, probe(15, false));
        probes.start(2, probe(0, true));
        assert!(probes.overdue(&[1, 2]).is_none());
        sleep(OVERDUE_AFTER).await;
        assert!(probes.overdue(&[1, 3]).is_none());
        assert!(probes.admit(&permits, vec![1, 2]).await.unwrap().is_none());
        assert_eq!(started.elapsed().as_secs(), 15);
        assert!(probes.overdue(&[1, 2]).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn overlapping_probes_of_slow_groups_do_not_starve_a_lease() {
        let (probes, started) = (Arc::new(OutageProbes::default()), Instant::now());
        let (others, permits) = (probes.clone(), Semaphore::new(1));
        tokio::spawn(async move {
            for round in 0..20 {
                others.start(round % 2, probe(9, true));
                sleep(Duration::from_secs(5)).await;
            }
        });
        sleep(Duration::from_secs(4)).await;
        assert!(probes.admit(&permits, vec![0, 1]).await.unwrap().is_some());
        assert_eq!(started.elapsed().as_secs(), 14);
    }
}
