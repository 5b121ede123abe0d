//! Tells an unavailable group from a contended lease. One probe per group waits out an outage for all expired leases.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_sync::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A group counts as unavailable while its probe is older than this. A write on a slow quorum takes about 2 s.
const OVERDUE_AFTER: Duration = Duration::from_secs(3);

/// The probes in flight, by group. Each has its start time, and a token that its end cancels.
#[derive(Default)]
pub(super) struct OutageProbes(Mutex<BTreeMap<u32, (Instant, CancellationToken)>>);

impl OutageProbes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, (Instant, CancellationToken)>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Runs a probe in the background, unless the group already has one.
    pub(super) fn start(
        self: &Arc<Self>,
        group: u32,
        probe: impl Future<Output = ()> + Send + 'static,
    ) {
        self.lock().entry(group).or_insert_with(|| {
            let (this, ended) = (self.clone(), CancellationToken::new());
            let guard = ended.clone().drop_guard();
            tokio::spawn(async move {
                probe.await;
                this.lock().remove(&group);
                drop(guard);
            });
            (Instant::now(), ended)
        });
    }

    /// Returns the token of an overdue probe, if one of the groups is unavailable.
    pub(super) fn overdue(&self, groups: &[u32]) -> Option<CancellationToken> {
        let probes = self.lock();
        let mut running = groups.iter().filter_map(|group| probes.get(group));
        let (_, ended) = running.find(|(started, _)| started.elapsed() >= OVERDUE_AFTER)?;
        Some(ended.clone())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_overdue_probe_holds_back_the_leases_of_its_group() {
        let (probes, started) = (Arc::new(OutageProbes::default()), Instant::now());
        probes.start(1, sleep(OVERDUE_AFTER / 2));
        probes.start(2, sleep(5 * OVERDUE_AFTER));
        probes.start(2, std::future::ready(()));
        assert!(probes.overdue(&[1, 2]).is_none());
        sleep(OVERDUE_AFTER).await;
        assert!(probes.overdue(&[1, 3]).is_none());
        probes.overdue(&[1, 2]).unwrap().cancelled().await;
        assert_eq!(started.elapsed().as_secs(), 15);
        assert!(probes.overdue(&[1, 2]).is_none());
    }
}
