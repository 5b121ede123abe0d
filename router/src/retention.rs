//! Automatic compaction and its retention policy.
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

use crate::timeline::{AgeLookup, Timeline};
use crate::{Reason, Router};

/// The maximum interval between compaction checks, which also sample the current revision.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The number of checks per retention period. History may be retained for one interval longer than configured.
const CHECKS_PER_PERIOD: u32 = 20;
/// The timeout of one compaction.
const LIMIT: Duration = Duration::from_secs(30);
/// The time within which every group must respond before a compaction.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which an operator can still undo the partly applied transactions of a group recovery.
const PAUSE_AFTER_RECOVERY: Duration = Duration::from_secs(4 * 3600);

/// The history retention policy. A revision is kept if either limit retains it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retention {
    /// The number of revisions to keep below the latest. 0 disables this limit.
    pub revisions: u64,
    /// How long superseded records are kept. Zero disables this limit.
    pub age: Duration,
}

impl Retention {
    /// Returns whether automatic compaction is enabled.
    pub fn is_on(&self) -> bool {
        self.revisions > 0 || !self.age.is_zero()
    }

    fn turn(&self) -> Duration {
        let turn = match self.age.is_zero() {
            true => INTERVAL_MAX / CHECKS_PER_PERIOD,
            false => self.age / CHECKS_PER_PERIOD,
        };
        turn.clamp(INTERVAL_MIN, INTERVAL_MAX)
    }

    /// Records the newest revision, and returns the revision up to which history may be compacted.
    fn due(&self, timeline: &Timeline, now: Instant, newest: Revision) -> Option<Revision> {
        let by_count =
            (self.revisions > 0).then(|| Revision(newest.0.saturating_sub(self.revisions)));
        let by_age = (!self.age.is_zero()).then(|| {
            timeline.record(now, newest);
            match timeline.lookup(now, self.age) {
                AgeLookup::Found { revision, .. } => revision,
                AgeLookup::Unknown { .. } => Revision(0),
            }
        });
        let due = by_count.into_iter().chain(by_age).min();
        due.filter(|due| due.0 > 0)
    }
}

/// The state of automatic compaction on this node.
#[derive(Default)]
pub(crate) struct AutoCompaction {
    keeps: Retention,
    paused_until: Option<Instant>,
}

impl AutoCompaction {
    fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    fn revisions_kept(&self, now: Instant) -> Option<u64> {
        let is_by_count = self.keeps.revisions > 0 && self.keeps.age.is_zero();
        (is_by_count && !self.is_paused(now)).then_some(self.keeps.revisions)
    }
}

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
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns [`Retention::due`] bound to a new timeline.
    fn retention(revisions: u64, age: u64) -> impl Fn(Instant, Revision) -> Option<Revision> {
        let (age, timeline) = (Duration::from_secs(age), Timeline::default());
        move |now, newest| Retention { revisions, age }.due(&timeline, now, newest)
    }

    #[test]
    fn only_an_active_limit_by_count_threatens_an_undo() {
        let (now, hour) = (Instant::now(), Duration::from_secs(3600));
        let kept = |revisions, age, paused_until| {
            let keeps = Retention { revisions, age };
            AutoCompaction {
                keeps,
                paused_until,
            }
            .revisions_kept(now)
        };
        assert_eq!(kept(50, Duration::ZERO, None), Some(50));
        assert_eq!(kept(50, Duration::ZERO, Some(now)), Some(50));
        assert_eq!(kept(50, Duration::ZERO, Some(now + hour)), None);
        assert_eq!(kept(50, hour, None), None);
        assert_eq!(kept(0, Duration::ZERO, None), None);
    }

    #[test]
    fn retention_by_count() {
        let now = Instant::now();
        let due = retention(100, 0);
        assert_eq!(due(now, Revision(100)), None);
        assert_eq!(due(now, Revision(150)), Some(Revision(50)));
    }

    #[test]
    fn retention_by_age_compacts_only_revisions_known_to_be_old() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let due = retention(0, 60);
        assert_eq!(due(at(0), Revision(10)), None);
        assert_eq!(due(at(40), Revision(20)), None);
        assert_eq!(due(at(60), Revision(30)), Some(Revision(10)));
        assert_eq!(due(at(99), Revision(40)), Some(Revision(10)));
        assert_eq!(due(at(100), Revision(50)), Some(Revision(20)));
    }

    #[test]
    fn history_is_kept_if_either_limit_retains_it() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let due = retention(100, 60);
        assert_eq!(due(at(0), Revision(500)), None);
        assert_eq!(due(at(60), Revision(550)), Some(Revision(450)));
        assert_eq!(due(at(61), Revision(900)), Some(Revision(500)));
    }
}
