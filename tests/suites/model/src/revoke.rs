//! Model `revoke`: the revocation of a lease whose keys are in two groups, without a dedicated cross-group protocol. The steps
//! are *begin* in the home group, *close* in each registered group, ordinary guarded deletes of the attached keys, and
//! *end* in the home group.
//!
//! Model `lease` covers time, keepalives and checkpoints, so here a revocation may start at any moment. A group consists of
//! its state and all messages ever sent to it. Each message may arrive at any time, repeatedly, and even from a deposed
//! driver, which also covers proposals in flight during a leader change. Each group has one key, which other clients
//! may overwrite. After the lease ends, its id is granted again as a new incarnation.

use crate::case::Expected::*;
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

/// The maximum number of open records that a group writes.
const RECORDS: u8 = 3;

/// The record that an attach requires in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    /// The exact record that its registration identified.
    Record,
    /// Any open record of its incarnation.
    Incarnation,
    /// No record. The registration alone is sufficient.
    Registration,
}

/// The condition under which an attached key is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    /// The key is attached to this incarnation.
    Incarnation,
    /// The key is attached to any lease with this id.
    Id,
    None,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Revoke {
    /// The number of attaches per group.
    attaches: u8,
    /// The number of overwrites by other clients, per group.
    overwrites: u8,
    /// The maximum number of leader changes in the home group.
    changes: u8,
    /// Whether the lease id is granted again.
    again: bool,
    needs: Needs,
    guard: Guard,
    /// Whether a close waits for a prepared transaction that attaches a key.
    close_waits: bool,
    /// Whether the driver reads a group's keys only after the close, rather than at any time.
    reads_closed: bool,
    /// Whether the driver's read is linearizable, rather than served by a possibly stale replica.
    reads_now: bool,
    /// Whether the driver's read waits for prepared attaches, whose keys are not attached yet.
    reads_wait: bool,
    /// Whether registrations identify the incarnation.
    registers_incarnation: bool,
    /// Whether the home group rejects registrations after *begin*.
    begin_refuses: bool,
    /// Whether *end* waits until the driver has found all groups empty.
    end_waits: bool,
    /// Whether an open record is protected from replacement by one of an earlier incarnation.
    open_rises: bool,
}

const CORRECT: Revoke = Revoke {
    attaches: 2,
    overwrites: 1,
    changes: 1,
    again: true,
    needs: Needs::Record,
    guard: Guard::Incarnation,
    close_waits: true,
    reads_closed: true,
    reads_now: true,
    reads_wait: true,
    registers_incarnation: true,
    begin_refuses: true,
    end_waits: true,
    open_rises: true,
};

/// The key does not exist. Otherwise its state is the incarnation that it is attached to, `FREE` or `OTHER`.
const ABSENT: u8 = 0;
const FREE: u8 = 3;
const OTHER: u8 = 4;

#[derive(Clone, Copy, Debug, Default, Hash)]
struct RevokeGroup {
    key: u8,
    /// The current open record, or 0 for none. `records` counts the records ever written.
    open: u8,
    records: u8,
    /// Each record's incarnation - 1, as a bit set. `accepted` holds the records whose registration the home group
    /// accepted.
    second: u8,
    accepted: u8,
    /// The incarnation to which a prepared transaction attaches the key.
    prepared: u8,
    /// The open messages, as a bit set of incarnations. `deletes` holds the delete messages.
    opens: u8,
    deletes: u8,
    attaches: u8,
    overwrites: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Life {
    #[default]
    Live,
    Begun,
    Ended,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    bad: u8,
    incarnation: u8,
    life: Life,
    /// The groups registered for the current incarnation.
    registered: u8,
    changes: u8,
    /// The groups that the driver knows to be closed. `empty` holds those that it knows to be empty.
    closed: u8,
    empty: u8,
    groups: [RevokeGroup; 2],
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    LooksUp {
        group: usize,
        incarnation: u8,
    },
    Open {
        group: usize,
        incarnation: u8,
        record: u8,
    },
    Register {
        group: usize,
        record: u8,
    },
    Attach {
        group: usize,
        incarnation: u8,
    },
    PrepareAttach {
        group: usize,
        incarnation: u8,
    },
    Decide {
        group: usize,
        commit: bool,
    },
    Overwrite {
        group: usize,
        other_lease: bool,
    },
    Begin,
    NewDriver,
    Close {
        group: usize,
        incarnation: u8,
    },
    ReadKeys {
        group: usize,
        found: bool,
    },
    Delete {
        group: usize,
        incarnation: u8,
    },
    End,
    GrantAgain,
}

const VISIBLE: u8 = 1;
const LATER: u8 = 2;
const OTHERS: u8 = 3;
const BAD: [&str; 4] = [
    "",
    "a key of an ended lease is visible",
    "a key is attached to an ended lease",
    "a key that is not attached to the lease is deleted",
];

impl Revoke {
    fn incarnation(group: &RevokeGroup, record: u8) -> u8 {
        1 + (group.second >> record & 1)
    }

    fn is_over(s: &State, incarnation: u8) -> bool {
        incarnation < s.incarnation || s.life == Life::Ended
    }

    /// Generates open records and their registrations.
    fn opening(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let group = s.groups[g];
        let incarnation = s.incarnation;
        if s.life == Life::Live && group.attaches > 0 && group.opens >> incarnation & 1 == 0 {
            let mut n = *s;
            n.groups[g].opens |= 1 << incarnation;
            out.push((
                Action::LooksUp {
                    group: g,
                    incarnation,
                },
                n,
            ));
        }
        let stands = Self::incarnation(&group, group.open);
        for incarnation in (1..=2).filter(|one| group.opens >> one & 1 == 1) {
            let replaces =
                group.open == 0 || stands < incarnation || stands > incarnation && !self.open_rises;
            if group.records < RECORDS && replaces {
                let mut n = *s;
                let after = &mut n.groups[g];
                after.records += 1;
                after.open = after.records;
                after.second |= (incarnation - 1) << after.open;
                let record = after.open;
                out.push((
                    Action::Open {
                        group: g,
                        incarnation,
                        record,
                    },
                    n,
                ));
            }
        }
        for record in (1..=group.records).filter(|one| group.accepted >> one & 1 == 0) {
            let named = Self::incarnation(&group, record);
            let same = named == s.incarnation || !self.registers_incarnation;
            let takes = match s.life {
                Life::Live => true,
                Life::Begun => !self.begin_refuses,
                Life::Ended => false,
            };
            if same && takes {
                let mut n = *s;
                n.groups[g].accepted |= 1 << record;
                n.registered |= 1 << g;
                out.push((Action::Register { group: g, record }, n));
            }
        }
    }

    /// Generates attaching puts, alone or in a cross-group transaction, and overwrites by other clients.
    fn writing(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let group = s.groups[g];
        if group.prepared > 0 {
            for commit in [false, true] {
                let mut n = *s;
                n.groups[g].prepared = 0;
                if commit {
                    self.attach(&mut n, g, group.prepared);
                }
                out.push((Action::Decide { group: g, commit }, n));
            }
            return;
        }
        if group.attaches > 0 {
            for incarnation in (1..=2).filter(|one| self.may_attach(&group, *one)) {
                let mut n = *s;
                n.groups[g].attaches -= 1;
                self.attach(&mut n, g, incarnation);
                out.push((
                    Action::Attach {
                        group: g,
                        incarnation,
                    },
                    n,
                ));
                let mut n = *s;
                n.groups[g].attaches -= 1;
                n.groups[g].prepared = incarnation;
                out.push((
                    Action::PrepareAttach {
                        group: g,
                        incarnation,
                    },
                    n,
                ));
            }
        }
        if group.overwrites > 0 && matches!(group.key, 1 | 2) {
            for (key, other_lease) in [(FREE, false), (OTHER, true)] {
                let mut n = *s;
                n.groups[g].overwrites -= 1;
                n.groups[g].key = key;
                out.push((
                    Action::Overwrite {
                        group: g,
                        other_lease,
                    },
                    n,
                ));
            }
        }
    }

    /// Whether an attach that was sent after its registration was accepted can be applied in this state.
    fn may_attach(&self, group: &RevokeGroup, incarnation: u8) -> bool {
        let mut records = (1..=group.records).filter(|record| {
            group.accepted >> record & 1 == 1 && Self::incarnation(group, *record) == incarnation
        });
        match self.needs {
            Needs::Record => records.any(|record| record == group.open),
            Needs::Incarnation => {
                let stands = group.open > 0 && Self::incarnation(group, group.open) == incarnation;
                stands && records.next().is_some()
            }
            Needs::Registration => records.next().is_some(),
        }
    }

    fn attach(&self, n: &mut State, g: usize, incarnation: u8) {
        n.groups[g].key = incarnation;
        if Self::is_over(n, incarnation) {
            n.bad = LATER;
        }
    }

    /// Generates the steps of the home group, whose leader drives the revocation.
    fn home(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let mut n = *s;
        match s.life {
            Life::Live => {
                n.life = Life::Begun;
                out.push((Action::Begin, n));
            }
            Life::Begun => {
                let done = s.empty & s.registered == s.registered || !self.end_waits;
                if done && s.closed & s.registered == s.registered {
                    n.life = Life::Ended;
                    (n.closed, n.empty) = (0, 0);
                    if s.groups.iter().any(|group| group.key == s.incarnation) {
                        n.bad = VISIBLE;
                    }
                    out.push((Action::End, n));
                }
            }
            Life::Ended if self.again && s.incarnation == 1 => {
                n.incarnation = 2;
                n.life = Life::Live;
                n.registered = 0;
                out.push((Action::GrantAgain, n));
            }
            Life::Ended => {}
        }
        if s.life == Life::Begun && s.changes > 0 {
            let mut n = *s;
            n.changes -= 1;
            (n.closed, n.empty) = (0, 0);
            out.push((Action::NewDriver, n));
        }
    }

    /// Generates the driver's steps in a registered group. Its deletes may arrive late.
    fn driving(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let (group, incarnation) = (s.groups[g], s.incarnation);
        let registered = s.life == Life::Begun && s.registered >> g & 1 == 1;
        if registered && s.closed >> g & 1 == 0 && (group.prepared == 0 || !self.close_waits) {
            let mut n = *s;
            n.closed |= 1 << g;
            if group.open > 0 && Self::incarnation(&group, group.open) == incarnation {
                n.groups[g].open = 0;
            }
            out.push((
                Action::Close {
                    group: g,
                    incarnation,
                },
                n,
            ));
        }
        let may_read = s.closed >> g & 1 == 1 || !self.reads_closed;
        if registered && may_read && s.empty >> g & 1 == 0 {
            let waits = group.prepared > 0 && self.reads_wait;
            let attached = group.key == incarnation;
            if !waits && attached && group.deletes >> incarnation & 1 == 0 {
                let mut n = *s;
                n.groups[g].deletes |= 1 << incarnation;
                let found = true;
                out.push((Action::ReadKeys { group: g, found }, n));
            }
            if !waits && !attached || !self.reads_now {
                let mut n = *s;
                n.empty |= 1 << g;
                let found = false;
                out.push((Action::ReadKeys { group: g, found }, n));
            }
        }
        for incarnation in (1..=2).filter(|one| group.deletes >> one & 1 == 1) {
            let matches = match self.guard {
                Guard::Incarnation => group.key == incarnation,
                Guard::Id => matches!(group.key, 1 | 2),
                Guard::None => group.key != ABSENT,
            };
            if matches && group.prepared == 0 {
                let mut n = *s;
                n.groups[g].key = ABSENT;
                if group.key != incarnation {
                    n.bad = OTHERS;
                }
                out.push((
                    Action::Delete {
                        group: g,
                        incarnation,
                    },
                    n,
                ));
            }
        }
    }
}

impl TransitionSystem for Revoke {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        let group = RevokeGroup {
            attaches: self.attaches,
            overwrites: self.overwrites,
            ..RevokeGroup::default()
        };
        State {
            incarnation: 1,
            changes: self.changes,
            groups: [group; 2],
            ..State::default()
        }
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.bad != 0 {
            return;
        }
        self.home(s, out);
        for g in 0..2 {
            self.opening(s, g, out);
            self.writing(s, g, out);
            self.driving(s, g, out);
        }
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        (s.bad != 0).then(|| BAD[usize::from(s.bad)])
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        (s.life != Life::Ended).then_some("the lease never ends")
    }
}

const SEEN: &str = "a key of an ended lease is visible";
const APPEARS: &str = "a key is attached to an ended lease";
const DELETED: &str = "a key that is not attached to the lease is deleted";

/// Returns the cases of model `revoke`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let once = Revoke {
        again: false,
        ..CORRECT
    };
    cases! {
        "M correct: attached, overwritten, revoked": Holds, once;
        "M correct: the id is granted again": Holds, CORRECT;
        "M correct: two driver changes": HoldsSlow, CORRECT, changes = 2;
        "M an earlier open record replaces a later one": Holds, CORRECT, open_rises = false;
        "M wrong: an attach accepts any open record of its incarnation": Fails(APPEARS), once, needs = Needs::Incarnation;
        "M wrong: an attach needs no open record": Fails(APPEARS), once, needs = Needs::Registration;
        "M closed during a prepared attach, the read waits": Holds, once, close_waits = false;
        "M closed after prepared attaches, the read does not wait": Holds, once, reads_wait = false;
        "M wrong: neither close nor read waits for prepared attaches": Fails(SEEN), once, close_waits = false, reads_wait = false;
        "M wrong: registered after begin": Fails(SEEN), once, begin_refuses = false;
        "M wrong: the driver reads keys before the close": Fails(SEEN), once, reads_closed = false;
        "M wrong: the driver reads a stale replica": Fails(SEEN), once, reads_now = false;
        "M wrong: end does not wait for the deletes": Fails(SEEN), once, end_waits = false;
        "M wrong: deletes without a guard": Fails(DELETED), once, guard = Guard::None;
        "M wrong: the guard checks only the id": Fails(DELETED), CORRECT, guard = Guard::Id;
        "M wrong: registrations omit the incarnation": Fails(APPEARS), CORRECT, registers_incarnation = false;
    }
}
