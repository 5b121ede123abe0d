//! Model `resumed_copy`: the copy of a move resumes at the destination's checkpoint, after each of two leader changes.
//!
//! Revisions 1 and 2 create the keys a and b, revision 3 deletes a, and revision 4 replaces b. Revision 3 is a cross-group
//! transaction that commits last, and b has a lease. A new leader may lag, and each replica removes compacted history on
//! its own. A part has one record, and arrives in one step together with its checkpoint: model `moves` covers the fencing.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::{TransitionSystem, steps};
use crate::revisions::{between, only};

const DIFFERS: &str = "the complete copy differs from the source";
const ORPHAN: &str = "a history record has no index entry, so compaction misses it";
const UNREGISTERED: &str = "the lease of a moved key does not know the destination";
const RETRIES: &str = "one compaction fails the copy repeatedly";

/// The applied revisions, the resolved revision and the versions of both keys, by the number of applied entries.
const APPLIED: [u8; 5] = [0, 0b10, 0b110, 0b1_0110, 0b1_1110];
const RESOLVED: [u8; 5] = [0, 1, 2, 2, 4];
const VERSIONS: [[u8; 2]; 5] = [[0, 0], [1, 0], [1, 2], [1, 4], [0, 4]];
/// The revisions that leave a history record.
const REPLACING: u8 = 0b1_1000;
/// The cursor of the first pass visits two current records, four index entries and four history records.
const INDEX: u8 = 2;
const HISTORY: u8 = 6;
const END: u8 = 10;

/// The rules that a case can remove.
#[derive(Clone, Copy, Debug, PartialEq)]
enum CopyRule {
    KeepsRevision,
    LowersRevision,
    StopsAtResolved,
    DefersNewHistory,
    SkipsCompactedHistory,
    ChecksCompaction,
    ChecksVoters,
    ClearsOnRestart,
    RecallsLeases,
}

#[derive(Clone, Copy, Debug)]
struct ResumedCopy {
    without: Option<CopyRule>,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct CopyProgress {
    revision: u8,
    cursor: u8,
    /// Stands for the source's voters, which a recovery changes.
    is_recovered: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct CopyPass {
    is_first: bool,
    cursor: u8,
    /// The number of entries in the snapshot.
    snapshot: usize,
    /// The revisions whose history the pass sends.
    revisions: u8,
    /// The revision after which the next pass starts.
    through: u8,
    /// The revision of the next checkpoint.
    copied: u8,
    knows_lease: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct CopiedRecords {
    versions: [u8; 2],
    index: u8,
    history: u8,
    checkpoint: Option<CopyProgress>,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct ResumedCopyState {
    committed: usize,
    compacted: u8,
    is_recovered: bool,
    leader_changes: u8,
    /// The leader's applied entries, the revision up to which it has removed history, and its failed copies.
    applied: usize,
    removed: u8,
    failures: u8,
    pass: Option<CopyPass>,
    destination: CopiedRecords,
}

impl ResumedCopyState {
    fn first_pass(&self) -> CopyPass {
        CopyPass {
            is_first: true,
            snapshot: self.applied,
            revisions: APPLIED[self.applied] & between(self.removed, 4),
            through: RESOLVED[self.applied],
            copied: RESOLVED[self.applied],
            ..CopyPass::default()
        }
    }

    fn start_next_pass(&mut self, last: CopyPass) {
        let is_possible = self.removed <= last.through;
        self.failures += u8::from(!is_possible);
        self.pass = is_possible.then_some(CopyPass {
            is_first: false,
            cursor: INDEX,
            revisions: APPLIED[self.applied] & between(last.through, 4),
            copied: last.through,
            knows_lease: last.knows_lease,
            ..self.first_pass()
        });
    }

    fn change_leader(&mut self, applied: usize) {
        (self.applied, self.removed, self.failures, self.pass) = (applied, 0, 0, None);
        self.leader_changes += 1;
    }

    /// Returns the finished pass if it could be the last one, which reads a frozen source.
    fn last_pass(&self) -> Option<CopyPass> {
        let is_last = |it: &CopyPass| !it.is_first && it.snapshot == self.committed;
        self.pass.filter(|it| it.cursor == END && is_last(it))
    }
}

impl ResumedCopy {
    fn has(&self, rule: CopyRule) -> bool {
        self.without != Some(rule)
    }

    fn adopt(&self, s: &mut ResumedCopyState) {
        let resumed = s.destination.checkpoint.and_then(|it| self.resume(s, it));
        if resumed.is_none() && self.has(CopyRule::ClearsOnRestart) {
            s.destination = CopiedRecords::default();
        }
        s.pass = resumed.or(Some(s.first_pass()));
    }

    fn resume(&self, s: &ResumedCopyState, checkpoint: CopyProgress) -> Option<CopyPass> {
        let mut pass = s.first_pass();
        if !self.has(CopyRule::LowersRevision) {
            pass.through = checkpoint.revision;
        } else if self.has(CopyRule::KeepsRevision) {
            pass.through = pass.through.min(checkpoint.revision);
        }
        if self.has(CopyRule::DefersNewHistory) {
            pass.revisions &= between(0, pass.through);
        }
        if self.has(CopyRule::SkipsCompactedHistory) {
            pass.revisions &= between(s.compacted, 4);
        }
        (pass.cursor, pass.copied) = (checkpoint.cursor, pass.through);
        pass.knows_lease = self.has(CopyRule::RecallsLeases) && VERSIONS[s.applied][1] != 0;
        let is_compacted = self.has(CopyRule::ChecksCompaction) && s.removed > pass.through;
        let is_stale =
            self.has(CopyRule::ChecksVoters) && checkpoint.is_recovered != s.is_recovered;
        (!is_compacted && !is_stale).then_some(pass)
    }

    fn send_part(&self, s: &mut ResumedCopyState, mut pass: CopyPass) {
        let (cursor, versions, copy) = (pass.cursor, VERSIONS[pass.snapshot], &mut s.destination);
        let mut sent_key = None;
        pass.cursor += 1;
        if cursor < INDEX {
            sent_key = Some(usize::from(cursor)).filter(|key| versions[*key] != 0);
        } else if cursor >= HISTORY {
            copy.history |= only(cursor - HISTORY + 1) & pass.revisions & REPLACING;
        } else {
            let revision = cursor - INDEX + 1;
            let change = only(revision) & pass.revisions;
            copy.index |= change;
            if !pass.is_first && change != 0 {
                sent_key = Some(usize::from((revision - 1) % 2));
                copy.history |= change & REPLACING;
                pass.copied = pass.copied.max(match self.has(CopyRule::StopsAtResolved) {
                    true => pass.through.min(revision - 1),
                    false => revision - 1,
                });
            }
        }
        if let Some(key) = sent_key {
            copy.versions[key] = versions[key];
            pass.knows_lease |= key == 1;
        }
        if !pass.is_first && pass.cursor == HISTORY {
            pass.cursor = END;
        }
        copy.checkpoint = Some(CopyProgress {
            revision: pass.copied,
            cursor: if pass.is_first { cursor } else { END },
            is_recovered: s.is_recovered,
        });
        s.pass = Some(pass);
    }
}

impl TransitionSystem for ResumedCopy {
    type State = ResumedCopyState;
    type Action = &'static str;

    fn init(&self) -> ResumedCopyState {
        ResumedCopyState {
            committed: 2,
            applied: 2,
            ..ResumedCopyState::default()
        }
    }

    fn next(&self, s: &ResumedCopyState, out: &mut Vec<(&'static str, ResumedCopyState)>) {
        let mut step = steps(s, out);
        step(
            s.applied < s.committed || s.committed < 4 && !s.is_recovered,
            "apply an entry",
            &|it| {
                (it.applied, it.committed) = (s.applied + 1, s.committed.max(s.applied + 1));
            },
        );
        step(s.applied == 4 && s.compacted == 0, "compact", &|it| {
            it.compacted = 3
        });
        step(s.removed < s.compacted, "remove history", &|it| {
            it.removed = s.compacted
        });
        let may_change = s.leader_changes < 2;
        step(may_change, "elect a leader", &|it| {
            it.change_leader(s.committed)
        });
        let may_lag = may_change && s.compacted == 0;
        for applied in 1..s.committed {
            step(may_lag, "elect a lagging leader", &|it| {
                it.change_leader(applied)
            });
        }
        step(
            may_lag && !s.is_recovered,
            "recover without the last entry",
            &|it| {
                (it.committed, it.is_recovered) = (s.committed - 1, true);
                it.change_leader(s.committed - 1);
            },
        );
        step(s.pass.is_none(), "adopt", &|it| self.adopt(it));
        if let Some(pass) = s.pass {
            step(pass.cursor < END, "send a part", &|it| {
                self.send_part(it, pass)
            });
            step(pass.cursor == END, "start a pass", &|it| {
                it.start_next_pass(pass)
            });
        }
    }

    fn violation(&self, s: &ResumedCopyState) -> Option<&'static str> {
        let copy = s.destination;
        if copy.history & !copy.index != 0 {
            return Some(ORPHAN);
        } else if s.failures > 1 {
            return Some(RETRIES);
        }
        let (pass, applied) = (s.last_pass()?, APPLIED[s.committed]);
        let wrong = (copy.index ^ applied) | (copy.history ^ (applied & REPLACING));
        if copy.versions != VERSIONS[s.committed] || wrong & between(s.compacted, 4) != 0 {
            return Some(DIFFERS);
        }
        (copy.versions[1] != 0 && !pass.knows_lease).then_some(UNREGISTERED)
    }

    fn terminal(&self, _: &ResumedCopyState) -> Option<&'static str> {
        Some("the sender cannot continue")
    }
}

/// Returns the cases of model `resumed_copy`.
pub(crate) fn cases() -> Vec<ModelCase> {
    use CopyRule::*;
    let without = |rule| ResumedCopy {
        without: Some(rule),
    };
    cases! {
        "N2 correct: a resumed copy": Holds, ResumedCopy { without: None };
        "N2 wrong: a resumed pass takes the revision of its own snapshot": Fails(ORPHAN), without(KeepsRevision);
        "N2 wrong: a lagging sender keeps the checkpoint's revision": Fails(ORPHAN), without(LowersRevision);
        "N2 wrong: a checkpoint passes the resolved revision": Fails(DIFFERS), without(StopsAtResolved);
        "N2 wrong: a resumed pass sends history above its checkpoint": Fails(ORPHAN), without(DefersNewHistory);
        "N2 wrong: a resumed pass sends compacted history": Fails(ORPHAN), without(SkipsCompactedHistory);
        "N2 wrong: a copy resumes at a compacted checkpoint": Fails(RETRIES), without(ChecksCompaction);
        "N2 wrong: a copy resumes after a recovery": Fails(DIFFERS), without(ChecksVoters);
        "N2 wrong: a restarted copy keeps the earlier records": Fails(DIFFERS), without(ClearsOnRestart);
        "N2 wrong: a sender registers only the leases of its own parts": Fails(UNREGISTERED), without(RecallsLeases);
    }
}
