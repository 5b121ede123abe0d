//! Model `replicas`: a group of A, B and C replaces C with D. The model is a small Raft with joint consensus, log entries,
//! elections, and a deposed leader that still believes that it leads. C is wiped once the group confirms its removal,
//! and its node may restart with a stale map that still lists C.
//!
//! In a rebuild, C is quarantined and is removed before its successor joins, because both are on the same node. The model
//! covers the removal; the successor then joins like D. A may lose its disk at any time.
//!
//! A leader may also undo the change, by returning from the joint membership to the old one. The leader of the first term
//! has no predecessor, so the model omits the entry that it commits before any change.
//!
//! Safety does not depend on why the catalog requests the change, so any leader may start it at any time.

use crate::case::Expected::*;
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

/// The old members, as a bit set of A, B, C and D.
const OLD: u8 = 0b0111;
const NEW: u8 = 0b1011;
/// The members during a rebuild of C.
const WITHOUT_C: u8 = 0b0011;
const A: usize = 0;
const C: usize = 2;
const REPLICAS: usize = 4;
/// The maximum number of entries in a log.
const LEN: usize = 3;

const WRITE: u8 = 1;
const JOINT: u8 = 2;
const FINAL: u8 = 3;
const UNDONE: u8 = 4;
/// The kind of an entry is in its lower bits.
const KIND_BITS: u8 = 3;
const KIND_MASK: u8 = (1 << KIND_BITS) - 1;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replicas {
    terms: u8,
    /// Whether the change uses joint consensus, which requires a majority of both the old and the new members.
    joint: bool,
    /// Whether a replica is wiped only after the group confirms its removal, rather than as soon as a map schedules it.
    wipes_confirmed: bool,
    /// Whether a wiped replica is prevented from restarting.
    born_once: bool,
    /// The members after the change.
    new: u8,
    /// Whether C may be quarantined, and A may lose its disk.
    bad_disks: bool,
    /// Whether a leader may undo the change.
    undo: bool,
    /// Whether a new leader commits an entry of its term before it changes the membership.
    commits_first: bool,
}

const CORRECT: Replicas = Replicas {
    terms: 3,
    joint: true,
    wipes_confirmed: true,
    born_once: true,
    new: NEW,
    bad_disks: false,
    undo: false,
    commits_first: true,
};

const REBUILD: Replicas = Replicas {
    terms: 2,
    new: WITHOUT_C,
    bad_disks: true,
    ..CORRECT
};

/// A log. Each entry has its term in the upper bits, and 0 marks an empty slot.
type ModelRaftLog = [u8; LEN];

#[derive(Clone, Copy, Debug, Default, Hash)]
struct ModelRaftReplica {
    term: u8,
    log: ModelRaftLog,
    is_wiped: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    replicas: [ModelRaftReplica; REPLICAS],
    /// The leader of each term, numbered from 1, or 0 for none.
    leads: [u8; 4],
    /// The entries that any leader has reported as committed.
    committed: ModelRaftLog,
    /// The log that C keeps on disk while it is quarantined.
    quarantined: Option<ModelRaftLog>,
    is_lost: bool,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    Elect { leader: usize, term: u8, votes: u8 },
    Append { leader: usize, kind: u8 },
    Send { leader: usize, to: usize },
    Commit { leader: usize, entries: usize },
    Wipe,
    StartAgain,
    Quarantine,
    LoseDisk,
}

fn len(log: &ModelRaftLog) -> usize {
    log.iter().take_while(|entry| **entry != 0).count()
}

fn starts_with(log: &ModelRaftLog, other: &ModelRaftLog) -> bool {
    let count = len(other);
    log[..count] == other[..count]
}

/// Returns the kind of the latest membership entry in a log.
fn members(log: &ModelRaftLog) -> u8 {
    let mut kinds = log.iter().map(|entry| entry & KIND_MASK);
    kinds.rfind(|kind| *kind >= JOINT).unwrap_or(WRITE)
}

/// Whether the given replicas form a quorum under a log's membership.
fn is_quorum(new: u8, log: &ModelRaftLog, some: u8) -> bool {
    let most = |all: u8| 2 * (all & some).count_ones() > all.count_ones();
    match members(log) {
        JOINT => most(OLD) && most(new),
        FINAL => most(new),
        _ => most(OLD),
    }
}

/// Returns the key by which logs are compared: the term of the last entry, then the length.
fn age(log: &ModelRaftLog) -> (u8, usize) {
    let count = len(log);
    let term = log[..count].last().map_or(0, |entry| entry >> KIND_BITS);
    (term, count)
}

impl Replicas {
    fn elections(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let term = 1 + s.leads.iter().take_while(|leader| **leader != 0).count() as u8;
        if term > self.terms {
            return;
        }
        for (leader, one) in s.replicas.iter().enumerate() {
            let votes_for = |voter: &ModelRaftReplica| {
                !voter.is_wiped && voter.term < term && age(&voter.log) <= age(&one.log)
            };
            for votes in (0..1_u8 << REPLICAS).filter(|votes| votes >> leader & 1 == 1) {
                let voters = || (0..REPLICAS).filter(|voter| votes >> voter & 1 == 1);
                let is_least =
                    voters().all(|voter| !is_quorum(self.new, &one.log, votes & !(1 << voter)));
                if !is_quorum(self.new, &one.log, votes)
                    || !is_least
                    || !voters().all(|voter| votes_for(&s.replicas[voter]))
                {
                    continue;
                }
                let mut n = *s;
                voters().for_each(|voter| n.replicas[voter].term = term);
                n.leads[usize::from(term) - 1] = leader as u8 + 1;
                n.is_lost |= !starts_with(&one.log, &s.committed);
                out.push((
                    Action::Elect {
                        leader,
                        term,
                        votes,
                    },
                    n,
                ));
            }
        }
    }

    fn lead(&self, s: &State, leader: usize, out: &mut Vec<(Action, State)>) {
        let one = s.replicas[leader];
        let count = len(&one.log);
        let has_settled = |kind: u8| s.committed.iter().any(|entry| entry & KIND_MASK == kind);
        let is_own = |entry: &u8| entry >> KIND_BITS == one.term;
        let may_change = !self.commits_first || one.term == 1 || s.committed.iter().any(is_own);
        for kind in [WRITE, JOINT, FINAL, UNDONE] {
            let may = match (kind, members(&one.log)) {
                (WRITE, _) => true,
                _ if !may_change => false,
                (JOINT, WRITE) => self.joint,
                (FINAL, JOINT) => has_settled(JOINT),
                (UNDONE, JOINT) => self.undo && has_settled(JOINT),
                (FINAL, WRITE) => !self.joint,
                _ => false,
            };
            if may && count < LEN {
                let mut n = *s;
                n.replicas[leader].log[count] = one.term << KIND_BITS | kind;
                out.push((Action::Append { leader, kind }, n));
            }
        }
        for (to, other) in s.replicas.iter().enumerate() {
            let is_new = other.term < one.term || !starts_with(&other.log, &one.log);
            if to != leader && !other.is_wiped && other.term <= one.term && is_new {
                let mut n = *s;
                n.replicas[to].term = one.term;
                if !starts_with(&other.log, &one.log) {
                    n.replicas[to].log = one.log;
                }
                out.push((Action::Send { leader, to }, n));
            }
        }
        // Committing an entry of the leader's own term also commits all earlier entries.
        let own = (1..=count).filter(|entries| is_own(&one.log[entries - 1]));
        for entries in own.filter(|entries| *entries > len(&s.committed)) {
            let mut log = ModelRaftLog::default();
            log[..entries].copy_from_slice(&one.log[..entries]);
            let has_it = |other: &ModelRaftReplica| {
                other.term == one.term && !other.is_wiped && starts_with(&other.log, &log)
            };
            if is_quorum(self.new, &one.log, bits(s, has_it)) {
                let mut n = *s;
                n.is_lost |= !starts_with(&log, &s.committed);
                n.committed = log;
                out.push((Action::Commit { leader, entries }, n));
            }
        }
    }

    /// Generates the wipe of C once its node learns of the removal, and its restart.
    fn leaving(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let mut n = *s;
        if s.replicas[C].is_wiped && s.quarantined.is_none() {
            if !self.born_once {
                n.replicas[C] = ModelRaftReplica::default();
                out.push((Action::StartAgain, n));
            }
            return;
        }
        let leaders = s.leads.iter().take_while(|leader| **leader != 0);
        let refuses = leaders.enumerate().any(|(term, leader)| {
            let one = &s.replicas[usize::from(*leader) - 1];
            let confirms = |other: &ModelRaftReplica| other.term == one.term && !other.is_wiped;
            usize::from(one.term) == term + 1
                && members(&one.log) == FINAL
                && members(&s.committed) == FINAL
                && is_quorum(self.new, &one.log, bits(s, confirms))
        });
        if refuses || !self.wipes_confirmed {
            n.replicas[C] = ModelRaftReplica {
                is_wiped: true,
                ..ModelRaftReplica::default()
            };
            n.quarantined = None;
            out.push((Action::Wipe, n));
        }
    }

    /// Generates the quarantine of C, which stops it and keeps its log, and the loss of A's disk.
    fn disk_faults(s: &State, out: &mut Vec<(Action, State)>) {
        for (action, replica) in [(Action::Quarantine, C), (Action::LoseDisk, A)] {
            if s.replicas[replica].is_wiped {
                continue;
            }
            let mut n = *s;
            if replica == C {
                n.quarantined = Some(s.replicas[C].log);
            }
            n.replicas[replica] = ModelRaftReplica {
                is_wiped: true,
                ..ModelRaftReplica::default()
            };
            out.push((action, n));
        }
    }
}

fn bits(s: &State, is_one: impl Fn(&ModelRaftReplica) -> bool) -> u8 {
    let replicas = s.replicas.iter().enumerate();
    replicas.fold(0, |all, (at, replica)| {
        all | u8::from(is_one(replica)) << at
    })
}

impl TransitionSystem for Replicas {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        State::default()
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.is_lost {
            return;
        }
        self.elections(s, out);
        for (term, leader) in (1..).zip(s.leads.iter().take_while(|leader| **leader != 0)) {
            let leader = usize::from(*leader) - 1;
            // A leader keeps acting until it learns of a later term.
            if s.replicas[leader].term == term && !s.replicas[leader].is_wiped {
                self.lead(s, leader, out);
            }
        }
        self.leaving(s, out);
        if self.bad_disks {
            Self::disk_faults(s, out);
        }
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        if s.is_lost {
            return Some("a committed entry is lost");
        }
        let logs = s.replicas.iter().map(|replica| replica.log);
        let mut logs = logs.chain(s.quarantined);
        let has_copy = logs.any(|log| starts_with(&log, &s.committed));
        (self.bad_disks && !has_copy).then_some("the last copy of an entry is deleted")
    }

    fn terminal(&self, _: &State) -> Option<&'static str> {
        None
    }
}

/// Returns the cases of model `replicas`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let lost = "a committed entry is lost";
    cases! {
        "P correct: D replaces C": Holds, CORRECT;
        "P correct: C is wiped too early, but never restarts": Holds, CORRECT, wipes_confirmed = false, terms = 2;
        "P correct: a new leader undoes the change": Holds, CORRECT, undo = true;
        "P wrong: a new leader undoes the change before it commits an entry": Fails(lost), CORRECT, undo = true, commits_first = false;
        "P wrong: membership changes without joint consensus": Fails(lost), CORRECT, joint = false;
        "P wrong: C restarts with an empty state": Fails(lost), CORRECT, born_once = false;
        "P wrong: C restarts with an empty state while still a member": Fails(lost), CORRECT, born_once = false, wipes_confirmed = false;
        "P correct: quarantined C is removed for a rebuild": Holds, REBUILD;
        "P wrong: a rebuild deletes C before its removal is committed": Fails("last copy"), REBUILD, wipes_confirmed = false;
        "P wrong: a rebuild reuses the ID of C": Fails(lost), REBUILD, bad_disks = false, born_once = false, wipes_confirmed = false;
    }
}
