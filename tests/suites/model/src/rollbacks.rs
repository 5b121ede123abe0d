//! Model `rollbacks`, the catalog's part: the rollback of a removal, and the retirement of a group that has not started.
//!
//! Raft is reduced to its outcome: only the current leader changes the membership. A deposed leader keeps its old view, maps
//! arrive late, and so do reports to the catalog.

use crate::case::Expected::*;
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const TERMS: u8 = 4;

/// The protocol variants of the removal of voter C, which the catalog may roll back.
#[derive(Clone, Copy, Debug)]
struct RemovalRollback {
    /// Whether a leader confirms its leadership before it reports a change as complete.
    confirms: bool,
    /// Whether a leader takes a step only in the term of its check.
    same_term: bool,
}

/// The membership as a leader sees it.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct SeenMembership {
    term: u8,
    /// The number of changes so far. C is a voter while it is even.
    version: u8,
}

impl SeenMembership {
    fn has_c(self) -> bool {
        self.version.is_multiple_of(2)
    }
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct RollbackLeader {
    seen: SeenMembership,
    knows_rollback: bool,
    /// The membership from which the catalog has approved a step.
    approved: Option<SeenMembership>,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct RollbackState {
    /// Two replicas lead in turn.
    leaders: [RollbackLeader; 2],
    current: usize,
    is_rolled_back: bool,
    /// Whether a leader has reported the removal, and the rollback, as complete.
    reports: [bool; 2],
    has_ended: bool,
}

type RollbackSteps = Vec<((&'static str, usize), RollbackState)>;

impl RemovalRollback {
    fn lead(&self, s: &RollbackState, id: usize, out: &mut RollbackSteps) {
        let (leader, mut n) = (s.leaders[id], *s);
        if let Some(approved) = leader.approved {
            n.leaders[id].approved = None;
            if id == s.current
                && approved.version == leader.seen.version
                && (approved.term == leader.seen.term || !self.same_term)
            {
                n.leaders[id].seen.version += 1;
            }
            out.push((("change the voters", id), n));
        } else if leader.seen.has_c() == leader.knows_rollback {
            n.reports[usize::from(leader.knows_rollback)] |= id == s.current || !self.confirms;
            out.push((("report", id), n));
        } else if leader.knows_rollback == s.is_rolled_back && !s.has_ended {
            n.leaders[id].approved = Some(leader.seen);
            out.push((("check with the catalog", id), n));
        }
        let mut n = *s;
        n.leaders[id].knows_rollback = s.is_rolled_back;
        out.push((("receive the map", id), n));
    }
}

impl TransitionSystem for RemovalRollback {
    type State = RollbackState;
    type Action = (&'static str, usize);

    fn init(&self) -> RollbackState {
        let mut s = RollbackState::default();
        s.leaders[0].seen.term = 1;
        s
    }

    fn next(&self, s: &RollbackState, out: &mut RollbackSteps) {
        (0..2).for_each(|id| self.lead(s, id, out));
        let seen = s.leaders[s.current].seen;
        if seen.term < TERMS {
            let mut n = *s;
            n.current = 1 - s.current;
            n.leaders[n.current].seen = SeenMembership {
                term: seen.term + 1,
                ..seen
            };
            out.push((("elect", n.current), n));
        }
        if !s.has_ended {
            let has_ended = s.reports[usize::from(s.is_rolled_back)];
            out.push((("end", 0), RollbackState { has_ended, ..*s }));
            out.push((
                ("roll back", 0),
                RollbackState {
                    is_rolled_back: true,
                    ..*s
                },
            ));
        }
    }

    fn violation(&self, s: &RollbackState) -> Option<&'static str> {
        let differs = s.leaders[s.current].seen.has_c() != s.is_rolled_back;
        (s.has_ended && differs).then_some("the catalog and the group disagree on the voters")
    }

    fn terminal(&self, _: &RollbackState) -> Option<&'static str> {
        None
    }
}

/// The protocol variants of the controller's retirement of a group, which does not ask the group.
#[derive(Clone, Copy, Debug)]
struct GroupDiscard {
    only_unstarted: bool,
    same_epoch: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct DiscardState {
    /// At 1 the group has started, and at 2 it owns keys. At 3 the keys have left, but a transaction's decision remains.
    epoch: u8,
    /// The epoch at which the controller has proposed the retirement.
    proposed: Option<u8>,
    is_retired: bool,
}

impl TransitionSystem for GroupDiscard {
    type State = DiscardState;
    type Action = &'static str;

    fn init(&self) -> DiscardState {
        DiscardState::default()
    }

    fn next(&self, s: &DiscardState, out: &mut Vec<(&'static str, DiscardState)>) {
        if s.is_retired {
            return;
        }
        if let Some(name) = ["start", "take keys", "give keys away"].get(usize::from(s.epoch)) {
            out.push((
                *name,
                DiscardState {
                    epoch: s.epoch + 1,
                    ..*s
                },
            ));
        }
        if s.epoch == 0 || !self.only_unstarted {
            out.push((
                "propose",
                DiscardState {
                    proposed: Some(s.epoch),
                    ..*s
                },
            ));
        }
        if s.epoch != 2
            && s.proposed
                .is_some_and(|at| at == s.epoch || !self.same_epoch)
        {
            out.push((
                "retire",
                DiscardState {
                    is_retired: true,
                    ..*s
                },
            ));
        }
    }

    fn violation(&self, s: &DiscardState) -> Option<&'static str> {
        (s.is_retired && s.epoch >= 2).then_some("a transaction's decision is deleted")
    }

    fn terminal(&self, _: &DiscardState) -> Option<&'static str> {
        None
    }
}

/// Returns the cases of this part of model `replicas`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let rollback = RemovalRollback {
        confirms: true,
        same_term: true,
    };
    let discard = GroupDiscard {
        only_unstarted: true,
        same_epoch: true,
    };
    cases! {
        "P correct: the catalog rolls a removal back": Holds, rollback;
        "P wrong: a deposed leader ends the rollback": Fails("disagree"), rollback, confirms = false;
        "P wrong: a leader takes a step that it checked in an earlier term": Fails("disagree"), rollback, same_term = false;
        "P correct: the controller discards a group that has not started": Holds, discard;
        "P wrong: the controller discards a group that has started": Fails("decision"), discard, only_unstarted = false;
        "P wrong: a discard ignores its epoch": Fails("decision"), discard, same_epoch = false;
    }
}
