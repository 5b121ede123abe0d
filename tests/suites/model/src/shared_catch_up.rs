//! Model `shared_catch_up`: two watches of different keys share the history reads of one lane, while their follower advances.
//!
//! A watch opens at any revision. A read starts at any waiting watch, and its page ends at any revision. Meanwhile, the
//! follower keeps the watch's live events in a backlog, which may overflow. A consumer's queue may be full at any time.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::{TransitionSystem, steps};
use crate::revisions::{REWOUND, SKIPPED, UNEXPECTED, WatchConsumer, between, only};

const ENDED: &str = "a watch ends as compacted although its history exists";
const LAST: u8 = 3;
/// The revisions that change the keys of each watch.
const CHANGES: [u8; 2] = [0b1010, 0b1100];

/// The rules that a case can remove.
#[derive(Clone, Copy, Debug, PartialEq)]
enum CatchUpRule {
    ExcludesOlderWatches,
    ExcludesLateArrivals,
    FiltersByKeys,
    FiltersByPosition,
    KeepsWatchBeyondPage,
    EndsOnlyCompacted,
    ReachesBacklog,
    FiltersBacklog,
    DropsWholeBacklog,
}

#[derive(Clone, Copy, Debug)]
struct SharedCatchUp {
    without: Option<CatchUpRule>,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum CatchUpPhase {
    #[default]
    Closed,
    Promoting,
    /// The watch waits for the history up to a revision.
    Waiting(u8),
    Synced,
    Ended,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct LaneWatch {
    phase: CatchUpPhase,
    consumer: WatchConsumer,
    /// Whether the running read includes the watch's keys.
    is_batched: bool,
    /// The revision after which the backlog starts, and its events.
    backlog: Option<(u8, u8)>,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct CatchUpState {
    follower: u8,
    compacted: u8,
    /// The bounds of the running read.
    read: Option<(u8, u8)>,
    watches: [LaneWatch; 2],
}

impl LaneWatch {
    fn awaited(&self) -> Option<u8> {
        let CatchUpPhase::Waiting(through) = self.phase else {
            return None;
        };
        Some(through)
    }
}

impl CatchUpState {
    fn advance_follower(&mut self) {
        self.follower += 1;
        for (watch, changes) in self.watches.iter_mut().zip(CHANGES) {
            let events = changes & only(self.follower);
            if let Some((_, backlog)) = &mut watch.backlog {
                *backlog |= events;
            } else if watch.phase == CatchUpPhase::Synced && watch.consumer.position < self.follower
            {
                watch.consumer.receive(events, self.follower, changes);
            }
        }
    }
}

impl SharedCatchUp {
    fn has(&self, rule: CatchUpRule) -> bool {
        self.without != Some(rule)
    }

    fn promote(&self, watch: &mut LaneWatch, follower: u8, changes: u8) {
        let at = watch.consumer.position;
        let (after, mut events) = *watch.backlog.get_or_insert((follower, 0));
        if at < after && self.has(CatchUpRule::ReachesBacklog) {
            watch.phase = CatchUpPhase::Waiting(after);
            return;
        }
        if self.has(CatchUpRule::FiltersBacklog) {
            events &= between(at, LAST);
        }
        watch.consumer.receive(events, follower.max(at), changes);
        (watch.phase, watch.backlog) = (CatchUpPhase::Synced, None);
    }

    fn start_read(&self, s: &mut CatchUpState, after: u8) {
        let through = s.watches.iter().filter_map(LaneWatch::awaited).max();
        s.read = through.map(|through| (after, through));
        for watch in s.watches.iter_mut().filter(|it| it.awaited().is_some()) {
            watch.is_batched =
                watch.consumer.position >= after || !self.has(CatchUpRule::ExcludesOlderWatches);
        }
    }

    fn take_page(&self, s: &mut CatchUpState, after: u8, end: u8) {
        let pages =
            [0, 1].map(|w| u8::from(s.watches[w].is_batched) * (CHANGES[w] & between(after, end)));
        s.read = None;
        for (w, watch) in s.watches.iter_mut().enumerate() {
            let at = watch.consumer.position;
            let joins_late = !self.has(CatchUpRule::ExcludesLateArrivals)
                && watch.awaited().is_some()
                && at >= after;
            let is_served = std::mem::take(&mut watch.is_batched) || joins_late;
            if !is_served || at >= end && self.has(CatchUpRule::KeepsWatchBeyondPage) {
                continue;
            }
            let mut events = pages[w];
            if !self.has(CatchUpRule::FiltersByKeys) {
                events |= pages[1 - w];
            }
            if self.has(CatchUpRule::FiltersByPosition) {
                events &= between(at, LAST);
            }
            watch.consumer.receive(events, end, CHANGES[w]);
            if events != 0 || watch.awaited() <= Some(end) {
                watch.phase = CatchUpPhase::Promoting;
            }
        }
    }

    fn fail_read(&self, s: &mut CatchUpState, after: u8) {
        s.read = None;
        for watch in s.watches.iter_mut().filter(|it| it.awaited().is_some()) {
            watch.is_batched = false;
            if watch.consumer.position <= after || !self.has(CatchUpRule::EndsOnlyCompacted) {
                (watch.phase, watch.backlog) = (CatchUpPhase::Ended, None);
            }
        }
    }
}

impl TransitionSystem for SharedCatchUp {
    type State = CatchUpState;
    /// A step with its watch or revision.
    type Action = (&'static str, u8);

    fn init(&self) -> CatchUpState {
        CatchUpState::default()
    }

    fn next(&self, s: &CatchUpState, out: &mut Vec<(Self::Action, CatchUpState)>) {
        use CatchUpPhase::*;
        let mut step = steps(s, out);
        step(
            s.follower < LAST,
            ("follow to", s.follower + 1),
            &CatchUpState::advance_follower,
        );
        step(
            s.compacted == 0 && s.follower > 0,
            ("compact to", 1),
            &|it| it.compacted = 1,
        );
        for (id, watch) in (0u8..).zip(s.watches) {
            let (w, at) = (usize::from(id), watch.consumer.position);
            for after in 0..LAST {
                let action = ["open watch 0 after", "open watch 1 after"][w];
                step(watch.phase == Closed, (action, after), &|it| {
                    (it.watches[w].phase, it.watches[w].consumer.position) = (Promoting, after);
                });
            }
            step(watch.phase == Promoting, ("promote watch", id), &|it| {
                self.promote(&mut it.watches[w], s.follower, CHANGES[w]);
            });
            step(
                watch.phase == Synced && at < LAST,
                ("demote watch", id),
                &|it| it.watches[w].phase = Promoting,
            );
            if let Some((after, events)) = watch.backlog {
                let rest = (!self.has(CatchUpRule::DropsWholeBacklog)).then_some((after, 0));
                step(events != 0, ("drop the backlog of watch", id), &|it| {
                    it.watches[w].backlog = rest
                });
            }
            let may_read = s.read.is_none() && watch.awaited().is_some();
            step(may_read, ("read after", at), &|it| self.start_read(it, at));
        }
        if let Some((after, through)) = s.read {
            step(after < s.compacted, ("fail after", after), &|it| {
                self.fail_read(it, after)
            });
            // The leader may have read the page before the compaction.
            for end in after + 1..=through {
                step(true, ("take a page up to", end), &|it| {
                    self.take_page(it, after, end)
                });
            }
        }
    }

    fn violation(&self, s: &CatchUpState) -> Option<&'static str> {
        s.watches.iter().find_map(|it| {
            let ends_early = it.phase == CatchUpPhase::Ended && it.consumer.position >= s.compacted;
            it.consumer.violation.or(ends_early.then_some(ENDED))
        })
    }

    fn terminal(&self, s: &CatchUpState) -> Option<&'static str> {
        let is_behind =
            |it: &LaneWatch| it.phase != CatchUpPhase::Ended && it.consumer.position < LAST;
        s.watches
            .iter()
            .any(is_behind)
            .then_some("a watch never catches up")
    }
}

/// Returns the cases of model `shared_catch_up`.
pub(crate) fn cases() -> Vec<ModelCase> {
    use CatchUpRule::*;
    let without = |rule| SharedCatchUp {
        without: Some(rule),
    };
    cases! {
        "AF correct: a shared catch-up": Holds, SharedCatchUp { without: None };
        "AF wrong: a page serves a watch below its start": Fails(SKIPPED), without(ExcludesOlderWatches);
        "AF wrong: a page serves a watch that arrived during the read": Fails(SKIPPED), without(ExcludesLateArrivals);
        "AF wrong: a watch receives the events of the whole batch": Fails(UNEXPECTED), without(FiltersByKeys);
        "AF wrong: a watch receives its events from the start of the page": Fails(UNEXPECTED), without(FiltersByPosition);
        "AF wrong: a page serves a watch beyond its end": Fails(REWOUND), without(KeepsWatchBeyondPage);
        "AF wrong: a compaction ends the whole batch": Fails(ENDED), without(EndsOnlyCompacted);
        "AF wrong: a watch is synced before it reaches its backlog": Fails(SKIPPED), without(ReachesBacklog);
        "AF wrong: a watch receives its whole backlog": Fails(UNEXPECTED), without(FiltersBacklog);
        "AF wrong: a backlog keeps its start after an overflow": Fails(SKIPPED), without(DropsWholeBacklog);
    }
}
