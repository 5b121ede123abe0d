//! Model `moves`: ownership and content of a vnode during a move. The catalog decides the outcome. The source group's leader
//! copies the vnode, freezes it and requests the ownership flip. A leader that gets no response, or a new leader,
//! restarts the move under a new number.
//!
//! A message that was sent once may arrive at any time, repeatedly. A deposed leader continues from its in-memory
//! state, but cannot append to its group's log. The content is represented by the number of the last write. Model `store`
//! covers revisions, transactions and watches.

use crate::case::Expected::*;
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

/// The bound on drivers that start sending. Like the bound on move numbers below, it exceeds what any case needs.
const SENDERS: usize = 7;
const NUMBERS: u8 = 7;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moves {
    moves: u8,
    writes: u8,
    /// The maximum number of leader changes in both groups combined.
    changes: u8,
    /// The maximum number of moves that are rolled back.
    failures: u8,
    /// Whether a move gets a new number after a rollback.
    renumbers: bool,
    /// Whether a vnode is served again only after the catalog has reported the outcome of its move.
    waits_for_catalog: bool,
    /// Whether the vnode is frozen before the last chunk is read.
    freezes_first: bool,
    /// Whether the target accepts content only from the driver that adopted last.
    fenced: bool,
    /// Whether the end of a move is confirmed with the catalog, rather than read from a possibly stale map.
    confirmed: bool,
    /// Whether a group that has taken ownership of a vnode rejects late messages of that move.
    remembers: bool,
}

const CORRECT: Moves = Moves {
    moves: 1,
    writes: 2,
    changes: 1,
    failures: 1,
    renumbers: true,
    waits_for_catalog: true,
    freezes_first: true,
    fenced: true,
    confirmed: true,
    remembers: true,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Hold {
    #[default]
    Left,
    Arriving,
    Owned,
    Frozen,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum MoveDriverPhase {
    #[default]
    Idle,
    Adopts,
    Copies,
    Freezes,
    Ends,
    Flips,
    RollsBack,
    Gives,
    Forgets,
}

/// A leader of the source group, which drives the move.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct MoveDriverState {
    phase: MoveDriverPhase,
    number: u8,
    name: u8,
    /// The content of the vnode as last seen by a deposed leader.
    seen: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct MovesGroup {
    hold: Hold,
    /// The number of the move that holds the vnode.
    number: u8,
    content: u8,
    /// The sender of the incoming content. `parts` counts the chunks received.
    sender: u8,
    parts: u8,
    taken: u8,
    /// The current leader and the deposed leader.
    drivers: [MoveDriverState; 2],
}

/// The messages that a driver has sent under one sender id. A field is 0 until its message is sent.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct Sent {
    number: u8,
    /// The first chunk: 1 + the content.
    first: u8,
    /// The last chunk: 1 if nothing changed since the first, otherwise 2 + the content.
    last: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    // The catalog.
    owner: u8,
    /// The number of the current move, or 0 if there is none.
    number: u8,
    flipped: bool,
    next: u8,
    /// The source group of each move, as a bit set by move number. `given` records the moves that flipped.
    from: u8,
    given: u8,
    // Messages to the catalog, by move number.
    flips: u8,
    backs: u8,
    ends: u8,
    written: u8,
    moves: u8,
    changes: u8,
    failures: u8,
    senders: u8,
    sent: [Sent; SENDERS],
    groups: [MovesGroup; 2],
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    Write {
        group: usize,
    },
    LeaderChange {
        group: usize,
    },
    Begin {
        number: u8,
    },
    Flip {
        number: u8,
    },
    Again {
        number: u8,
    },
    Abort {
        number: u8,
    },
    End {
        number: u8,
    },
    Adopt {
        number: u8,
        sender: usize,
    },
    Content {
        sender: usize,
        part: u8,
    },
    Take {
        number: u8,
    },
    CleanUp {
        group: usize,
    },
    Drive {
        group: usize,
        deposed: bool,
        to: MoveDriverPhase,
    },
}

impl Moves {
    fn catalog(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.number == 0 && s.moves < self.moves && s.next < NUMBERS {
            let mut n = *s;
            n.moves += 1;
            n.next += 1;
            n.number = n.next;
            n.from |= s.owner << n.number;
            out.push((Action::Begin { number: n.number }, n));
        }
        let number = s.number;
        if number == 0 {
            return;
        }
        if s.flips >> number & 1 == 1 && !s.flipped {
            let mut n = *s;
            n.flipped = true;
            n.given |= 1 << number;
            n.owner = 1 - s.owner;
            out.push((Action::Flip { number }, n));
        }
        if !s.flipped && s.failures < self.failures {
            // An operator cancels the move.
            let mut n = *s;
            n.failures += 1;
            n.number = 0;
            out.push((Action::Abort { number }, n));
        }
        if s.backs >> number & 1 == 1 && !s.flipped && self.renumbers {
            let mut n = *s;
            n.number = 0;
            out.push((Action::Abort { number }, n));
            if s.next < NUMBERS {
                n.next += 1;
                n.number = n.next;
                n.from |= s.owner << n.number;
                out.push((Action::Again { number }, n));
            }
        }
        if s.ends >> number & 1 == 1 && s.flipped {
            let mut n = *s;
            (n.number, n.flipped) = (0, false);
            out.push((Action::End { number }, n));
        }
    }

    /// Generates the message deliveries at the target group.
    fn arriving(&self, s: &State, out: &mut Vec<(Action, State)>) {
        for (sender, sent) in s
            .sent
            .iter()
            .enumerate()
            .filter(|(_, sent)| sent.number > 0)
        {
            let number = sent.number;
            let to = Self::to(s, number);
            let group = s.groups[to];
            let is_here = matches!(group.hold, Hold::Owned | Hold::Frozen);
            let is_late = number <= group.taken && self.remembers;
            let (requested, last) = ((number, sender as u8), (group.number, group.sender));
            let last = if group.hold == Hold::Arriving {
                last
            } else {
                (0, 0)
            };
            if !is_here && !is_late && last < requested {
                let mut n = *s;
                n.groups[to] = MovesGroup {
                    hold: Hold::Arriving,
                    number,
                    sender: sender as u8,
                    parts: 0,
                    content: 0,
                    ..group
                };
                out.push((Action::Adopt { number, sender }, n));
            }
            let is_its = last == requested || !self.fenced && last.0 == number;
            let part = group.parts;
            let content = match part {
                0 => sent.first,
                1 => sent.last,
                _ => 0,
            };
            if is_its && content > 0 {
                let mut n = *s;
                let after = &mut n.groups[to];
                after.parts += 1;
                match (part, content) {
                    (0, content) => after.content = content - 1,
                    (_, 1) => {}
                    (_, content) => after.content = content - 2,
                }
                out.push((Action::Content { sender, part }, n));
            }
        }
        for number in (1..=s.next).filter(|number| s.given >> number & 1 == 1) {
            let to = Self::to(s, number);
            let group = s.groups[to];
            let is_it = (group.hold, group.number) == (Hold::Arriving, number);
            if is_it && group.parts == 2 {
                let mut n = *s;
                n.groups[to].hold = Hold::Owned;
                n.groups[to].taken = number;
                out.push((Action::Take { number }, n));
            }
        }
    }

    fn to(s: &State, number: u8) -> usize {
        usize::from(1 - (s.from >> number & 1))
    }

    /// Generates a leader's cleanup of moves that are missing from its map.
    fn cleaning(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let group = s.groups[g];
        let is_over = group.number != s.number || !self.confirmed;
        let hold = match group.hold {
            Hold::Frozen if group.drivers[0].phase == MoveDriverPhase::Idle => Hold::Owned,
            Hold::Arriving => Hold::Left,
            _ => return,
        };
        if is_over {
            let mut n = *s;
            n.groups[g].hold = hold;
            out.push((Action::CleanUp { group: g }, n));
        }
    }

    /// Returns the transition of a driver to another phase.
    fn step(
        s: &State,
        (g, i): (usize, usize),
        to: MoveDriverPhase,
        change: impl Fn(&mut State, &mut MoveDriverState),
    ) -> (Action, State) {
        let mut n = *s;
        let mut after = s.groups[g].drivers[i];
        after.phase = to;
        change(&mut n, &mut after);
        n.groups[g].drivers[i] = match to {
            MoveDriverPhase::Idle => MoveDriverState::default(),
            _ => after,
        };
        let (group, deposed) = (g, i > 0);
        (Action::Drive { group, deposed, to }, n)
    }

    /// Starts a driver when a leader finds a move in its map.
    fn beginning(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let (group, number) = (s.groups[g], s.number);
        let is_idle = group.drivers[0].phase == MoveDriverPhase::Idle;
        if !is_idle || number == 0 || Self::to(s, number) == g {
            return;
        }
        let at = (g, 0);
        if s.flipped {
            out.push(Self::step(s, at, MoveDriverPhase::Gives, |_, driver| {
                driver.number = number;
            }));
        } else if (group.hold, group.number) == (Hold::Frozen, number) {
            out.push(Self::step(
                s,
                at,
                MoveDriverPhase::RollsBack,
                |n, driver| {
                    driver.number = number;
                    n.backs |= 1 << number;
                },
            ));
        } else if group.hold == Hold::Owned && usize::from(s.senders) + 1 < SENDERS {
            out.push(Self::step(s, at, MoveDriverPhase::Adopts, |n, driver| {
                n.senders += 1;
                (driver.number, driver.name) = (number, n.senders);
                n.sent[usize::from(n.senders)].number = number;
            }));
        }
    }

    /// Sends the content of the vnode, up to the flip request.
    fn sending(&self, s: &State, at: (usize, usize), out: &mut Vec<(Action, State)>) {
        let (g, leads) = (at.0, at.1 == 0);
        let (group, other) = (s.groups[g], s.groups[1 - g]);
        let driver = group.drivers[at.1];
        let content = if leads { group.content } else { driver.seen };
        let (number, name) = (driver.number, usize::from(driver.name));
        let is_adopted = (other.hold, other.number, other.sender);
        let is_adopted = is_adopted == (Hold::Arriving, number, driver.name);
        let parts = if is_adopted { other.parts } else { 0 };
        let freeze = |n: &mut State, _: &mut MoveDriverState| {
            n.groups[g].hold = Hold::Frozen;
            n.groups[g].number = number;
        };
        let rest = |n: &mut State, _: &mut MoveDriverState| {
            let has_changed = s.sent[name].first != 1 + content;
            n.sent[name].last = if has_changed { 2 + content } else { 1 };
        };
        let may_freeze = leads && group.hold == Hold::Owned;
        out.push(match driver.phase {
            MoveDriverPhase::Adopts if is_adopted => {
                Self::step(s, at, MoveDriverPhase::Copies, |n, _| {
                    n.sent[name].first = 1 + content;
                })
            }
            MoveDriverPhase::Copies if parts == 1 => match self.freezes_first {
                false => Self::step(s, at, MoveDriverPhase::Freezes, rest),
                true if may_freeze => Self::step(s, at, MoveDriverPhase::Freezes, freeze),
                true if leads => Self::step(s, at, MoveDriverPhase::Idle, |_, _| {}),
                true => return,
            },
            MoveDriverPhase::Freezes if self.freezes_first => {
                Self::step(s, at, MoveDriverPhase::Ends, rest)
            }
            MoveDriverPhase::Freezes if may_freeze => {
                Self::step(s, at, MoveDriverPhase::Ends, freeze)
            }
            MoveDriverPhase::Ends if parts == 2 => {
                Self::step(s, at, MoveDriverPhase::Flips, |n, _| {
                    n.flips |= 1 << number;
                })
            }
            _ => return,
        });
    }

    /// Learns the outcome of the move and completes it.
    fn giving(&self, s: &State, at: (usize, usize), out: &mut Vec<(Action, State)>) {
        let (g, leads) = (at.0, at.1 == 0);
        let driver = s.groups[g].drivers[at.1];
        let number = driver.number;
        let is_flipped = s.number == number && s.flipped;
        let is_taken = s.groups[1 - g].taken >= number;
        out.push(match driver.phase {
            MoveDriverPhase::Flips | MoveDriverPhase::RollsBack if is_flipped => {
                Self::step(s, at, MoveDriverPhase::Gives, |_, _| {})
            }
            MoveDriverPhase::RollsBack if leads && (s.number != number || !self.renumbers) => {
                Self::step(s, at, MoveDriverPhase::Idle, |n, _| {
                    Self::thaw(n, g, number)
                })
            }
            MoveDriverPhase::Gives if is_taken && leads => {
                Self::step(s, at, MoveDriverPhase::Forgets, |n, _| {
                    let group = &mut n.groups[g];
                    if (group.hold, group.number) == (Hold::Frozen, number) {
                        group.hold = Hold::Left;
                    }
                })
            }
            MoveDriverPhase::Forgets => {
                Self::step(s, at, MoveDriverPhase::Idle, |n, _| n.ends |= 1 << number)
            }
            _ => return,
        });
    }

    /// Abandons the move, which a driver may do at any time while the vnode is frozen.
    fn giving_up(&self, s: &State, at: (usize, usize), out: &mut Vec<(Action, State)>) {
        let driver = s.groups[at.0].drivers[at.1];
        let is_late = matches!(
            driver.phase,
            MoveDriverPhase::Freezes | MoveDriverPhase::Ends | MoveDriverPhase::Flips
        );
        if !is_late || s.failures == self.failures {
            return;
        }
        if self.waits_for_catalog {
            out.push(Self::step(s, at, MoveDriverPhase::RollsBack, |n, _| {
                n.failures += 1;
                n.backs |= 1 << driver.number;
            }));
        } else if at.1 == 0 {
            out.push(Self::step(s, at, MoveDriverPhase::Idle, |n, _| {
                n.failures += 1;
                Self::thaw(n, at.0, driver.number);
            }));
        }
    }

    fn thaw(n: &mut State, g: usize, number: u8) {
        let group = &mut n.groups[g];
        if (group.hold, group.number) == (Hold::Frozen, number) {
            group.hold = Hold::Owned;
        }
    }
}

impl TransitionSystem for Moves {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        let mut s = State::default();
        s.groups[0].hold = Hold::Owned;
        s
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        self.catalog(s, out);
        self.arriving(s, out);
        for g in 0..2 {
            let group = s.groups[g];
            if group.hold == Hold::Owned && s.written < self.writes {
                let mut n = *s;
                n.written += 1;
                n.groups[g].content = n.written;
                out.push((Action::Write { group: g }, n));
            }
            if group.drivers[0].phase != MoveDriverPhase::Idle && s.changes < self.changes {
                let mut n = *s;
                n.changes += 1;
                let seen = group.content;
                let deposed = MoveDriverState {
                    seen,
                    ..group.drivers[0]
                };
                n.groups[g].drivers = [MoveDriverState::default(), deposed];
                out.push((Action::LeaderChange { group: g }, n));
            }
            self.cleaning(s, g, out);
            self.beginning(s, g, out);
            for at in [(g, 0), (g, 1)] {
                self.sending(s, at, out);
                self.giving(s, at, out);
                self.giving_up(s, at, out);
            }
        }
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        let owners = s.groups.iter().filter(|group| group.hold == Hold::Owned);
        if owners.clone().count() > 1 {
            return Some("two groups own the vnode");
        }
        let lacks = |group: &MovesGroup| group.content != s.written;
        owners.clone().any(lacks).then_some("writes are lost")
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        let is_served = s.groups.iter().any(|group| group.hold == Hold::Owned);
        let is_over = s.number == 0 && is_served;
        (!is_over).then_some("a move never completes")
    }
}

/// Returns the cases of model `moves`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let two = "two groups own the vnode";
    let lost = "writes are lost";
    cases! {
        "N correct: a move": Holds, CORRECT;
        "N correct: a move with two leader changes": Holds, CORRECT, changes = 2, writes = 1;
        "N correct: a move there and back": Holds, CORRECT, moves = 2;
        "N wrong: a move keeps its number after a rollback": Fails(two), CORRECT, renumbers = false;
        "N wrong: served again before the catalog has responded": Fails(two), CORRECT, waits_for_catalog = false;
        "N wrong: the last chunk is read before the freeze": Fails(lost), CORRECT, freezes_first = false;
        "N wrong: content is accepted from any driver": Fails(lost), CORRECT, fenced = false;
        "N wrong: a stale map without the move is trusted": Fails(two), CORRECT, confirmed = false;
        "N wrong: late messages of a completed move are accepted": Fails(two), CORRECT, moves = 2, remembers = false;
    }
}
