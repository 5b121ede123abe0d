//! Model `marks`: progress notifications ("marks": no event at or below r follows) of two groups, and a watch over both that
//! delivers a revision once both positions have reached it.
//!
//! A group consists of a partially committed log, the leader's applied prefix, its sequencer (one requested or held
//! grant) and its pending progress request. A leader change keeps some of the uncommitted entries. The new leader may
//! lag in applying, and the deposed leader may still serve requests from its old state. A transaction writes to both
//! groups at one revision, which is granted after both leaders have applied their Prepare.

use crate::case::Expected::*;
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const LOG: usize = 4;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Marks {
    writes: [u8; 2],
    txn: bool,
    changes: [u8; 2],
    /// The number of progress requests per group.
    progress_requests: u8,
    /// Whether a mark waits for revisions that were already requested when the progress request arrived. `granted` and
    /// `flight` do the same for granted revisions and in-flight entries.
    requested: bool,
    granted: bool,
    flight: bool,
    /// Whether a deposed leader treats its in-flight entries as resolved.
    fallen_settle: bool,
    /// Whether leadership is confirmed by a quorum round that starts after the progress request.
    confirms: bool,
    /// Whether a new leader applies the first entry of its term before it sends a mark.
    first_entry: bool,
    /// Whether a mark waits for undecided transactions whose floor is below it.
    undecided: bool,
    /// Whether a mark waits for all undecided transactions.
    all_undecided: bool,
    /// Whether the watch delivers up to the minimum position of its groups, rather than the maximum.
    least: bool,
}

const CORRECT: Marks = Marks {
    writes: [1, 0],
    txn: true,
    changes: [1, 0],
    progress_requests: 1,
    requested: true,
    granted: true,
    flight: true,
    fallen_settle: false,
    confirms: true,
    first_entry: true,
    undecided: true,
    all_undecided: false,
    least: true,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum MarksLogEntry {
    #[default]
    None,
    Write(u8),
    Prepare,
    Commit(u8),
}

/// The state of a group's single outstanding revision grant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Grant {
    #[default]
    None,
    Requested,
    /// The oracle granted the revision, but the leader has not received it yet.
    Sent(u8),
    Held(u8),
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct ProgressRequest {
    /// The requested progress revision, or 0 if there is no request.
    mark: u8,
    confirmed: bool,
    /// Whether the grant that was outstanding on arrival has yet to be proposed.
    pending: bool,
    /// The number of entries that must be applied first.
    until: u8,
}

/// A replica that serves requests: the current leader or the deposed one.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct MarksLeader {
    exists: bool,
    applied: u8,
    /// The number of entries inherited from earlier terms. `first` says whether the first entry of this term is
    /// applied.
    inherited: u8,
    first: bool,
    progress_request: ProgressRequest,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct MarksGroup {
    log: [MarksLogEntry; LOG],
    length: u8,
    committed: u8,
    grant: Grant,
    /// The current leader and the deposed leader.
    leaders: [MarksLeader; 2],
    voted: bool,
    writes: u8,
    changes: u8,
    progress_requests: u8,
    /// The position of the router's follower in this group.
    position: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    bad: u8,
    granted: u8,
    commit: u8,
    groups: [MarksGroup; 2],
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    RequestRevision(usize),
    Grant { group: usize, revision: u8 },
    GrantArrives { group: usize, revision: u8 },
    Propose { group: usize, entry: String },
    Commit { group: usize, entry: String },
    Apply { group: usize, entries: u8 },
    FirstEntry(usize),
    CommitRevision(u8),
    LeaderChange { group: usize, kept: u8, applied: u8 },
    ProgressRequest { group: usize, deposed: bool, at: u8 },
    Confirmed(usize),
    Position { group: usize, deposed: bool, at: u8 },
    Mark { group: usize, deposed: bool, at: u8 },
}

const LATE: u8 = 1;
const MISSED: u8 = 2;
const BAD: [&str; 3] = [
    "",
    "an event is committed at or below the delivered revision",
    "the delivered stream misses an event",
];

impl Marks {
    /// Returns the highest revision and the floor of the undecided transaction among the first `first` entries.
    fn prefix(group: &MarksGroup, first: u8) -> (u8, Option<u8>) {
        let (mut highest, mut floor) = (0, None);
        for item in &group.log[..usize::from(first)] {
            match item {
                MarksLogEntry::None => {}
                MarksLogEntry::Write(revision) => highest = highest.max(*revision),
                MarksLogEntry::Prepare => floor = Some(highest),
                MarksLogEntry::Commit(revision) => {
                    highest = highest.max(*revision);
                    floor = None;
                }
            }
        }
        (highest, floor)
    }

    /// Returns the revision of an entry's event. A write that is not above all earlier revisions has none, because
    /// `apply` rejects it.
    fn event(group: &MarksGroup, index: u8) -> Option<u8> {
        match group.log[usize::from(index)] {
            MarksLogEntry::Write(revision) => {
                (revision > Self::prefix(group, index).0).then_some(revision)
            }
            MarksLogEntry::Commit(revision) => Some(revision),
            MarksLogEntry::None | MarksLogEntry::Prepare => None,
        }
    }

    /// Returns the revision up to which the watch has delivered a group's changes.
    fn delivered(&self, s: &State, g: usize) -> u8 {
        let [a, b] = [s.groups[0].position, s.groups[1].position];
        if self.least { a.min(b) } else { a.max(b) }.max(s.groups[g].position)
    }

    fn propose(s: &State, g: usize, entry: MarksLogEntry) -> Option<State> {
        let group = &s.groups[g];
        if usize::from(group.length) == LOG || group.log.contains(&entry) {
            return None;
        }
        let mut n = *s;
        n.groups[g].log[usize::from(group.length)] = entry;
        n.groups[g].length += 1;
        Some(n)
    }

    fn writing(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let group = &s.groups[g];
        match group.grant {
            Grant::None if group.writes > 0 => {
                let mut n = *s;
                n.groups[g].writes -= 1;
                n.groups[g].grant = Grant::Requested;
                out.push((Action::RequestRevision(g), n));
            }
            Grant::None => {}
            Grant::Requested => {
                let mut n = *s;
                n.granted += 1;
                n.groups[g].grant = Grant::Sent(n.granted);
                let revision = n.granted;
                out.push((Action::Grant { group: g, revision }, n));
            }
            Grant::Sent(revision) => {
                let mut n = *s;
                n.groups[g].grant = Grant::Held(revision);
                out.push((Action::GrantArrives { group: g, revision }, n));
            }
            Grant::Held(revision) => {
                if let Some(mut n) = Self::propose(s, g, MarksLogEntry::Write(revision)) {
                    let after = &mut n.groups[g];
                    after.grant = Grant::None;
                    let progress_request = &mut after.leaders[0].progress_request;
                    if progress_request.pending {
                        (progress_request.pending, progress_request.until) = (false, after.length);
                    }
                    let entry = format!("write at {revision}");
                    out.push((Action::Propose { group: g, entry }, n));
                }
            }
        }
        if self.txn && !group.log.contains(&MarksLogEntry::Prepare) {
            let entry = "prepare".to_owned();
            let n = Self::propose(s, g, MarksLogEntry::Prepare);
            out.extend(n.map(|n| (Action::Propose { group: g, entry }, n)));
        }
        if s.commit > 0 {
            let entry = format!("commit at {}", s.commit);
            let n = Self::propose(s, g, MarksLogEntry::Commit(s.commit));
            out.extend(n.map(|n| (Action::Propose { group: g, entry }, n)));
        }
    }

    fn committing(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let group = &s.groups[g];
        let leader = group.leaders[0];
        if group.committed < group.length {
            let mut n = *s;
            n.groups[g].committed += 1;
            let event = Self::event(group, group.committed);
            if event.is_some_and(|revision| revision <= self.delivered(s, g)) {
                n.bad = LATE;
            }
            let entry = format!("{:?}", group.log[usize::from(group.committed)]);
            out.push((Action::Commit { group: g, entry }, n));
        }
        if leader.applied < group.committed {
            let mut n = *s;
            let applied = leader.applied + 1;
            n.groups[g].leaders[0].applied = applied;
            n.groups[g].voted |= group.log[usize::from(leader.applied)] == MarksLogEntry::Prepare;
            out.push((
                Action::Apply {
                    group: g,
                    entries: applied,
                },
                n,
            ));
        }
        if !leader.first && leader.applied >= leader.inherited {
            let mut n = *s;
            n.groups[g].leaders[0].first = true;
            out.push((Action::FirstEntry(g), n));
        }
        if group.changes == 0 {
            return;
        }
        for kept in group.committed..=group.length {
            for applied in [leader.applied, leader.applied.saturating_sub(1)] {
                let mut n = *s;
                let after = &mut n.groups[g];
                after.changes -= 1;
                after.log[usize::from(kept)..].fill(MarksLogEntry::None);
                after.length = kept;
                after.grant = Grant::None;
                after.leaders[1] = leader;
                if self.fallen_settle {
                    let progress_request = &mut after.leaders[1].progress_request;
                    (progress_request.pending, progress_request.until) = (false, 0);
                }
                after.leaders[0] = MarksLeader {
                    exists: true,
                    applied,
                    inherited: kept,
                    first: false,
                    progress_request: ProgressRequest::default(),
                };
                out.push((
                    Action::LeaderChange {
                        group: g,
                        kept,
                        applied,
                    },
                    n,
                ));
            }
        }
    }

    /// Generates the progress requests to the current or the deposed leader, and their leadership confirmation.
    fn requesting(&self, s: &State, g: usize, i: usize, out: &mut Vec<(Action, State)>) {
        let group = &s.groups[g];
        let (leader, deposed) = (&group.leaders[i], i == 1);
        let progress_request = leader.progress_request;
        if progress_request.mark == 0 && group.progress_requests > 0 && s.granted > group.position {
            let mut n = *s;
            let pending = match group.grant {
                Grant::None => false,
                Grant::Requested | Grant::Sent(_) => self.requested,
                Grant::Held(_) => self.granted,
            };
            // Only the leader's own proposals count here. The first entry of its term covers the inherited ones.
            let own = group.length > leader.inherited;
            let until = if self.flight && own && !deposed {
                group.length
            } else {
                0
            };
            let mark = s.granted;
            n.groups[g].progress_requests -= 1;
            n.groups[g].leaders[i].progress_request = ProgressRequest {
                mark,
                confirmed: false,
                pending: pending && !deposed,
                until,
            };
            out.push((
                Action::ProgressRequest {
                    group: g,
                    deposed,
                    at: mark,
                },
                n,
            ));
        }
        if progress_request.mark > 0 && !progress_request.confirmed && !deposed {
            let mut n = *s;
            n.groups[g].leaders[i].progress_request.confirmed = true;
            out.push((Action::Confirmed(g), n));
        }
    }

    /// Generates the positions and marks that the current or the deposed leader reports.
    fn responding(&self, s: &State, g: usize, i: usize, out: &mut Vec<(Action, State)>) {
        let group = &s.groups[g];
        let (leader, deposed) = (&group.leaders[i], i == 1);
        let (highest, floor) = Self::prefix(group, leader.applied);
        let resolved = floor.unwrap_or(highest);
        if resolved > group.position {
            let position = resolved;
            let n = self.answer(s, g, leader.applied, position);
            out.push((
                Action::Position {
                    group: g,
                    deposed,
                    at: position,
                },
                n,
            ));
        }
        let mark = leader.progress_request.mark;
        if mark > 0 && self.may_mark(leader, floor) {
            let position = resolved.max(mark).max(group.position);
            let mut n = self.answer(s, g, leader.applied, position);
            n.groups[g].leaders[i].progress_request = ProgressRequest::default();
            out.push((
                Action::Mark {
                    group: g,
                    deposed,
                    at: mark,
                },
                n,
            ));
        }
    }

    fn may_mark(&self, leader: &MarksLeader, floor: Option<u8>) -> bool {
        let progress_request = leader.progress_request;
        let settled = !progress_request.pending && leader.applied >= progress_request.until;
        let confirmed = progress_request.confirmed || !self.confirms;
        let first = leader.first || !self.first_entry;
        let undecided = floor.is_some_and(|floor| {
            self.undecided && floor < progress_request.mark || self.all_undecided
        });
        settled && confirmed && first && !undecided
    }

    /// Advances the follower's position, with the events up to it that the responding replica has applied.
    fn answer(&self, s: &State, g: usize, applied: u8, position: u8) -> State {
        let mut n = *s;
        n.groups[g].position = position;
        let group = &s.groups[g];
        let lacking = (applied..group.committed).filter_map(|index| Self::event(group, index));
        if lacking
            .into_iter()
            .any(|revision| revision <= position && revision > group.position)
        {
            n.bad = MISSED;
        }
        // Check that the watch has every event up to the revision that it can deliver.
        for other in 0..2 {
            let group = &n.groups[other];
            let events = (0..group.committed).filter_map(|index| Self::event(group, index));
            let delivered = self.delivered(&n, other);
            let mut torn = events.filter(|revision| *revision > group.position);
            if torn.any(|revision| revision <= delivered) {
                n.bad = MISSED;
            }
        }
        n
    }
}

impl TransitionSystem for Marks {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        let leader = MarksLeader {
            exists: true,
            first: true,
            ..MarksLeader::default()
        };
        let group = |g: usize| MarksGroup {
            leaders: [leader, MarksLeader::default()],
            writes: self.writes[g],
            changes: self.changes[g],
            progress_requests: self.progress_requests,
            ..MarksGroup::default()
        };
        State {
            groups: [group(0), group(1)],
            ..State::default()
        }
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.bad != 0 {
            return;
        }
        for g in 0..2 {
            self.writing(s, g, out);
            self.committing(s, g, out);
            for i in (0..2).filter(|i| s.groups[g].leaders[*i].exists) {
                self.requesting(s, g, i, out);
                self.responding(s, g, i, out);
            }
        }
        if s.commit == 0 && s.groups.iter().all(|group| group.voted) {
            let mut n = *s;
            n.granted += 1;
            n.commit = n.granted;
            out.push((Action::CommitRevision(n.commit), n));
        }
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        (s.bad != 0).then(|| BAD[usize::from(s.bad)])
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        let behind = |group: &MarksGroup| {
            let (highest, floor) = Self::prefix(group, group.leaders[0].applied);
            floor.unwrap_or(highest) > group.position
        };
        if s.groups.iter().any(behind) {
            return Some("an event is never delivered");
        }
        let unanswered = |group: &MarksGroup| group.leaders[0].progress_request.mark > 0;
        s.groups
            .iter()
            .any(unanswered)
            .then_some("a progress request never completes")
    }
}

/// Returns the cases of model `marks`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let late = "an event is committed at or below";
    let lacks = "the delivered stream misses an event";
    let alone = Marks {
        txn: false,
        writes: [2, 1],
        progress_requests: 2,
        ..CORRECT
    };
    cases! {
        "L correct: writes": Holds, alone;
        "L correct: transaction, a write": Holds, CORRECT;
        "L correct: transaction, a write in each group": HoldsSlow, CORRECT, writes = [1, 1];
        "L correct: transaction, leader changes in both groups": HoldsSlow, CORRECT, changes = [1, 1];
        "L a mark waits for every undecided transaction": Holds, CORRECT, changes = [0, 0], all_undecided = true;
        "L wrong: requested revisions are ignored": Fails(late), alone, requested = false;
        "L wrong: granted revisions are ignored": Fails(late), alone, granted = false;
        "L wrong: in-flight entries are ignored": Fails(late), alone, flight = false;
        "L wrong: a deposed leader treats in-flight entries as resolved": Fails(late), alone, fallen_settle = true;
        "L wrong: no quorum round after the progress request": Fails(lacks), alone, confirms = false;
        "L wrong: a new leader reports progress before its first entry is applied": Fails(late), alone, first_entry = false;
        "L wrong: undecided transactions are ignored": Fails(late), CORRECT, undecided = false;
        "L wrong: delivered up to the maximum position": Fails(late), CORRECT, least = false;
    }
}
