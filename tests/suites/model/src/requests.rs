//! Model `requests`: request deduplication with a floor, and a home vnode that moves between two groups. Each request carries a
//! stamp, which is the revision that was current when it was first sent. A group evicts only the entries stamped below
//! its floor, and rejects requests stamped below it.
//!
//! The model has two requests for one vnode, each sent up to twice. The copies arrive at any time, at either group. A
//! group has applied state and in-flight proposals.

use crate::case::Expected::*;
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const REQUESTS: usize = 2;
const QUEUE: usize = 2;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requests {
    /// The number of vnode moves: from group 0 to group 1, and then back.
    moves: u8,
    /// The number of times that a floor is raised.
    rises: u8,
    floor: Floor,
    stamp: Stamp,
    /// Whether the home is the vnode of the smallest key. Otherwise the map decides, and a router with a different map
    /// sends the request to group 1, which owns another of its keys.
    home_by_bytes: bool,
    /// Whether the floor is checked in `apply`, rather than when the request arrives.
    in_apply: bool,
    /// Whether deduplication entries move with the vnode before the target owns it.
    entries_move: bool,
    /// Whether a move raises the target's floor to the maximum of both groups.
    floor_moves: bool,
    unknown: Unknown,
}

/// The rejections that are reported as an `unknown` outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unknown {
    Never,
    /// The rejection of any copy but the first.
    SentBefore,
    /// The rejection of a request that was sent more than once, before or after this copy. Only the sender knows this.
    SentTwice,
}

/// The effect of a floor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Floor {
    /// Entries below the floor are evicted, and requests below it are rejected.
    Refuses,
    /// Entries below the floor are evicted, but no request is rejected.
    Forgets,
    /// Entries at the floor are evicted too, but only requests below it are rejected.
    OffByOne,
}

/// The choice of a request's stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stamp {
    /// The revision that was current when the request was first sent.
    First,
    /// The revision that was current when this copy was sent.
    Copy,
}

const CORRECT: Requests = Requests {
    moves: 1,
    rises: 2,
    floor: Floor::Refuses,
    stamp: Stamp::First,
    home_by_bytes: true,
    in_apply: true,
    entries_move: true,
    floor_moves: true,
    unknown: Unknown::SentTwice,
};

/// The in-flight copies of a request: 0 for none, otherwise the stamp + 1.
type Copies = [u8; 2];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum DedupLogEntry {
    #[default]
    None,
    /// A request, its stamp, and whether it is a retry.
    Run(u8, u8, bool),
    /// Raises the floor to this revision.
    Floor(u8),
    Freeze,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct DedupGroup {
    queue: [DedupLogEntry; QUEUE],
    floor: u8,
    /// The requests that have a deduplication entry, as a bit set. `stamps` holds their stamps.
    known: u8,
    stamps: [u8; REQUESTS],
    /// The ownership of the vnode: 0 not owned, 1 owned, 2 frozen.
    owns: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    bad: u8,
    /// The last revision granted.
    granted: u8,
    group: [DedupGroup; 2],
    copies: [Copies; REQUESTS],
    sent: [u8; REQUESTS],
    first: [u8; REQUESTS],
    applied: u8,
    /// The requests that were reported to the client as not applied.
    denied: u8,
    rises: u8,
    moves: u8,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    Send { request: usize, stamp: u8 },
    Arrives { request: usize, group: usize },
    Apply { group: usize, item: DedupLogEntry },
    FloorRises { group: usize, floor: u8 },
    LeaderChange { group: usize },
    Freeze { group: usize },
    Own { group: usize },
}

const BAD: [&str; 3] = [
    "",
    "applied twice",
    "an applied request was reported as not applied",
];

impl Requests {
    fn run(&self, s: &mut State, g: usize, (request, stamp, before): (u8, u8, bool)) {
        let (bit, group) = (1 << request, &mut s.group[g]);
        let owned = group.owns == 1 || !self.home_by_bytes && g == 1;
        if !owned || group.known & bit != 0 {
            return; // The vnode has moved, or the recorded outcome is returned.
        }
        let refuses = self.floor != Floor::Forgets && self.in_apply;
        if refuses && stamp < group.floor {
            // This copy is rejected as `expired`, or as `unknown` if another copy may have been applied.
            let another = match self.unknown {
                Unknown::Never => false,
                Unknown::SentBefore => before,
                Unknown::SentTwice => s.sent[request as usize] > 1,
            };
            if !another {
                s.denied |= bit;
                if s.applied & bit != 0 {
                    s.bad = 2;
                }
            }
            return;
        }
        if s.applied & bit != 0 {
            s.bad = 1;
        } else if s.denied & bit != 0 {
            s.bad = 2;
        }
        s.applied |= bit;
        s.granted += 1;
        group.known |= bit;
        group.stamps[request as usize] = stamp;
    }

    fn raise(&self, group: &mut DedupGroup, floor: u8) {
        group.floor = group.floor.max(floor);
        let last = group.floor + u8::from(self.floor == Floor::OffByOne);
        for request in 0..REQUESTS {
            if group.known >> request & 1 == 1 && group.stamps[request] < last {
                group.known &= !(1 << request);
                group.stamps[request] = 0;
            }
        }
    }

    fn own(&self, s: &mut State, source: usize) {
        let old = s.group[source];
        let target = &mut s.group[1 - source];
        target.owns = 1;
        if self.entries_move {
            target.known = old.known;
            target.stamps = old.stamps;
        }
        let floor = if self.floor_moves { old.floor } else { 0 };
        self.raise(target, floor);
        s.group[source].owns = 0;
        s.group[source].known = 0;
        s.group[source].stamps = [0; REQUESTS];
    }

    fn propose(s: &State, g: usize, item: DedupLogEntry) -> Option<State> {
        let place = s.group[g]
            .queue
            .iter()
            .position(|i| *i == DedupLogEntry::None)?;
        let mut n = *s;
        n.group[g].queue[place] = item;
        Some(n)
    }

    fn clients(&self, s: &State, out: &mut Vec<(Action, State)>) {
        for request in 0..REQUESTS {
            if s.sent[request] < 2 && s.denied >> request & 1 == 0 {
                let mut n = *s;
                let copy = usize::from(s.sent[request]);
                n.sent[request] += 1;
                if copy == 0 {
                    n.first[request] = s.granted;
                }
                let stamp = match self.stamp {
                    Stamp::First => n.first[request],
                    Stamp::Copy => s.granted,
                };
                n.copies[request][copy] = stamp + 1;
                out.push((Action::Send { request, stamp }, n));
            }
            for copy in (0..2).filter(|copy| s.copies[request][*copy] > 0) {
                let stamp = s.copies[request][copy] - 1;
                let item = DedupLogEntry::Run(request as u8, stamp, copy == 1);
                self.arrive(s, (request, copy), item, out);
            }
        }
    }

    fn arrive(
        &self,
        s: &State,
        (request, copy): (usize, usize),
        item: DedupLogEntry,
        out: &mut Vec<(Action, State)>,
    ) {
        let takes = |g: &usize| s.group[*g].owns == 1 || !self.home_by_bytes && *g == 1;
        for group in (0..2).filter(takes) {
            let mut n = *s;
            let stamp = std::mem::take(&mut n.copies[request][copy]) - 1;
            if !self.in_apply && stamp < s.group[group].floor {
                continue;
            }
            let action = Action::Arrives { request, group };
            out.extend(Self::propose(&n, group, item).map(|n| (action, n)));
        }
    }

    fn group(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let item = s.group[g].queue[0];
        if item != DedupLogEntry::None {
            let mut n = *s;
            n.group[g].queue.rotate_left(1);
            n.group[g].queue[QUEUE - 1] = DedupLogEntry::None;
            match item {
                DedupLogEntry::None => {}
                DedupLogEntry::Run(request, stamp, before) => {
                    self.run(&mut n, g, (request, stamp, before))
                }
                DedupLogEntry::Floor(floor) => self.raise(&mut n.group[g], floor),
                DedupLogEntry::Freeze => n.group[g].owns = 2,
            }
            out.push((Action::Apply { group: g, item }, n));
            // In-flight proposals may be lost in a leader change.
            let mut n = *s;
            n.group[g].queue = [DedupLogEntry::None; QUEUE];
            out.push((Action::LeaderChange { group: g }, n));
        }
        if s.rises < self.rises {
            for floor in s.group[g].floor + 1..=s.granted {
                if let Some(mut n) = Self::propose(s, g, DedupLogEntry::Floor(floor)) {
                    n.rises += 1;
                    out.push((Action::FloorRises { group: g, floor }, n));
                }
            }
        }
        if s.group[g].owns == 1
            && s.moves < self.moves
            && !s.group[g].queue.contains(&DedupLogEntry::Freeze)
        {
            let frozen = Self::propose(s, g, DedupLogEntry::Freeze);
            out.extend(frozen.map(|n| (Action::Freeze { group: g }, n)));
        }
        if s.group[g].owns == 2 {
            let mut n = *s;
            n.moves += 1;
            self.own(&mut n, g);
            out.push((Action::Own { group: 1 - g }, n));
        }
    }
}

impl TransitionSystem for Requests {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        let mut state = State::default();
        state.group[0].owns = 1;
        state
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.bad != 0 {
            return;
        }
        self.clients(s, out);
        for g in 0..2 {
            self.group(s, g, out);
        }
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        (s.bad != 0).then(|| BAD[s.bad as usize])
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        let frozen = s.group.iter().any(|group| group.owns == 2);
        frozen.then_some("a move never completes")
    }
}

/// Returns the cases of model `requests`.
pub(crate) fn cases() -> Vec<ModelCase> {
    cases! {
        "H correct: a floor and a move": Holds, CORRECT;
        "H correct: a move there and back": Holds, CORRECT, moves = 2;
        "H wrong: evicts entries, rejects nothing": Fails("applied twice"), CORRECT, floor = Floor::Forgets, moves = 0;
        "H wrong: evicts at the floor, rejects below it": Fails("applied twice"), CORRECT, floor = Floor::OffByOne, moves = 0;
        "H wrong: a retry has its own stamp": Fails("applied twice"), CORRECT, stamp = Stamp::Copy, moves = 0;
        "H wrong: floor checked on arrival": Fails("applied twice"), CORRECT, in_apply = false, moves = 0;
        "H wrong: entries do not move with the vnode": Fails("applied twice"), CORRECT, entries_move = false, rises = 0;
        "H wrong: the map determines the home": Fails("applied twice"), CORRECT, home_by_bytes = false, rises = 0;
        "H wrong: the floor does not move with the vnode": Fails("applied twice"), CORRECT, floor_moves = false;
        "H wrong: unknown only if this copy is a retry": Fails("reported as not applied"), CORRECT, unknown = Unknown::SentBefore, moves = 0;
        "H wrong: expired is treated as not applied": Fails("reported as not applied"), CORRECT, unknown = Unknown::Never, moves = 0;
    }
}
