//! Automatic compaction and its retention policy.
//!
//! As in etcd, it is disabled unless a limit is set. Only the node that leads the placement group compacts. The other
//! nodes sample revisions too, so that the next leader knows their age.

use std::time::Duration;

use caucus_ring::{NodeId, Revision};
use futures::future::BoxFuture;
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
/// Writes cannot use this many revisions between two checks, so such a jump is the skip of a group recovery.
const SKIP_MIN: u64 = 1 << 39;
/// The time for which an operator can still undo the partly applied transactions of a group recovery.
const PAUSE_AFTER_SKIP: Duration = Duration::from_secs(4 * 3600);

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

/// Detects a skip of revisions, after which retention by count would discard all earlier history at once.
#[derive(Default)]
struct SkipGuard {
    last: Option<Revision>,
    skipped_at: Option<Instant>,
}

impl SkipGuard {
    /// Records the newest revision, and returns whether compaction must pause.
    fn pauses(&mut self, now: Instant, newest: Revision) -> bool {
        let last = self.last.replace(newest).unwrap_or(newest);
        if newest.0.saturating_sub(last.0) >= SKIP_MIN {
            self.skipped_at = Some(now);
        }
        self.skipped_at
            .is_some_and(|skipped_at| now < skipped_at + PAUSE_AFTER_SKIP)
    }
}

impl Router {
    /// Compacts according to `keeps` while this node leads the placement group. Runs until the future is dropped.
    pub fn compact_by(self, keeps: Retention, own: NodeId) -> BoxFuture<'static, ()> {
        Box::pin(self.compact_all(keeps, own))
    }

    async fn compact_all(self, keeps: Retention, own: NodeId) {
        let (mut done, mut guard) = (Revision(0), SkipGuard::default());
        loop {
            sleep(keeps.turn()).await;
            let deadline = Instant::now() + LIMIT;
            let Ok(newest) = self.granted(deadline).await else {
                continue;
            };
            // With an age limit, the age protects the history.
            if keeps.age.is_zero() && guard.pauses(Instant::now(), newest) {
                continue;
            }
            let due = keeps.due(&self.shared.granted.timeline, Instant::now(), newest);
            let Some(due) = due.filter(|due| *due > done) else {
                continue;
            };
            if self.placement_facts().leader != u64::from(own.0) {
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
    fn compaction_pauses_after_a_skip_of_revisions() {
        let (now, mut guard) = (Instant::now(), SkipGuard::default());
        assert!(!guard.pauses(now, Revision(1 << 41)));
        assert!(!guard.pauses(now, Revision((1 << 41) + 1_000_000_000)));
        assert!(guard.pauses(now, Revision(1 << 42)));
        assert!(guard.pauses(now + PAUSE_AFTER_SKIP / 2, Revision(1 << 42)));
        assert!(!guard.pauses(now + PAUSE_AFTER_SKIP, Revision(1 << 42)));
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
