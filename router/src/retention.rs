//! The retention policy of automatic compaction.

use std::time::Duration;

use caucus_api::holds::HoldReport;
use caucus_ring::Revision;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::timeline::{AgeLookup, Timeline};

/// The maximum interval between compaction checks, which also sample the current revision.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The number of checks per retention period. History may be retained for one interval longer than configured.
const CHECKS_PER_PERIOD: u32 = 20;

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

    pub(crate) fn turn(&self) -> Duration {
        let turn = match self.age.is_zero() {
            true => INTERVAL_MAX / CHECKS_PER_PERIOD,
            false => self.age / CHECKS_PER_PERIOD,
        };
        turn.clamp(INTERVAL_MIN, INTERVAL_MAX)
    }

    /// Records the newest revision, and returns the revision up to which history may be compacted. `aged` is a revision
    /// that is old enough by the retention clock.
    pub(crate) fn due(
        &self,
        timeline: &Timeline,
        aged: Revision,
        now: Instant,
        newest: Revision,
    ) -> Option<Revision> {
        let by_count =
            (self.revisions > 0).then(|| Revision(newest.0.saturating_sub(self.revisions)));
        let by_age = (!self.age.is_zero()).then(|| {
            timeline.record(now, newest);
            match timeline.lookup(now, self.age) {
                AgeLookup::Found { revision, .. } => revision.max(aged),
                AgeLookup::Unknown { .. } => aged,
            }
        });
        let due = by_count.into_iter().chain(by_age).min();
        due.filter(|due| due.0 > 0)
    }
}

/// The state of automatic compaction on this node.
#[derive(Default)]
pub(crate) struct AutoCompaction {
    pub(crate) keeps: Retention,
    pub(crate) paused_until: Option<Instant>,
    /// The revision up to which the retention policy needs no history.
    pub(crate) due: Revision,
    pub(crate) reports: Option<mpsc::Sender<HoldReport>>,
}

impl AutoCompaction {
    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    pub(crate) fn revisions_kept(&self, now: Instant) -> Option<u64> {
        let is_by_count = self.keeps.revisions > 0 && self.keeps.age.is_zero();
        (is_by_count && !self.is_paused(now)).then_some(self.keeps.revisions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns [`Retention::due`] bound to a new timeline.
    fn retention(revisions: u64, age: u64) -> impl Fn(Instant, Revision) -> Option<Revision> {
        let (age, timeline) = (Duration::from_secs(age), Timeline::default());
        move |now, newest| Retention { revisions, age }.due(&timeline, Revision(0), now, newest)
    }

    #[test]
    fn only_an_active_limit_by_count_threatens_an_undo() {
        let (now, hour) = (Instant::now(), Duration::from_secs(3600));
        let kept = |revisions, age, paused_until| {
            let keeps = Retention { revisions, age };
            AutoCompaction {
                keeps,
                paused_until,
                ..AutoCompaction::default()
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
    fn a_restarted_node_uses_the_retention_clock() {
        let (age, now) = (Duration::from_secs(60), Instant::now());
        for (revisions, expected) in [(0, 450), (100, 400)] {
            let keeps = Retention { revisions, age };
            let due = keeps.due(&Timeline::default(), Revision(450), now, Revision(500));
            assert_eq!(due, Some(Revision(expected)));
        }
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
