//! Model `relocated_history`: new routing rules relocate a deleted key whose history is compacted, while a watch starts or resumes at any
//! revision. A compaction may reach any subset of the groups. A change of the rules may also concern only other keys.
//!
//! Model `routing_rules` covers stale maps and the first scan. Here, a change starts with its freeze and reaches the router first.

use crate::case::Expected::*;
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const GROUPS: usize = 3;
/// The number of rule changes.
const CHANGES: u8 = 2;
/// The last revision.
const REVISIONS: u8 = 2;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RelocatedHistory {
    /// Whether a watch that starts before `since` checks the compacted revision.
    checks_start: bool,
    /// Whether the scanning group compacts the destination before it reports. The code compacts all groups, which only
    /// a watch of several groups needs.
    compacts_destination: bool,
    /// Whether a report covers the previous value of `since`.
    since_is_monotonic: bool,
    /// Whether a watch repeats a start check that a group with older rules has rejected.
    repeats_check: bool,
}

const CORRECT: RelocatedHistory = RelocatedHistory {
    checks_start: true,
    compacts_destination: true,
    since_is_monotonic: true,
    repeats_check: true,
};

#[derive(Clone, Copy, Debug, Default, Hash)]
struct GroupHistory {
    highest: u8,
    /// The group retains the events from this revision on.
    compacted: u8,
    /// The revision of the key's last deletion in this group, or 0.
    deleted: u8,
}

/// The next step of a change that relocates the key.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) enum RelocationStep {
    Scan,
    CompactDestination,
    Report,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    groups: [GroupHistory; GROUPS],
    revision: u8,
    version: u8,
    since: u8,
    /// The group that owns the key.
    owner: usize,
    /// Whether the owner still has older rules, and therefore rejects the router's requests.
    owner_lags: bool,
    /// The key's destination, and the owner's next step.
    change: Option<(usize, RelocationStep)>,
    /// The position of a watch that has passed its start check under the current rules.
    watch: Option<u8>,
    is_skipped: bool,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    DeleteKey,
    WriteOtherKey { group: usize },
    Compact { group: usize, revision: u8 },
    RelocateOtherKeys { group: usize },
    Freeze { destination: usize },
    Relocate(RelocationStep),
    GiveUp,
    InstallRules,
    StartWatch { after: u8 },
    Replay,
}

impl State {
    /// Ends a change of the rules, which makes the watch start again.
    fn next_version(mut self) -> State {
        self.version += 1;
        self.owner_lags = true;
        (self.change, self.watch) = (None, None);
        self
    }

    fn write_or_compact(&self, group: usize, out: &mut Vec<(Action, State)>) {
        if self.revision < REVISIONS {
            let mut n = *self;
            n.revision += 1;
            n.groups[group].highest = n.revision;
            out.push((Action::WriteOtherKey { group }, n));
            if group == self.owner && self.change.is_none() {
                n.groups[group].deleted = n.revision;
                out.push((Action::DeleteKey, n));
            }
        }
        for revision in self.groups[group].compacted + 1..=self.revision {
            let mut n = *self;
            n.groups[group].compacted = revision;
            out.push((Action::Compact { group, revision }, n));
        }
    }
}

impl RelocatedHistory {
    /// Activates new rules on the report of the scanning group.
    fn report(&self, s: &State, group: usize) -> State {
        let previous = if self.since_is_monotonic { s.since } else { 0 };
        State {
            since: s.groups[group].highest.max(previous),
            ..s.next_version()
        }
    }

    fn change_rules(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let (mut n, source) = (*s, s.groups[s.owner]);
        let Some((destination, step)) = s.change else {
            for group in 0..GROUPS {
                out.push((Action::RelocateOtherKeys { group }, self.report(s, group)));
                (n.change, n.watch) = (Some((group, RelocationStep::Scan)), None);
                out.push((Action::Freeze { destination: group }, n));
            }
            return;
        };
        out.push((Action::GiveUp, s.next_version()));
        match step {
            RelocationStep::Scan if source.deleted != 0 && source.deleted >= source.compacted => {
                return;
            }
            RelocationStep::Scan => {
                n.change = Some((destination, RelocationStep::CompactDestination))
            }
            RelocationStep::CompactDestination => {
                if self.compacts_destination {
                    let compacted = &mut n.groups[destination].compacted;
                    *compacted = source.compacted.max(*compacted);
                }
                n.change = Some((destination, RelocationStep::Report));
            }
            RelocationStep::Report => {
                n = self.report(s, s.owner);
                n.owner = destination;
            }
        }
        out.push((Action::Relocate(step), n));
    }

    fn watch(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let (mut n, owner) = (*s, s.groups[s.owner]);
        let Some(after) = s.watch else {
            for after in 0..s.revision {
                let is_checked = self.checks_start && after < s.since;
                let passes = match s.owner_lags {
                    true => !self.repeats_check,
                    false => after + 1 >= owner.compacted,
                };
                if !is_checked || passes {
                    n.watch = Some(after);
                    out.push((Action::StartWatch { after }, n));
                }
            }
            return;
        };
        if s.owner_lags {
            return;
        }
        // A group detects only the loss of its own events.
        let is_rejected = after < owner.deleted && owner.deleted < owner.compacted;
        let mut others = (0..GROUPS).filter(|group| *group != s.owner);
        n.is_skipped = !is_rejected && others.any(|group| s.groups[group].deleted > after);
        n.watch = None;
        out.push((Action::Replay, n));
    }
}

impl TransitionSystem for RelocatedHistory {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        State::default()
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        for group in 0..GROUPS {
            s.write_or_compact(group, out);
        }
        if s.owner_lags {
            let mut n = *s;
            n.owner_lags = false;
            out.push((Action::InstallRules, n));
        }
        if s.version < CHANGES {
            self.change_rules(s, out);
        }
        // A change ends every watch, and a frozen vnode serves no replay.
        if s.change.is_none() {
            self.watch(s, out);
        }
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        s.is_skipped.then_some("a watch skips an event")
    }

    fn terminal(&self, _: &State) -> Option<&'static str> {
        None
    }
}

/// Returns the cases of model `relocated_history`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let skips = "a watch skips an event";
    cases! {
        "Q2 correct: rules relocate a key with compacted history": Holds, CORRECT;
        "Q2 wrong: a watch ignores the compacted revision": Fails(skips), CORRECT, checks_start = false;
        "Q2 wrong: the destination is not compacted": Fails(skips), CORRECT, compacts_destination = false;
        "Q2 wrong: a later change lowers `since`": Fails(skips), CORRECT, since_is_monotonic = false;
        "Q2 wrong: a rejected start check counts as passed": Fails(skips), CORRECT, repeats_check = false;
    }
}
