//! Model `latches`: three requests increment keys of two groups by compare-and-swap.
//!
//! A request enters the queues of all its groups while it reads. No increment may be lost, and every live request must
//! finish. A request may lose its first attempt, but no later one, unless a leader has lost its queue.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const LOST: &str = "an increment is lost";
const OVERTAKEN: &str = "a request loses a second attempt";
const STUCK: &str = "a request waits forever";

/// The groups of each request, in ascending order.
const GROUPS: [&[usize]; 3] = [&[0, 1], &[0, 1], &[0]];

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct LatchProtocol {
    /// Whether a write waits for the latches.
    waits: bool,
    /// Whether a waiting request leaves the queues of its later groups.
    is_ordered: bool,
    /// Whether the entries of a dead router expire.
    expires: bool,
    /// Whether a write compares the versions that it has read.
    compares: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct LatchedIncrement {
    /// The first response of each group: whether the latch was free.
    entered: [Option<bool>; 2],
    /// After all first responses, the number of leading groups that have granted the latch.
    held: Option<usize>,
    read: Option<[u8; 2]>,
    conflicts: u8,
    has_ended: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct LatchModelState {
    requests: [LatchedIncrement; 3],
    /// The position of each request in each group's queue.
    queues: [[Option<u8>; 3]; 2],
    versions: [u8; 2],
    has_new_leader: bool,
    is_lost: bool,
}

impl LatchModelState {
    fn enter(&mut self, id: usize, group: usize) -> bool {
        let length = self.queues[group].iter().flatten().count() as u8;
        *self.queues[group][id].get_or_insert(length) == 0
    }

    fn leave(&mut self, id: usize, first_group: usize) {
        for queue in self.queues.iter_mut().skip(first_group) {
            let Some(left) = queue[id].take() else {
                continue;
            };
            for position in queue.iter_mut().flatten() {
                *position -= u8::from(*position > left);
            }
        }
    }

    fn end(&mut self, id: usize) {
        self.requests[id] = LatchedIncrement::default();
        self.requests[id].has_ended = true;
    }

    fn write(&mut self, id: usize, read: [u8; 2], compares: bool) {
        let is_stale = GROUPS[id].iter().any(|at| read[*at] != self.versions[*at]);
        if is_stale && compares {
            self.requests[id].read = None;
            self.requests[id].conflicts += 1;
            return;
        }
        self.is_lost |= is_stale;
        for group in GROUPS[id] {
            self.versions[*group] = read[*group] + 1;
        }
        self.end(id);
        self.leave(id, 0);
    }
}

impl TransitionSystem for LatchProtocol {
    type State = LatchModelState;
    type Action = (&'static str, usize);

    fn init(&self) -> LatchModelState {
        LatchModelState::default()
    }

    fn next(&self, s: &LatchModelState, out: &mut Vec<(Self::Action, LatchModelState)>) {
        let mut step = |action: Self::Action, change: &dyn Fn(&mut LatchModelState)| {
            let mut next = *s;
            change(&mut next);
            out.extend((next != *s).then_some((action, next)));
        };
        for (id, (own, groups)) in s.requests.into_iter().zip(GROUPS).enumerate() {
            if own.has_ended {
                if self.expires {
                    step(("expire", id), &|next| next.leave(id, 0));
                }
                continue;
            }
            for &group in groups.iter().filter(|at| own.entered[**at].is_none()) {
                step(("enter", id), &|next| {
                    next.requests[id].entered[group] = Some(next.enter(id, group));
                });
            }
            match own.held {
                None if groups.iter().all(|at| own.entered[*at].is_some()) => {
                    let free = own.entered.iter().take_while(|it| **it == Some(true));
                    let held = free.count();
                    step(("collect the responses", id), &|next| {
                        next.requests[id].held = Some(held);
                        if self.is_ordered {
                            next.leave(id, held + 1);
                        }
                    });
                    // Faults are enabled only beside another step, so that they cannot hide a deadlock.
                    step(("crash", id), &|next| next.end(id));
                    if !s.has_new_leader {
                        step(("elect a leader", 0), &|next| {
                            next.has_new_leader = true;
                            next.queues[0] = [None; 3];
                        });
                    }
                }
                Some(held) if held < groups.len() => step(("wait", id), &|next| {
                    next.requests[id].held = Some(held + usize::from(next.enter(id, held)));
                }),
                Some(_) | None => {}
            }
            match own.read {
                None => step(("read", id), &|next| {
                    next.requests[id].read = Some(s.versions);
                }),
                Some(read) if !self.waits || own.held == Some(groups.len()) => {
                    step(("write", id), &|next| next.write(id, read, self.compares));
                }
                Some(_) => {}
            }
        }
    }

    fn violation(&self, s: &LatchModelState) -> Option<&'static str> {
        let is_overtaken = !s.has_new_leader && s.requests.iter().any(|it| it.conflicts > 1);
        let overtaken = is_overtaken.then_some(OVERTAKEN);
        s.is_lost.then_some(LOST).or(overtaken)
    }

    fn terminal(&self, s: &LatchModelState) -> Option<&'static str> {
        s.requests.iter().any(|it| !it.has_ended).then_some(STUCK)
    }
}

/// Returns the cases of model `latches`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = LatchProtocol {
        waits: true,
        is_ordered: true,
        expires: true,
        compares: true,
    };
    cases! {
        "LA correct: updates queue for latches": Holds, correct;
        "LA wrong: updates only retry": Fails(OVERTAKEN), correct, waits = false;
        "LA wrong: a waiter keeps the latches of later groups": Fails(STUCK), correct, is_ordered = false;
        "LA wrong: a dead router keeps its latches": Fails(STUCK), correct, expires = false;
        "LA wrong: a holder writes without a comparison": Fails(LOST), correct, compares = false;
    }
}
