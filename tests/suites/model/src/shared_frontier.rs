//! Model `shared_frontier`: a merger of two groups takes the positions of its synced inputs from a frontier that it shares with others.
//!
//! Followers report their positions to the frontier's task, which runs the rounds and queues the minimum for the merger.
//! Other mergers raise the target at any time. The input of group 0 is added late, catches up, is demoted, and may move.
//! Its follower may first start a new session with a leader at a lower position. The input of group 1 is always synced.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::{TransitionSystem, steps};
use crate::revisions::{SKIPPED, WatchConsumer, between, only};

const STALLED: &str = "an event is never delivered";
const LAST: u8 = 3;
/// The revisions that change watched keys in each group.
const CHANGES: [u8; 2] = [0b0100, 0b1010];
const QUEUE_MAX: usize = 3;

/// The rules that a case can remove.
#[derive(Clone, Copy, Debug, PartialEq)]
enum FrontierRule {
    ReportsAfterQueueing,
    TakesMinimum,
    UsesEventQueue,
    StartsUnsynced,
    SignalsDemotion,
    SignalsPromotion,
    UnsyncsMovedInput,
    ResumesAtFrontier,
    KeepsRequest,
    RemembersTarget,
}

#[derive(Clone, Copy, Debug)]
struct FrontierModel {
    without: Option<FrontierRule>,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum InputPhase {
    #[default]
    Absent,
    /// The input has read the history up to a revision.
    Behind(u8),
    Synced,
    Moved,
}

#[derive(Clone, Copy, Debug, Hash)]
enum MergerMessage {
    /// A group's position, with its event at that revision, if any.
    Events(usize, u8),
    Synced(u8),
    Unsynced(u8),
    Frontier(u8),
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct FrontierState {
    /// The position of each follower, and the revision that it has been asked to reach.
    followers: [u8; 2],
    reaching: [u8; 2],
    input: InputPhase,
    /// The task's view of the followers, its highest demand, its last round, and the revision that the merger awaits.
    reported: [u8; 2],
    target: u8,
    requested: u8,
    waiter: Option<u8>,
    queue: [Option<MergerMessage>; QUEUE_MAX],
    /// The merger's view of its inputs and of the frontier, and its buffered events.
    positions: [u8; 2],
    is_synced: bool,
    frontier: u8,
    pending: u8,
    consumer: WatchConsumer,
}

impl FrontierState {
    fn push(&mut self, message: MergerMessage) {
        self.queue[self.queue.iter().flatten().count()] = Some(message);
    }

    fn has_room(&self) -> bool {
        self.queue[QUEUE_MAX - 1].is_none()
    }
}

impl FrontierModel {
    fn has(&self, rule: FrontierRule) -> bool {
        self.without != Some(rule)
    }

    fn merge(&self, s: &mut FrontierState, message: MergerMessage) {
        match message {
            MergerMessage::Events(group, at) => {
                s.pending |= CHANGES[group] & only(at);
                s.positions[group] = at;
            }
            MergerMessage::Synced(at) => (s.is_synced, s.positions[0]) = (true, at),
            MergerMessage::Unsynced(at) => (s.is_synced, s.positions[0]) = (false, at),
            MergerMessage::Frontier(at) => s.frontier = at,
        }
        let unsynced = if s.is_synced { LAST } else { s.positions[0] };
        let slowest = s.positions[0].min(s.positions[1]);
        let through = slowest.max(s.frontier.min(unsynced));
        s.consumer.receive(
            s.pending & between(0, through),
            through,
            CHANGES[0] | CHANGES[1],
        );
        s.pending &= between(through, LAST);
        let needed = s.pending & between(s.frontier, LAST);
        if needed != 0 {
            s.waiter = Some(needed.trailing_zeros() as u8);
            if self.has(FrontierRule::RemembersTarget)
                || s.requested <= s.reported[0].min(s.reported[1])
            {
                s.target = s.target.max(needed.ilog2() as u8);
            }
        }
    }

    fn follower_steps(
        &self,
        s: &FrontierState,
        group: usize,
        out: &mut Vec<(&'static str, FrontierState)>,
    ) {
        let (mut step, at) = (steps(s, out), s.followers[group]);
        let may_advance = at < s.reaching[group] || CHANGES[group] & between(at, LAST) != 0;
        step(
            may_advance && s.has_room(),
            ["advance group 0", "advance group 1"][group],
            &|it| {
                it.followers[group] += 1;
                if CHANGES[group] & only(at + 1) != 0
                    && (group == 1 || s.input == InputPhase::Synced)
                {
                    it.push(MergerMessage::Events(group, at + 1));
                }
            },
        );
        let report = at + u8::from(may_advance && !self.has(FrontierRule::ReportsAfterQueueing));
        let is_due = s.reported[group] < report.min(s.reaching[group]);
        step(is_due, ["report group 0", "report group 1"][group], &|it| {
            it.reported[group] = report
        });
    }

    fn input_steps(&self, s: &FrontierState, out: &mut Vec<(&'static str, FrontierState)>) {
        let (mut step, position) = (steps(s, out), s.followers[0]);
        let change = |it: &mut FrontierState, input, rule, signal| {
            it.input = input;
            if self.has(rule) {
                it.push(signal);
            }
        };
        match s.input {
            InputPhase::Absent => {
                step(true, "add the input", &|it| {
                    it.input = InputPhase::Behind(0)
                });
                step(true, "start a new session", &|it| {
                    if !self.has(FrontierRule::ResumesAtFrontier) {
                        it.followers[0] = 0;
                    }
                    if !self.has(FrontierRule::KeepsRequest) {
                        it.reaching[0] = 0;
                    }
                });
            }
            InputPhase::Behind(at) => {
                step(at < position, "read a page", &|it| {
                    it.input = InputPhase::Behind(at + 1);
                    it.push(MergerMessage::Events(0, at + 1));
                });
                step(at == position, "promote", &|it| {
                    change(
                        it,
                        InputPhase::Synced,
                        FrontierRule::SignalsPromotion,
                        MergerMessage::Synced(at),
                    );
                });
            }
            InputPhase::Synced => {
                let (has_event, signal) = (
                    CHANGES[0] & only(position + 1) != 0,
                    MergerMessage::Unsynced(position),
                );
                step(has_event, "advance group 0 and demote", &|it| {
                    it.followers[0] += 1;
                    change(
                        it,
                        InputPhase::Behind(position),
                        FrontierRule::SignalsDemotion,
                        signal,
                    );
                });
                step(has_event, "move", &|it| {
                    change(
                        it,
                        InputPhase::Moved,
                        FrontierRule::UnsyncsMovedInput,
                        signal,
                    )
                });
            }
            InputPhase::Moved => {}
        }
    }
}

impl TransitionSystem for FrontierModel {
    type State = FrontierState;
    type Action = &'static str;

    fn init(&self) -> FrontierState {
        FrontierState {
            is_synced: !self.has(FrontierRule::StartsUnsynced),
            ..FrontierState::default()
        }
    }

    fn next(&self, s: &FrontierState, out: &mut Vec<(&'static str, FrontierState)>) {
        self.follower_steps(s, 0, out);
        self.follower_steps(s, 1, out);
        if s.has_room() {
            self.input_steps(s, out);
        }
        let mut step = steps(s, out);
        // No other merger demands the last revision, which would hide a lost demand.
        step(s.target < LAST - 1, "demand for another merger", &|it| {
            it.target += 1
        });
        let frontier = match self.has(FrontierRule::TakesMinimum) {
            true => s.reported[0].min(s.reported[1]),
            false => s.reported[0].max(s.reported[1]),
        };
        step(
            (s.requested..s.target).contains(&frontier),
            "start a round",
            &|it| {
                (it.requested, it.reaching) = (s.target, [s.target; 2]);
            },
        );
        let is_reached = s.waiter.is_some_and(|at| at <= frontier);
        step(is_reached && s.has_room(), "send the frontier", &|it| {
            it.waiter = None;
            match self.has(FrontierRule::UsesEventQueue) {
                true => it.push(MergerMessage::Frontier(frontier)),
                false => self.merge(it, MergerMessage::Frontier(frontier)),
            }
        });
        if let Some(message) = s.queue[0] {
            step(true, "merge a message", &|it| {
                it.queue[0] = None;
                it.queue.rotate_left(1);
                self.merge(it, message);
            });
        }
    }

    fn violation(&self, s: &FrontierState) -> Option<&'static str> {
        s.consumer.violation
    }

    fn terminal(&self, s: &FrontierState) -> Option<&'static str> {
        (s.input != InputPhase::Moved && s.consumer.position < LAST).then_some(STALLED)
    }
}

/// Returns the cases of model `shared_frontier`.
pub(crate) fn cases() -> Vec<ModelCase> {
    use FrontierRule::*;
    let without = |rule| FrontierModel {
        without: Some(rule),
    };
    cases! {
        "AG correct: a shared frontier": Holds, FrontierModel { without: None };
        "AG wrong: a follower reports a position before it queues the events": Fails(SKIPPED), without(ReportsAfterQueueing);
        "AG wrong: the frontier follows the fastest group": Fails(SKIPPED), without(TakesMinimum);
        "AG wrong: the frontier overtakes the merger's queue": Fails(SKIPPED), without(UsesEventQueue);
        "AG wrong: a new input counts as synced": Fails(SKIPPED), without(StartsUnsynced);
        "AG wrong: a demotion is not signalled": Fails(SKIPPED), without(SignalsDemotion);
        "AG wrong: a promotion is not signalled": Fails(STALLED), without(SignalsPromotion);
        "AG wrong: a moved input counts as synced": Fails(SKIPPED), without(UnsyncsMovedInput);
        "AG wrong: a new session starts below the frontier": Fails(SKIPPED), without(ResumesAtFrontier);
        "AG wrong: a follower without watches drops the round's request": Fails(STALLED), without(KeepsRequest);
        "AG wrong: a demand during a round is dropped": Fails(STALLED), without(RemembersTarget);
    }
}
