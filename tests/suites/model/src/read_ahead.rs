//! Model `read_ahead`: a watch advances beside an undecided transaction, while the group's resolved revision stays held.
//!
//! Each branch of the transaction writes either the watched key or another one. Puts write the watched key while it is
//! unlocked, and a third key at any time. The leader reads a page of applied changes after any revision, together with
//! the locks. The watch's queue may be full. The transaction may stay undecided for ever.

mod merged;

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::{TransitionSystem, steps};
use crate::revisions::{SKIPPED, UNEXPECTED, WatchConsumer, between, only};

const LATE: &str = "a transaction commits below the position of a watch";
const FRONTIER: &str = "a transaction commits below the position of the follower";
const BLOCKED: &str = "a watch waits for an unrelated transaction";
const LAST: u8 = 4;

/// The rules that a case can remove.
#[derive(Clone, Copy, Debug, PartialEq)]
enum ReadAheadRule {
    IgnoresUnrelatedLocks,
    StopsAtFloor,
    ReportsAllBranches,
    ReadsOneView,
    ChecksPageStart,
    FiltersPage,
    RaisesStart,
    KeepsStartIfFull,
    HoldsFollower,
    ResumesAhead,
}

#[derive(Clone, Copy, Debug)]
struct ReadAheadModel {
    without: Option<ReadAheadRule>,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct UndecidedTxn {
    floor: u8,
    /// Whether each branch writes the watched key.
    overlaps: [bool; 2],
    commit: Option<u8>,
    has_lost_coordinator: bool,
}

#[derive(Clone, Copy, Debug, Hash)]
struct PageWithLocks {
    after: u8,
    through: u8,
    events: u8,
    /// The floor of a lock that overlaps the watch.
    floor: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct ReadAheadState {
    granted: u8,
    highest: u8,
    /// The applied revisions that changed the watched key.
    changes: u8,
    txn: Option<UndecidedTxn>,
    is_decided: bool,
    page: Option<PageWithLocks>,
    follower: u8,
    /// The revision up to which the follower drops the watch's events.
    start: u8,
    consumer: WatchConsumer,
}

impl ReadAheadState {
    fn is_locked(&self) -> bool {
        self.txn.is_some_and(|it| it.overlaps.contains(&true))
    }

    fn apply(&mut self, revision: u8, is_watched: bool) {
        (self.granted, self.highest) = (self.granted.max(revision), self.highest.max(revision));
        self.changes |= u8::from(is_watched) * only(revision);
        if revision <= self.follower {
            self.consumer.violation = Some(FRONTIER);
        } else if is_watched && revision <= self.consumer.position {
            self.consumer.violation = Some(LATE);
        }
    }

    fn group_steps(&self, out: &mut Vec<(&'static str, Self)>) {
        let (mut step, next) = (steps(self, out), self.granted + 1);
        step(next <= LAST, "put another key", &|it| it.apply(next, false));
        step(
            next <= LAST && !self.is_locked(),
            "put the watched key",
            &|it| it.apply(next, true),
        );
        for (action, overlaps) in [
            ("prepare other keys", [false, false]),
            ("prepare the watched key in branch 0", [true, false]),
            ("prepare the watched key in branch 1", [false, true]),
        ] {
            step(self.txn.is_none() && !self.is_decided, action, &|it| {
                it.txn = Some(UndecidedTxn {
                    floor: self.highest,
                    overlaps,
                    ..UndecidedTxn::default()
                });
            });
        }
        let Some(txn) = self.txn.filter(|it| !it.has_lost_coordinator) else {
            return;
        };
        step(true, "lose the coordinator", &|it| {
            it.txn = Some(UndecidedTxn {
                has_lost_coordinator: true,
                ..txn
            })
        });
        step(true, "abort", &|it| (it.txn, it.is_decided) = (None, true));
        let Some(revision) = txn.commit else {
            return step(next <= LAST, "grant the commit revision", &|it| {
                (it.granted, it.txn) = (
                    next,
                    Some(UndecidedTxn {
                        commit: Some(next),
                        ..txn
                    }),
                );
            });
        };
        for (action, is_watched) in ["commit branch 0", "commit branch 1"]
            .into_iter()
            .zip(txn.overlaps)
        {
            step(true, action, &|it| {
                (it.txn, it.is_decided) = (None, true);
                it.apply(revision, is_watched);
            });
        }
    }
}

impl ReadAheadModel {
    fn has(&self, rule: ReadAheadRule) -> bool {
        self.without != Some(rule)
    }

    fn overlapping_floor(&self, s: &ReadAheadState) -> Option<u8> {
        let txn = s.txn.filter(|_| self.has(ReadAheadRule::StopsAtFloor))?;
        let overlaps =
            txn.overlaps[0] || txn.overlaps[1] && self.has(ReadAheadRule::ReportsAllBranches);
        (overlaps || !self.has(ReadAheadRule::IgnoresUnrelatedLocks)).then_some(txn.floor)
    }

    fn take_page(&self, s: &mut ReadAheadState, mut page: PageWithLocks, is_full: bool) {
        if !self.has(ReadAheadRule::ReadsOneView) {
            page.floor = self.overlapping_floor(s);
        }
        let (at, limit) = (
            s.start.max(s.follower),
            page.through.min(page.floor.unwrap_or(LAST)),
        );
        s.page = None;
        if at >= limit || at < page.after && self.has(ReadAheadRule::ChecksPageStart) {
            return;
        }
        if !is_full {
            let after = if self.has(ReadAheadRule::FiltersPage) {
                at
            } else {
                page.after
            };
            s.consumer
                .receive(page.events & between(after, limit), limit, s.changes);
        } else if self.has(ReadAheadRule::KeepsStartIfFull) {
            return;
        }
        if self.has(ReadAheadRule::RaisesStart) {
            s.start = limit;
        }
        if !self.has(ReadAheadRule::HoldsFollower) {
            s.follower = limit;
        }
    }
}

impl TransitionSystem for ReadAheadModel {
    type State = ReadAheadState;
    type Action = &'static str;

    fn init(&self) -> ReadAheadState {
        ReadAheadState::default()
    }

    fn next(&self, s: &ReadAheadState, out: &mut Vec<(&'static str, ReadAheadState)>) {
        s.group_steps(out);
        let mut step = steps(s, out);
        let (at, resolved) = (
            s.start.max(s.follower),
            s.txn.map_or(s.highest, |it| it.floor),
        );
        step(s.follower < resolved, "follow", &|it| {
            it.follower = resolved;
            it.consumer.receive(
                s.changes & between(at, resolved),
                resolved.max(at),
                s.changes,
            );
        });
        let resumed = if self.has(ReadAheadRule::ResumesAhead) {
            at
        } else {
            s.follower
        };
        step(
            resumed != s.start,
            "resume after a demotion or a move",
            &|it| it.start = resumed,
        );
        if let Some(page) = s.page {
            step(true, "take the page", &|it| self.take_page(it, page, false));
            return step(true, "find the queue full", &|it| {
                self.take_page(it, page, true)
            });
        }
        let floor = self.overlapping_floor(s);
        // The reads stop once nothing can change, so that a blocked watch becomes a terminal state.
        let is_final =
            s.txn.is_some_and(|it| it.has_lost_coordinator) && at >= floor.unwrap_or(s.highest);
        for through in resolved + 1..=s.highest {
            for after in s.follower..through {
                let events = s.changes & between(after, through);
                step(!is_final, "read a page", &|it| {
                    it.page = Some(PageWithLocks {
                        after,
                        through,
                        events,
                        floor,
                    })
                });
            }
        }
    }

    fn violation(&self, s: &ReadAheadState) -> Option<&'static str> {
        s.consumer.violation
    }

    fn terminal(&self, s: &ReadAheadState) -> Option<&'static str> {
        (!s.is_locked() && s.consumer.position < s.highest).then_some(BLOCKED)
    }
}

/// Returns the cases of model `read_ahead`.
pub(crate) fn cases() -> Vec<ModelCase> {
    use ReadAheadRule::*;
    let without = |rule| ReadAheadModel {
        without: Some(rule),
    };
    let mut all = cases! {
        "AH correct: a watch beside an undecided transaction": Holds, ReadAheadModel { without: None };
        "AH wrong: every lock holds back the watch": Fails(BLOCKED), without(IgnoresUnrelatedLocks);
        "AH wrong: a watch passes the floor of an overlapping lock": Fails(LATE), without(StopsAtFloor);
        "AH wrong: the locks cover only one branch": Fails(LATE), without(ReportsAllBranches);
        "AH wrong: the locks come from a later view than the page": Fails(SKIPPED), without(ReadsOneView);
        "AH wrong: a page serves a watch below its start": Fails(SKIPPED), without(ChecksPageStart);
        "AH wrong: a watch receives its events from the start of the page": Fails(UNEXPECTED), without(FiltersPage);
        "AH wrong: a page does not raise the watch's start": Fails(UNEXPECTED), without(RaisesStart);
        "AH wrong: a watch with a full queue advances": Fails(SKIPPED), without(KeepsStartIfFull);
        "AH wrong: a page advances the follower": Fails(FRONTIER), without(HoldsFollower);
        "AH wrong: a watch resumes at the follower's position": Fails(UNEXPECTED), without(ResumesAhead);
    };
    all.extend(merged::cases());
    all
}
