//! Compaction without being asked: how much of the past is kept.
//!
//! Off unless one of its limits is set, as in etcd. One node acts, the one that leads the placement group;
//! the others follow, so that whoever leads next knows how old revisions are.

use std::time::Duration;

use caucus_ring::{NodeId, Revision};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::timeline::{AgeLookup, Timeline};
use crate::{Reason, Router};

/// Between two looks, and between two samples of the age.
const TURN_MAX: Duration = Duration::from_secs(60);
const TURN_MIN: Duration = Duration::from_secs(1);
/// Looks in the time that is kept: so much more may be kept than asked for.
const TURNS: u32 = 20;
/// One compaction.
const LIMIT: Duration = Duration::from_secs(30);

/// The part of the past that is kept: what either limit keeps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retention {
    /// So many revisions below the newest; 0: no limit of this kind.
    pub revisions: u64,
    /// Records that were replaced within this time; zero: no limit of this kind.
    pub age: Duration,
}

impl Retention {
    /// Whether anything is to be compacted at all.
    pub fn is_on(&self) -> bool {
        self.revisions > 0 || !self.age.is_zero()
    }

    fn turn(&self) -> Duration {
        let turn = match self.age.is_zero() {
            true => TURN_MAX / TURNS,
            false => self.age / TURNS,
        };
        turn.clamp(TURN_MIN, TURN_MAX)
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

impl Router {
    /// Compacts as `keeps` says while this node leads the placement group; runs until it is dropped.
    pub fn compact_by(self, keeps: Retention, own: NodeId) -> BoxFuture<'static, ()> {
        Box::pin(self.compact_all(keeps, own))
    }

    async fn compact_all(self, keeps: Retention, own: NodeId) {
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
            match self.compact(due, deadline).await {
                Ok(()) => tracing::info!(revision = due.0, "compacted"),
                // By hand, or by the leader before.
                Err(error) if matches!(error.reason, Reason::Compacted { .. }) => {}
                Err(error) => {
                    tracing::warn!(%error, revision = due.0, "compaction is tried again");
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

    /// [`Retention::due`] on a timeline of its own.
    fn retention(revisions: u64, age: u64) -> impl Fn(Instant, Revision) -> Option<Revision> {
        let (age, timeline) = (Duration::from_secs(age), Timeline::default());
        move |now, newest| Retention { revisions, age }.due(&timeline, now, newest)
    }

    #[test]
    fn by_count() {
        let now = Instant::now();
        let due = retention(100, 0);
        assert_eq!(due(now, Revision(100)), None);
        assert_eq!(due(now, Revision(150)), Some(Revision(50)));
    }

    #[test]
    fn by_age_what_is_known_to_be_old_goes() {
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
    fn of_two_limits_each_keeps() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let due = retention(100, 60);
        assert_eq!(due(at(0), Revision(500)), None);
        assert_eq!(due(at(60), Revision(550)), Some(Revision(450)));
        assert_eq!(due(at(61), Revision(900)), Some(Revision(500)));
    }
}
