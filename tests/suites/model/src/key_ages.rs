//! Model `key_ages`: the age of one idempotency record, through leader changes and a move to a group with another clock.
//!
//! Each group stores its time in the log. A leader continues from the stored time at the rate of real time, and logs a
//! tick after each unit. The record is written in group 0 at real time 0.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const EARLY: &str = "a record expires within its window";
const LATE: &str = "a record outlives its window by more than one tick for each disruption";
const WINDOW: i8 = 4;
const LEADER_CHANGES_MAX: i8 = 2;

/// The timestamp that a moved record receives.
#[derive(Clone, Copy, Debug)]
enum MovedStamp {
    SameAge,
    TargetTime,
    SourceStamp,
}

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct AgeRules {
    /// Whether an entry without a new record stores the time.
    stores_time: bool,
    moved: MovedStamp,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct AgeState {
    real: i8,
    /// The stored time of each group, and the clock of its leader.
    stored: [i8; 2],
    clocks: [i8; 2],
    is_tick_due: bool,
    owner: usize,
    stamp: i8,
    is_expired: bool,
    leader_changes: i8,
}

impl TransitionSystem for AgeRules {
    type State = AgeState;
    type Action = &'static str;

    fn init(&self) -> AgeState {
        AgeState {
            stored: [0, 2],
            clocks: [0, 2],
            ..AgeState::default()
        }
    }

    fn next(&self, s: &AgeState, out: &mut Vec<(&'static str, AgeState)>) {
        let mut step = |is_enabled: bool, action, change: &dyn Fn(&mut AgeState)| {
            let mut next = *s;
            change(&mut next);
            out.extend((is_enabled && !s.is_expired).then_some((action, next)));
        };
        step(!s.is_tick_due, "wait", &|it| {
            (it.real, it.is_tick_due) = (s.real + 1, true);
            it.clocks = s.clocks.map(|time| time + 1);
        });
        step(s.is_tick_due, "tick", &|it| {
            it.is_tick_due = false;
            it.is_expired = s.stamp < s.clocks[s.owner] - WINDOW;
            if self.stores_time {
                it.stored[s.owner] = s.clocks[s.owner];
            }
        });
        for group in 0..2 {
            step(
                s.leader_changes < LEADER_CHANGES_MAX,
                "change a leader",
                &|it| {
                    it.clocks[group] = s.stored[group];
                    it.leader_changes += 1;
                },
            );
        }
        step(s.owner == 0, "move", &|it| {
            (it.owner, it.stored[1]) = (1, s.clocks[1]);
            it.stamp = match self.moved {
                MovedStamp::SameAge => s.clocks[1] - (s.stored[0] - s.stamp),
                MovedStamp::TargetTime => s.clocks[1],
                MovedStamp::SourceStamp => s.stamp,
            };
        });
    }

    fn violation(&self, s: &AgeState) -> Option<&'static str> {
        let is_late = s.real > WINDOW + 1 + s.leader_changes + s.owner as i8;
        (s.is_expired && s.real <= WINDOW)
            .then_some(EARLY)
            .or(is_late.then_some(LATE))
    }

    fn terminal(&self, s: &AgeState) -> Option<&'static str> {
        (!s.is_expired).then_some(LATE)
    }
}

/// Returns the cases of model `key_ages`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = AgeRules {
        stores_time: true,
        moved: MovedStamp::SameAge,
    };
    cases! {
        "H2 correct: a record keeps its age": Holds, correct;
        "H2 wrong: a leader continues from the newest record": Fails(LATE), correct, stores_time = false;
        "H2 wrong: a moved record is as good as new": Fails(LATE), correct, moved = MovedStamp::TargetTime;
        "H2 wrong: a moved record keeps its timestamp": Fails(EARLY), correct, moved = MovedStamp::SourceStamp;
    }
}
