//! Model G: how an attempt of a cross-group transaction is identified. The coordinator prepares first. The revision (or
//! log index) of its Prepare is the attempt id, which the participant's Prepare, its yes vote, Decide, Commit and Abort
//! carry. Decide commits on the coordinator, and applies only while that exact Prepare is pending. The commit record is
//! removed once the participant has acknowledged. A participant aborts an attempt that has no record.
//!
//! The model has one coordinator with a log and leader changes, one participant, and two attempts of one request. Every
//! message remains deliverable forever.

use crate::case::Expected::*;
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const ATTEMPTS: usize = 2;
const QUEUE: usize = 3;
/// A bit set of attempt ids, which are small integers.
type AttemptIdSet = u16;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempts {
    changes: u8,
    name: AttemptIdSource,
    /// A granted Prepare may be proposed again by a later leader.
    again: bool,
    /// Whether `apply` rejects a Prepare whose revision is not above the highest applied revision.
    guard: bool,
    /// Whether Decide requires the exact Prepare that it identifies, rather than any Prepare of the request.
    decide_names: bool,
    /// Whether a leader reports "no record" only after it has applied the first entry of its term.
    confirmed: bool,
    /// Whether the commit record is kept until the participant has acknowledged.
    kept: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AttemptIdSource {
    /// The revision of the coordinator's Prepare.
    Revision,
    /// The log index of the coordinator's Prepare.
    Index,
    /// The request id, which all attempts share.
    Request,
}

const CORRECT: Attempts = Attempts {
    changes: 2,
    name: AttemptIdSource::Revision,
    again: true,
    guard: true,
    decide_names: true,
    confirmed: true,
    kept: true,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum CoordinatorEntry {
    #[default]
    None,
    /// A Prepare with its revision.
    Prepare(u8),
    /// A Decide with its attempt id and commit revision.
    Decide(u8, u8),
    /// An Abort with its attempt id.
    Abort(u8),
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    bad: u8,
    granted: u8,
    /// The revision of each attempt's Prepare.
    prepares: [u8; ATTEMPTS],
    queue: [CoordinatorEntry; QUEUE],
    changes: u8,
    /// The committed entry, at most one, that the new leader has not applied yet.
    unread: CoordinatorEntry,
    // The coordinator's state.
    highest: u8,
    index: u8,
    prepared: u8,
    committed: u8,
    recorded: u8,
    /// The attempt id that the driver is committing. `commit` holds the commit revision.
    driver: u8,
    commit: u8,
    // The participant's state.
    locked: u8,
    done: bool,
    // Messages.
    sent: AttemptIdSet,
    yes: AttemptIdSet,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    Grant { attempt: usize, revision: u8 },
    Propose(CoordinatorEntry),
    Apply(CoordinatorEntry),
    LeaderChange { behind: bool },
    LeaderCatchesUp,
    SendPrepare { name: u8 },
    ParticipantPrepares { name: u8 },
    GrantCommit { name: u8, revision: u8 },
    ParticipantCommits { name: u8 },
    ParticipantAborts { name: u8 },
    Forget { name: u8 },
}

const BAD: [&str; 4] = [
    "",
    "partially applied: committed without a prepared participant",
    "partially applied: a participant aborts a committed transaction",
    "applied twice",
];

impl Attempts {
    fn name(&self, s: &State, revision: u8) -> u8 {
        match self.name {
            AttemptIdSource::Revision => revision,
            AttemptIdSource::Index => s.index,
            AttemptIdSource::Request => 1,
        }
    }

    fn apply(&self, s: &mut State, item: CoordinatorEntry) {
        s.index += 1;
        match item {
            CoordinatorEntry::None => {}
            CoordinatorEntry::Prepare(revision) => {
                let below = self.guard && revision <= s.highest;
                if s.prepared == 0 && s.committed == 0 && !below {
                    s.prepared = self.name(s, revision);
                    s.highest = s.highest.max(revision);
                }
            }
            CoordinatorEntry::Decide(name, revision) => {
                let stands = if self.decide_names {
                    s.prepared == name
                } else {
                    s.prepared != 0
                };
                if stands && s.committed == 0 {
                    if s.locked != name {
                        s.bad = 1;
                    }
                    (s.prepared, s.committed, s.recorded) = (0, name, name);
                    s.highest = s.highest.max(revision);
                }
                (s.driver, s.commit) = (0, 0);
            }
            CoordinatorEntry::Abort(name) => {
                if s.prepared == name {
                    s.prepared = 0;
                }
                (s.driver, s.commit) = (0, 0);
            }
        }
    }

    fn propose(s: &State, item: CoordinatorEntry) -> Option<State> {
        let place = s
            .queue
            .iter()
            .position(|item| *item == CoordinatorEntry::None)?;
        let mut n = *s;
        n.queue[place] = item;
        (!s.queue.contains(&item)).then_some(n)
    }

    fn starting(&self, s: &State, out: &mut Vec<(Action, State)>) {
        for attempt in 0..ATTEMPTS {
            let revision = s.prepares[attempt];
            if revision == 0 {
                if attempt == 0 || s.prepares[0] > 0 {
                    let mut n = *s;
                    n.granted += 1;
                    n.prepares[attempt] = n.granted;
                    let item = CoordinatorEntry::Prepare(n.granted);
                    let action = Action::Grant {
                        attempt,
                        revision: n.granted,
                    };
                    out.extend(Self::propose(&n, item).map(|n| (action, n)));
                }
            } else if self.again {
                let item = CoordinatorEntry::Prepare(revision);
                out.extend(Self::propose(s, item).map(|n| (Action::Propose(item), n)));
            }
        }
    }

    fn log(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let item = s.queue[0];
        if item != CoordinatorEntry::None && s.unread == CoordinatorEntry::None {
            let mut n = *s;
            n.queue.rotate_left(1);
            n.queue[QUEUE - 1] = CoordinatorEntry::None;
            self.apply(&mut n, item);
            out.push((Action::Apply(item), n));
        }
        if s.changes < self.changes && s.unread == CoordinatorEntry::None {
            // The first proposal may be committed but not yet applied by the next leader.
            for behind in [false, true] {
                let mut n = *s;
                n.changes += 1;
                n.queue = [CoordinatorEntry::None; QUEUE];
                (n.driver, n.commit) = (0, 0);
                if behind {
                    n.unread = item;
                }
                out.push((Action::LeaderChange { behind }, n));
            }
        }
        if s.unread != CoordinatorEntry::None {
            let mut n = *s;
            n.unread = CoordinatorEntry::None;
            self.apply(&mut n, s.unread);
            out.push((Action::LeaderCatchesUp, n));
        }
    }

    fn driving(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let name = s.prepared;
        if name == 0 {
            return;
        }
        let bit = 1 << name;
        if s.sent & bit == 0 {
            let mut n = *s;
            n.sent |= bit;
            out.push((Action::SendPrepare { name }, n));
        }
        if s.yes & bit != 0 && s.driver != name {
            let mut n = *s;
            n.granted += 1;
            (n.driver, n.commit) = (name, n.granted);
            let revision = n.granted;
            out.push((Action::GrantCommit { name, revision }, n));
        }
        if s.driver == name {
            let item = CoordinatorEntry::Decide(name, s.commit);
            out.extend(Self::propose(s, item).map(|n| (Action::Propose(item), n)));
        }
        let item = CoordinatorEntry::Abort(name);
        out.extend(Self::propose(s, item).map(|n| (Action::Propose(item), n)));
    }

    fn participant(&self, s: &State, out: &mut Vec<(Action, State)>) {
        // A completed request is rejected, because its id is recorded.
        for name in (1..16).filter(|name| s.sent >> name & 1 == 1) {
            if s.locked == 0 && !s.done {
                let mut n = *s;
                n.locked = name;
                n.yes |= 1 << name;
                out.push((Action::ParticipantPrepares { name }, n));
            }
        }
        let name = s.locked;
        if name == 0 {
            return;
        }
        if s.recorded == name {
            let mut n = *s;
            n.locked = 0;
            if n.done {
                n.bad = 3;
            }
            n.done = true;
            out.push((Action::ParticipantCommits { name }, n));
        } else if s.prepared != name && (s.unread == CoordinatorEntry::None || !self.confirmed) {
            let mut n = *s;
            n.locked = 0;
            let decided =
                matches!(s.unread, CoordinatorEntry::Decide(decided, _) if decided == name);
            if s.committed == name || decided {
                n.bad = 2;
            }
            out.push((Action::ParticipantAborts { name }, n));
        }
    }
}

impl TransitionSystem for Attempts {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        State::default()
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let first = out.len();
        if s.bad != 0 || s.index > 11 || s.granted > 9 {
            return;
        }
        self.starting(s, out);
        self.log(s, out);
        if s.unread == CoordinatorEntry::None {
            self.driving(s, out);
        }
        self.participant(s, out);
        if s.recorded != 0 && (s.done || !self.kept) {
            let mut n = *s;
            n.recorded = 0;
            out.push((Action::Forget { name: s.recorded }, n));
        }
        for (_, n) in &mut out[first..] {
            if self.name != AttemptIdSource::Index {
                n.index = 0;
            }
        }
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        (s.bad != 0).then(|| BAD[s.bad as usize])
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        let over = s.prepared == 0 && s.locked == 0 && (s.committed == 0 || s.done);
        let bounded = s.index > 11 || s.granted > 9;
        (!over && !bounded).then_some("a transaction stays prepared forever")
    }
}

/// Returns the cases of model G.
pub(crate) fn cases() -> Vec<ModelCase> {
    cases! {
        "G identified by the revision of the coordinator's Prepare": Holds, CORRECT;
        "G identified by the coordinator's log index": Holds, CORRECT, name = AttemptIdSource::Index, changes = 1;
        "G identified by the log index, no guard": HoldsSlow, CORRECT, name = AttemptIdSource::Index, guard = false, changes = 1;
        "G identified by the revision, no guard, proposed once": Holds, CORRECT, guard = false, again = false;
        "G wrong: identified by the revision, no guard, proposed again": Fails("without a prepared participant"), CORRECT, guard = false;
        "G wrong: identified by the request id": Fails("partially applied"), CORRECT, name = AttemptIdSource::Request;
        "G wrong: Decide does not identify its Prepare": Fails("partially applied"), CORRECT, decide_names = false;
        "G wrong: a lagging leader reports no record": Fails("aborts a committed transaction"), CORRECT, confirmed = false;
        "G wrong: record removed before the acknowledgement": Fails("aborts a committed transaction"), CORRECT, kept = false;
    }
}
