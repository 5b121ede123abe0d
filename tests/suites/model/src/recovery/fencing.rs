//! Model `recovery::fencing`: the placement group loses a quorum, and two of its replicas survive on nodes 0 and 1. Node 2 joins after the
//! recovery. Each log entry raises the ceiling by one, and its revision is granted at once. The lost quorum keeps running
//! out of reach, and may return at any time. Any node may crash between two steps.

use crate::checker::TransitionSystem;

pub(super) const TWO_GROUPS: &str = "the lost quorum serves a node after the recovery";
pub(super) const REPEATS: &str = "a revision is granted twice";
pub(super) const LOSES: &str = "an entry that a survivor has is lost";

/// The number of entries that the old group can commit.
const ENTRIES: u8 = 3;
const SURVIVORS: usize = 2;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fencing {
    pub(super) fences: bool,
    /// Whether the forced append waits until every surviving node is fenced.
    pub(super) waits_for_all: bool,
    pub(super) is_durable: bool,
    /// Whether a joining node receives the list of lost nodes.
    pub(super) spreads: bool,
    pub(super) picks_best: bool,
    /// Whether the ceiling skips more revisions than the lost quorum can have granted.
    pub(super) skips: bool,
    pub(super) ceiling_first: bool,
}

pub(super) const CORRECT: Fencing = Fencing {
    fences: true,
    waits_for_all: true,
    is_durable: true,
    spreads: true,
    picks_best: true,
    skips: true,
    ceiling_first: true,
};

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct FencingState {
    /// The length of the old group's log, which is also its last revision.
    old_log: u8,
    logs: [u8; SURVIVORS],
    /// The highest revision that a surviving node has seen.
    seen: u8,
    is_fenced: [bool; SURVIVORS + 1],
    has_joined: bool,
    /// The ceiling of the chosen survivor, once the forced append has begun.
    ceiling: Option<u8>,
    has_new_ceiling: bool,
    is_alone: bool,
    has_granted: bool,
    violation: Option<&'static str>,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(super) enum FencingAction {
    OldCommit,
    OldReplicate(usize),
    OldServe(usize),
    Fence(usize),
    Restart(usize),
    Choose(usize),
    AppendCeiling,
    AppendMembership,
    Grant,
    Join,
}

type FencingSteps = Vec<(FencingAction, FencingState)>;

fn step(
    s: &FencingState,
    action: FencingAction,
    change: impl FnOnce(&mut FencingState),
) -> (FencingAction, FencingState) {
    let mut next = *s;
    change(&mut next);
    (action, next)
}

impl Fencing {
    fn lost_quorum(s: &FencingState, out: &mut FencingSteps) {
        if s.old_log < ENTRIES {
            out.push(step(s, FencingAction::OldCommit, |n| n.old_log += 1));
        }
        let nodes = 0..SURVIVORS + usize::from(s.has_joined);
        for node in nodes.filter(|node| !s.is_fenced[*node]) {
            out.push(step(s, FencingAction::OldServe(node), |n| {
                n.seen = s.old_log;
                n.violation = s.is_alone.then_some(TWO_GROUPS);
            }));
            if node < SURVIVORS && s.logs[node] < s.old_log && s.ceiling.is_none() {
                out.push(step(s, FencingAction::OldReplicate(node), |n| {
                    n.logs[node] += 1
                }));
            }
        }
    }

    fn recovery(&self, s: &FencingState, out: &mut FencingSteps) {
        for node in 0..SURVIVORS {
            if self.fences && !s.is_fenced[node] {
                out.push(step(s, FencingAction::Fence(node), |n| {
                    n.is_fenced[node] = true
                }));
            }
            out.push(step(s, FencingAction::Restart(node), |n| {
                n.is_fenced[node] &= self.is_durable
            }));
            let is_ready = match self.waits_for_all {
                true => s.is_fenced[..SURVIVORS].iter().all(|is| *is),
                false => s.is_fenced[node],
            };
            let is_best = s.logs.iter().all(|log| *log <= s.logs[node]);
            if s.ceiling.is_none() && (is_ready || !self.fences) && (is_best || !self.picks_best) {
                out.push(step(s, FencingAction::Choose(node), |n| {
                    n.ceiling = Some(s.logs[node]);
                    n.violation = (!is_best).then_some(LOSES);
                }));
            }
        }
        let Some(ceiling) = s.ceiling else { return };
        if !s.has_new_ceiling && (self.ceiling_first || s.is_alone) {
            let raised = ceiling.max(s.seen) + if self.skips { ENTRIES } else { 0 };
            out.push(step(s, FencingAction::AppendCeiling, |n| {
                (n.ceiling, n.has_new_ceiling) = (Some(raised), true);
            }));
        }
        if !s.is_alone && (s.has_new_ceiling || !self.ceiling_first) {
            out.push(step(s, FencingAction::AppendMembership, |n| {
                n.is_alone = true
            }));
        }
        if s.is_alone && !s.has_granted {
            out.push(step(s, FencingAction::Grant, |n| {
                n.has_granted = true;
                n.violation = (ceiling < s.old_log).then_some(REPEATS);
            }));
        }
        if s.is_alone && !s.has_joined {
            out.push(step(s, FencingAction::Join, |n| {
                n.has_joined = true;
                n.is_fenced[SURVIVORS] = self.spreads && s.is_fenced[0];
            }));
        }
    }
}

impl TransitionSystem for Fencing {
    type State = FencingState;
    type Action = FencingAction;

    fn init(&self) -> FencingState {
        FencingState::default()
    }

    fn next(&self, s: &FencingState, out: &mut FencingSteps) {
        if s.violation.is_none() {
            Fencing::lost_quorum(s, out);
            self.recovery(s, out);
        }
    }

    fn violation(&self, s: &FencingState) -> Option<&'static str> {
        s.violation
    }

    fn terminal(&self, _: &FencingState) -> Option<&'static str> {
        None
    }
}
