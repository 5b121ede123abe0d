//! Automatic compaction, and the samples of revisions that compaction by age needs.
//!
//! As in etcd, it is disabled unless a limit is set. Only the node that leads the placement group compacts. The other
//! nodes sample revisions too, so that the next leader knows their age.
//!
//! A recovery needs the history of all groups since the loss of a quorum. Compaction therefore pauses while a group is
//! unavailable, and for some hours after a group recovery.

use std::collections::BTreeSet;
use std::sync::MutexGuard;
use std::time::Duration;

use caucus_ring::{NodeId, Revision};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::retention::{AutoCompaction, Retention};
use crate::timeline::AgeLookup;
use crate::{Error, Reason, Router};

/// The timeout of one compaction.
const LIMIT: Duration = Duration::from_secs(30);
/// The time within which every group must respond before a compaction.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which an operator can still undo the partly applied transactions of a group recovery.
const PAUSE_AFTER_RECOVERY: Duration = Duration::from_secs(4 * 3600);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Router {
    /// Compacts according to `keeps` while this node leads the placement group. A change of `lost_nodes` signals a group
    /// recovery. Runs until the future is dropped.
    pub fn compact_by(
        self,
        keeps: Retention,
        own: NodeId,
        mut lost_nodes: watch::Receiver<BTreeSet<u32>>,
    ) -> BoxFuture<'static, ()> {
        self.auto_compaction().keeps = keeps;
        Box::pin(async move {
            let pause_after_recoveries = async {
                while lost_nodes.changed().await.is_ok() {
                    self.auto_compaction().paused_until =
                        Some(Instant::now() + PAUSE_AFTER_RECOVERY);
                }
            };
            tokio::join!(pause_after_recoveries, self.compact_all(keeps, own));
        })
    }

    /// Returns the number of revisions that automatic compaction keeps, if new writes alone can make it discard history.
    pub fn revisions_kept(&self) -> Option<u64> {
        self.auto_compaction().revisions_kept(Instant::now())
    }

    fn auto_compaction(&self) -> MutexGuard<'_, AutoCompaction> {
        let state = self.shared.auto_compaction.lock();
        state.expect("the mutex is not poisoned")
    }

    async fn compact_all(&self, keeps: Retention, own: NodeId) {
        let mut done = Revision(0);
        loop {
            sleep(keeps.turn()).await;
            let deadline = Instant::now() + LIMIT;
            let Ok(newest) = self.granted(deadline).await else {
                continue;
            };
            let due = keeps.due(&self.shared.granted.timeline, Instant::now(), newest);
            let Some(due) = due.filter(|due| *due > done) else {
                continue;
            };
            if self.placement_facts().leader != u64::from(own.0) {
                continue;
            }
            if let Err(group) = self
                .probe_active_groups(Instant::now() + PROBE_TIMEOUT)
                .await
            {
                tracing::warn!(%group, "compaction is paused while a group is unavailable");
                continue;
            }
            // The probes can outlast the start of a recovery, so this check follows them.
            if self.auto_compaction().is_paused(Instant::now()) {
                continue;
            }
            match self.compact(due, deadline).await {
                Ok(()) => tracing::info!(revision = due.0, "compacted"),
                // Already compacted, manually or by the previous leader.
                Err(error) if matches!(error.reason, Reason::Compacted { .. }) => {}
                Err(error) => {
                    tracing::warn!(%error, revision = due.0, "compaction failed; will retry");
                    continue;
                }
            }
            done = due;
        }
    }

    /// Takes the samples for [`Router::revision_at_age`]. Runs until the future is dropped.
    pub async fn sample_revisions(self) {
        loop {
            // `granted` would raise the lowest revision of this router's reads as a side effect.
            match self.last_granted(Instant::now() + SAMPLE_INTERVAL).await {
                Ok(last) => {
                    let revision = Revision(last.revision);
                    self.shared
                        .granted
                        .timeline
                        .record(Instant::now(), revision);
                    sleep(SAMPLE_INTERVAL).await;
                }
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Returns the latest revision known to have been granted at least `age` ago. The call also takes a sample.
    pub async fn revision_at_age(
        &self,
        age: Duration,
        deadline: Instant,
    ) -> Result<AgeLookup, Error> {
        let revision = self.granted(deadline).await?;
        let (timeline, now) = (&self.shared.granted.timeline, Instant::now());
        timeline.record(now, revision);
        Ok(timeline.lookup(now, age))
    }
}
