//! Model `history`: a read at revision R runs concurrently with a compaction at C. The reader may access data that the
//! compaction is deleting, and must either fail with `compacted` or see the state at R.
//!
//! The model has two keys with history, read in consecutive pages. It includes puts, deletes of one key, compactions,
//! and a move of both keys to a group with a different compacted revision.

use crate::case::Expected::*;
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const REVISIONS: usize = 4;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompactionModel {
    compactions: u8,
    moves: bool,
    checks: Checks,
    publishes: Publishes,
    /// Whether a move raises the target's compaction floor to the maximum of both groups.
    floor_moves: bool,
    /// Whether compaction keeps the newest version at or below C.
    keeps_newest: bool,
}

/// The point at which a reader checks the group's compacted revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Checks {
    /// After reading each page.
    After,
    /// Before reading each page.
    Before,
    /// After reading the first page only.
    FirstPage,
    Never,
}

/// The point at which a compaction publishes its revision to readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Publishes {
    /// Before deleting any version.
    First,
    /// After deleting all versions.
    Last,
}

const CORRECT: CompactionModel = CompactionModel {
    compactions: 2,
    moves: true,
    checks: Checks::After,
    publishes: Publishes::First,
    floor_moves: true,
    keeps_newest: true,
};

/// A version of a key: a put or a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct KeyVersion {
    key: u8,
    put: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct CompactingGroup {
    /// The stored versions, as a bit set of revisions.
    stored: u8,
    /// The compacted revision that readers see.
    compacted: u8,
    /// The revision of the running compaction. `keys` holds the keys that it has yet to process.
    compacting: u8,
    keys: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    bad: u8,
    /// Every version ever written, indexed by revision - 1.
    written: [Option<KeyVersion>; REVISIONS],
    granted: u8,
    group: [CompactingGroup; 2],
    owner: u8,
    /// The catalog's compaction revision.
    catalog: u8,
    compactions: u8,
    /// The reader's phase: 0 not started, then three steps per page (load the compacted revision, read, check), 9
    /// finished.
    phase: u8,
    read_at: u8,
    /// The compacted revision loaded before the page was read.
    loaded: u8,
    /// The revision of the version that the page returned, or 0 if there was none.
    saw: u8,
    /// The group that serves the page.
    from: u8,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    Write { key: u8, put: bool, revision: u8 },
    Compact { group: usize, at: u8 },
    Delete { group: usize, key: u8 },
    Move,
    ReaderTakes(u8),
    ReaderLoads { compacted: u8 },
    ReaderReads { key: u8, saw: u8 },
    ReaderReturns { key: u8 },
    ReaderRefuses,
}

impl CompactionModel {
    /// Returns the revision of the key's newest stored version at or below `at`, or 0 if there is none or it is a
    /// tombstone.
    fn version(s: &State, stored: u8, key: u8, at: u8) -> u8 {
        let newest = (1..=at).rev().find(|revision| {
            let version = s.written[usize::from(*revision) - 1];
            stored >> revision & 1 == 1 && version.is_some_and(|version| version.key == key)
        });
        let put = |revision: &u8| {
            let version = s.written[usize::from(*revision) - 1];
            version.is_some_and(|version| version.put)
        };
        newest.filter(put).unwrap_or(0)
    }

    fn writing(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if usize::from(s.granted) == REVISIONS {
            return;
        }
        for (key, put) in [(0, true), (0, false), (1, true)] {
            let mut n = *s;
            n.granted += 1;
            let revision = n.granted;
            n.written[usize::from(revision) - 1] = Some(KeyVersion { key, put });
            n.group[usize::from(s.owner)].stored |= 1 << revision;
            out.push((Action::Write { key, put, revision }, n));
        }
    }

    fn compacting(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let group = s.group[g];
        if group.compacting == 0 {
            // Either the catalog's compaction revision advances, or a group catches up with it.
            let first = if s.compactions < self.compactions {
                s.catalog + 1
            } else {
                s.catalog
            };
            let last = if first > s.catalog {
                s.granted
            } else {
                s.catalog
            };
            for at in first.max(group.compacted + 1)..=last {
                let mut n = *s;
                n.compactions += u8::from(at > s.catalog);
                n.catalog = n.catalog.max(at);
                let group = &mut n.group[g];
                (group.compacting, group.keys) = (at, 0b11);
                if self.publishes == Publishes::First {
                    group.compacted = at;
                }
                out.push((Action::Compact { group: g, at }, n));
            }
            return;
        }
        for key in (0..2).filter(|key| group.keys >> key & 1 == 1) {
            let mut n = *s;
            let at = group.compacting;
            let newest = Self::version(s, group.stored, key, at);
            for revision in 1..=at {
                let version = s.written[usize::from(revision) - 1];
                let of_key = version.is_some_and(|version| version.key == key);
                let stays = revision == newest && self.keeps_newest;
                if of_key && !stays {
                    n.group[g].stored &= !(1 << revision);
                }
            }
            n.group[g].keys &= !(1 << key);
            if n.group[g].keys == 0 {
                n.group[g].compacting = 0;
                n.group[g].compacted = n.group[g].compacted.max(at);
            }
            out.push((Action::Delete { group: g, key }, n));
        }
    }

    fn moving(&self, s: &State, out: &mut Vec<(Action, State)>) {
        // Compaction waits while the vnode is frozen.
        if self.moves && s.owner == 0 && s.group.iter().all(|group| group.compacting == 0) {
            let mut n = *s;
            let source = n.group[0];
            n.owner = 1;
            n.group[1].stored = source.stored;
            if self.floor_moves {
                n.group[1].compacted = n.group[1].compacted.max(source.compacted);
            }
            out.push((Action::Move, n));
        }
    }

    fn reading(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let mut n = *s;
        if s.phase == 0 {
            for at in 1..=s.granted {
                (n.phase, n.read_at) = (1, at);
                out.push((Action::ReaderTakes(at), n));
            }
            return;
        }
        if s.phase == 9 {
            return;
        }
        let (page, step) = ((s.phase - 1) / 3, (s.phase - 1) % 3);
        let key = page;
        match step {
            0 => {
                n.from = s.owner;
                n.loaded = s.group[usize::from(s.owner)].compacted;
                n.phase += 1;
                let compacted = n.loaded;
                out.push((Action::ReaderLoads { compacted }, n));
            }
            1 => {
                let group = s.group[usize::from(s.from)];
                n.saw = Self::version(s, group.stored, key, s.read_at);
                n.phase += 1;
                out.push((Action::ReaderReads { key, saw: n.saw }, n));
            }
            _ => {
                let compacted = match self.checks {
                    Checks::After => s.group[usize::from(s.from)].compacted,
                    Checks::FirstPage if page == 0 => s.group[usize::from(s.from)].compacted,
                    Checks::Before => s.loaded,
                    Checks::FirstPage | Checks::Never => 0,
                };
                (n.saw, n.loaded, n.from) = (0, 0, 0);
                if s.read_at < compacted {
                    n.phase = 9;
                    out.push((Action::ReaderRefuses, n));
                    return;
                }
                if s.saw != Self::version(s, u8::MAX, key, s.read_at) {
                    n.bad = 1;
                }
                n.phase = if page == 1 { 9 } else { s.phase + 1 };
                out.push((Action::ReaderReturns { key }, n));
            }
        }
    }
}

impl TransitionSystem for CompactionModel {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        State::default()
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.bad != 0 {
            return;
        }
        self.writing(s, out);
        for g in 0..2 {
            self.compacting(s, g, out);
        }
        self.moving(s, out);
        self.reading(s, out);
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        (s.bad != 0).then_some("a read at R differs from the state at R")
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        (s.phase != 9).then_some("a read never completes")
    }
}

/// Returns the cases of model `history`.
pub(crate) fn cases() -> Vec<ModelCase> {
    cases! {
        "J correct: read at R during compaction": Holds, CORRECT;
        "J wrong: the reader never checks the compacted revision": Fails("differs from the state at R"), CORRECT, checks = Checks::Never;
        "J wrong: compacted revision loaded before the data": Fails("differs from the state at R"), CORRECT, checks = Checks::Before;
        "J wrong: compacted revision checked only for the first page": Fails("differs from the state at R"), CORRECT, checks = Checks::FirstPage;
        "J wrong: compacted revision published after the deletion": Fails("differs from the state at R"), CORRECT, publishes = Publishes::Last;
        "J wrong: a move does not transfer the compaction floor": Fails("differs from the state at R"), CORRECT, floor_moves = false;
        "J wrong: the newest version at C is deleted": Fails("differs from the state at R"), CORRECT, keeps_newest = false;
    }
}
