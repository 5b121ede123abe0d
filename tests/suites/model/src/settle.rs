//! Model `settle`: a coordinator that decides without a Prepare of its own. All participants prepare first. A single entry in
//! the coordinator's log then checks its keys, executes its part and records the decision. Until that entry, the
//! coordinator's log has no trace of the attempt, which exists only as a driver in the leader's memory.
//!
//! The model has one coordinator with a log and leader changes, one participant, and two attempts of one request. Every
//! message remains deliverable forever, including responses to a participant's status queries.

use crate::case::Expected::*;
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const ATTEMPTS: usize = 2;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settle {
    changes: u8,
    /// Whether each attempt has its own id.
    names: bool,
    /// Whether "no record" means aborted only if no driver is active.
    checks_driver: bool,
    /// Whether a driver stays active until its entry is applied, rejected or lost in a leader change.
    drives_on: bool,
    /// Whether an entry is proposed only in the term in which its driver started.
    of_term: bool,
    /// Whether a leader reports "no record" only after it has applied the first entry of its term.
    confirmed: bool,
    /// Whether the commit record is kept until the participant has acknowledged.
    kept: bool,
    /// Whether a leader that has lost an entry in flight stops reporting aborts for the queries of that term.
    withholds: bool,
    /// Whether a deposed driver sends Abort only if it has not proposed its entry.
    aborts_only_unproposed: bool,
}

const CORRECT: Settle = Settle {
    changes: 2,
    names: true,
    checks_driver: true,
    drives_on: true,
    of_term: true,
    confirmed: true,
    kept: true,
    withholds: true,
    aborts_only_unproposed: true,
};

/// The state of the leader's driver for an attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum SettleDriverState {
    #[default]
    None,
    /// The driver has sent Prepare to the participant.
    Preparing,
    /// The decision entry is in flight.
    Proposed,
    /// The driver has finished, given up or lost its leadership.
    Finished,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    bad: u8,
    changes: u8,
    drivers: [SettleDriverState; ATTEMPTS],
    /// The number of leader changes before each driver started.
    terms: [u8; ATTEMPTS],
    /// Whether each attempt's entry is proposed. The log commits them in any order.
    queue: [bool; ATTEMPTS],
    /// The attempt, numbered from 1, whose entry is committed but not yet applied by the new leader.
    unread: u8,
    // The coordinator's state, by attempt id.
    committed: u8,
    recorded: u8,
    // The participant's state.
    locked: u8,
    done: u8,
    // Messages, by attempt id.
    sent: u8,
    yes: u8,
    aborted: u8,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    Begin { attempt: usize },
    Propose { attempt: usize },
    GiveUp { attempt: usize },
    DriverAborts { attempt: usize },
    DeposedDriverAborts { committed: u8 },
    Apply { attempt: usize },
    LeaderChange { committed: u8 },
    DeposedLeaderReportsAborted { committed: u8 },
    LeaderCatchesUp,
    ParticipantPrepares { name: u8 },
    ReportsAborted { name: u8 },
    ParticipantAborts { name: u8 },
    ParticipantCommits { name: u8 },
    Forget,
}

const BAD: [&str; 3] = [
    "",
    "partially applied: committed without a prepared participant",
    "partially applied: a participant aborts a committed transaction",
];

impl Settle {
    fn name(&self, attempt: usize) -> u8 {
        match self.names {
            true => attempt as u8 + 1,
            false => 1,
        }
    }

    /// Applies an attempt's entry. The request is deduplicated by its id, so it executes only once.
    fn apply(&self, s: &mut State, attempt: usize) {
        let name = self.name(attempt);
        if s.committed == 0 {
            (s.committed, s.recorded) = (name, name);
            if s.locked != name {
                s.bad = 1;
            }
        }
        s.drivers[attempt] = SettleDriverState::Finished;
    }

    fn driving(&self, s: &State, out: &mut Vec<(Action, State)>) {
        for attempt in 0..ATTEMPTS {
            let name = self.name(attempt);
            // A client retries after a timeout or a "not applied" response.
            let is_next = attempt == 0 || s.drivers[attempt - 1] != SettleDriverState::None;
            if s.drivers[attempt] == SettleDriverState::None && is_next {
                let mut n = *s;
                n.drivers[attempt] = SettleDriverState::Preparing;
                n.terms[attempt] = s.changes;
                n.sent |= 1 << name;
                out.push((Action::Begin { attempt }, n));
            }
            let may = !self.of_term || s.terms[attempt] == s.changes;
            if s.drivers[attempt] == SettleDriverState::Preparing && may && s.yes >> name & 1 == 1 {
                let mut n = *s;
                n.drivers[attempt] = SettleDriverState::Proposed;
                n.queue[attempt] = true;
                out.push((Action::Propose { attempt }, n));
            }
            let may_end = match s.drivers[attempt] {
                SettleDriverState::Preparing => true,
                SettleDriverState::Proposed => !self.drives_on,
                SettleDriverState::None | SettleDriverState::Finished => false,
            };
            if may_end {
                let mut n = *s;
                n.drivers[attempt] = SettleDriverState::Finished;
                out.push((Action::GiveUp { attempt }, n));
            }
        }
    }

    /// A driver that has not proposed may send Abort in any term, even while the next leader lags.
    fn aborting(&self, s: &State, out: &mut Vec<(Action, State)>) {
        for attempt in (0..ATTEMPTS).filter(|it| s.drivers[*it] == SettleDriverState::Preparing) {
            let mut n = *s;
            n.drivers[attempt] = SettleDriverState::Finished;
            n.aborted |= 1 << self.name(attempt);
            out.push((Action::DriverAborts { attempt }, n));
        }
    }

    fn log(&self, s: &State, out: &mut Vec<(Action, State)>) {
        for attempt in (0..ATTEMPTS).filter(|attempt| s.queue[*attempt]) {
            let mut n = *s;
            n.queue[attempt] = false;
            self.apply(&mut n, attempt);
            out.push((Action::Apply { attempt }, n));
        }
        if s.changes == self.changes {
            return;
        }
        for committed in 0..=ATTEMPTS as u8 {
            if committed > 0 && !s.queue[usize::from(committed) - 1] {
                continue;
            }
            let mut n = *s;
            n.changes += 1;
            n.queue = [false; ATTEMPTS];
            n.unread = committed;
            for driver in &mut n.drivers {
                // A driver that has not proposed yet continues until it notices the change.
                if *driver == SettleDriverState::Proposed {
                    *driver = SettleDriverState::Finished;
                }
            }
            out.push((Action::LeaderChange { committed }, n));
            for attempt in (0..ATTEMPTS).filter(|it| s.queue[*it] && !self.aborts_only_unproposed) {
                let mut aborted = n;
                aborted.aborted |= 1 << self.name(attempt);
                out.push((Action::DeposedDriverAborts { committed }, aborted));
            }
            // The old leader serves a query that it confirmed before the change, when its driver has already finished.
            // Without a lost entry, that response equals one from before the change.
            let is_lost = (0..ATTEMPTS).any(|it| s.queue[it] && self.name(it) == s.locked);
            if is_lost && s.recorded != s.locked && !self.withholds {
                n.aborted |= 1 << s.locked;
                out.push((Action::DeposedLeaderReportsAborted { committed }, n));
            }
        }
    }

    /// Whether the current leader has an active driver for an attempt.
    fn is_driven(&self, s: &State, name: u8) -> bool {
        (0..ATTEMPTS).any(|attempt| {
            let is_active = matches!(
                s.drivers[attempt],
                SettleDriverState::Preparing | SettleDriverState::Proposed
            );
            self.name(attempt) == name && is_active && s.terms[attempt] == s.changes
        })
    }

    fn participant(&self, s: &State, out: &mut Vec<(Action, State)>) {
        for name in 1..=ATTEMPTS as u8 {
            if s.sent >> name & 1 == 1 && s.locked == 0 && s.done != name {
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
        let knows = s.unread == 0 || !self.confirmed;
        let is_driven = self.checks_driver && self.is_driven(s, name);
        if knows && s.recorded != name && !is_driven && s.aborted >> name & 1 == 0 {
            let mut n = *s;
            n.aborted |= 1 << name;
            out.push((Action::ReportsAborted { name }, n));
        }
        if s.aborted >> name & 1 == 1 {
            let mut n = *s;
            n.locked = 0;
            let is_decided =
                s.committed == name || s.unread > 0 && self.name(usize::from(s.unread) - 1) == name;
            if is_decided && s.done != name {
                n.bad = 2;
            }
            out.push((Action::ParticipantAborts { name }, n));
        }
        if s.recorded == name {
            let mut n = *s;
            (n.locked, n.done) = (0, name);
            out.push((Action::ParticipantCommits { name }, n));
        }
    }
}

impl TransitionSystem for Settle {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        State::default()
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.bad != 0 {
            return;
        }
        if s.unread != 0 {
            let mut n = *s;
            n.unread = 0;
            self.apply(&mut n, usize::from(s.unread) - 1);
            out.push((Action::LeaderCatchesUp, n));
        } else {
            self.driving(s, out);
            self.log(s, out);
        }
        self.aborting(s, out);
        self.participant(s, out);
        if s.recorded != 0 && (s.done == s.recorded || !self.kept) {
            let mut n = *s;
            n.recorded = 0;
            out.push((Action::Forget, n));
        }
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        (s.bad != 0).then(|| BAD[s.bad as usize])
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        let over = s.locked == 0 && (s.committed == 0 || s.done == s.committed);
        (!over).then_some("a transaction stays prepared forever")
    }
}

/// Returns the cases of model `settle`.
pub(crate) fn cases() -> Vec<ModelCase> {
    cases! {
        "R the coordinator decides without a Prepare of its own": Holds, CORRECT;
        "R wrong: all attempts share one id": Fails("partially applied"), CORRECT, names = false;
        "R wrong: no record is reported while a driver is active": Fails("without a prepared participant"), CORRECT, checks_driver = false;
        "R wrong: a driver gives up while its entry is in flight": Fails("without a prepared participant"), CORRECT, drives_on = false;
        "R wrong: a driver proposes in a later term": Fails("without a prepared participant"), CORRECT, of_term = false;
        "R wrong: a lagging leader reports no record": Fails("aborts a committed transaction"), CORRECT, confirmed = false;
        "R wrong: a leader reports no record after it has lost the entry": Fails("aborts a committed transaction"), CORRECT, withholds = false;
        "R wrong: a deposed driver aborts after its proposal": Fails("aborts a committed transaction"), CORRECT, aborts_only_unproposed = false;
        "R wrong: record removed before the acknowledgement": Fails("aborts a committed transaction"), CORRECT, kept = false;
    }
}
