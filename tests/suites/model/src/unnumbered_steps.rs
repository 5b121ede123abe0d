//! Model `unnumbered_steps`: a participant applies Prepare and Commit without revisions of their own.
//!
//! One transaction writes a key in the participant, and a delayed duplicate of its Prepare and Commit may arrive at any
//! time. A single write to that key and a snapshot read of it run concurrently. The key's revisions must increase, and the
//! snapshot must contain every change up to its revision.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const DECREASED: &str = "the revisions of the key do not increase";
const MISSED: &str = "a change appears below the revision of a snapshot";

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct UnnumberedSteps {
    /// Whether the commit revision is requested only after the vote.
    waits_for_vote: bool,
    /// Whether a Prepare records the group's highest revision as its floor.
    has_floor: bool,
    /// Whether a Commit raises the group's highest revision.
    commit_raises_highest: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct ParticipantState {
    granted: u8,
    highest: u8,
    key_revision: u8,
    /// The floor of the prepared attempt, which locks the key.
    floor: Option<u8>,
    prepares: u8,
    commit_revision: Option<u8>,
    /// The revision of the single write while it is in flight.
    write: Option<u8>,
    is_write_sent: bool,
    /// The revision of the snapshot, and whether it was read.
    snapshot: Option<(u8, bool)>,
    violation: Option<&'static str>,
}

impl ParticipantState {
    fn grant(&mut self) -> u8 {
        self.granted += 1;
        self.granted
    }

    fn change_key(&mut self, revision: u8) {
        if revision <= self.key_revision {
            self.violation = Some(DECREASED);
        } else if matches!(self.snapshot, Some((at, true)) if revision <= at) {
            self.violation = Some(MISSED);
        }
        self.key_revision = revision;
    }
}

impl TransitionSystem for UnnumberedSteps {
    type State = ParticipantState;
    type Action = &'static str;

    fn init(&self) -> ParticipantState {
        ParticipantState::default()
    }

    fn next(&self, s: &ParticipantState, out: &mut Vec<(&'static str, ParticipantState)>) {
        let mut step = |is_enabled: bool, action, change: &dyn Fn(&mut ParticipantState)| {
            let mut next = *s;
            change(&mut next);
            out.extend(is_enabled.then_some((action, next)));
        };
        step(s.floor.is_none() && s.prepares < 2, "prepare", &|it| {
            it.floor = Some(if self.has_floor { s.highest } else { 0 });
            it.prepares += 1;
        });
        let may_decide = s.prepares > 0 || !self.waits_for_vote;
        step(may_decide && s.commit_revision.is_none(), "decide", &|it| {
            it.commit_revision = Some(it.grant());
        });
        if let (Some(floor), Some(revision)) = (s.floor, s.commit_revision) {
            step(true, "commit", &|it| {
                it.floor = None;
                if revision > floor {
                    it.change_key(revision);
                }
                if self.commit_raises_highest {
                    it.highest = s.highest.max(revision);
                }
            });
        }
        step(!s.is_write_sent, "grant the write", &|it| {
            (it.write, it.is_write_sent) = (Some(it.grant()), true);
        });
        if let Some(revision) = s.write {
            step(true, "apply or reject the write", &|it| {
                it.write = None;
                if s.floor.is_none() && revision > s.highest {
                    it.change_key(revision);
                    it.highest = revision;
                }
            });
        }
        step(s.snapshot.is_none(), "start the snapshot", &|it| {
            it.snapshot = Some((s.granted, false));
        });
        if let Some((at, false)) = s.snapshot {
            let is_blocked = s.write.is_some() || s.floor.is_some_and(|floor| at > floor);
            step(!is_blocked, "read", &|it| it.snapshot = Some((at, true)));
        }
    }

    fn violation(&self, s: &ParticipantState) -> Option<&'static str> {
        s.violation
    }

    fn terminal(&self, s: &ParticipantState) -> Option<&'static str> {
        s.floor.map(|_| "the key stays locked")
    }
}

/// Returns the cases of model `unnumbered_steps`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = UnnumberedSteps {
        waits_for_vote: true,
        has_floor: true,
        commit_raises_highest: true,
    };
    cases! {
        "X correct: Prepare and Commit take no revision": Holds, correct;
        "X wrong: the commit revision is requested before the vote": Fails(MISSED), correct, waits_for_vote = false;
        "X wrong: a Prepare without a revision has no floor": Fails(DECREASED), correct, has_floor = false;
        "X wrong: a Commit leaves the highest revision": Fails(DECREASED), correct, commit_raises_highest = false;
    }
}
