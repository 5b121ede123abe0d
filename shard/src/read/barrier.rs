//! The wait of one read for prepared transactions, which later ones cannot prolong (shard/protocols/reads.md).
//!
//! ```text
//!  at a revision   wait for the current locks ─▶ read
//!  latest state    wait for the current locks ─▶ pin a revision ─▶ wait for the current locks below it ─▶ read at it
//! ```
//!
//! The pinned revision covers the commits of the first wait, which may have been acknowledged before the read arrived. A
//! transaction that has meanwhile locked another key of the read can commit below them, which requires the second wait.

use caucus_api::shard::Position;
use caucus_planted as planted;
use caucus_state::ReplicaView;
use caucus_state::txn::{LockMark, ReadBlocker, ReadWriteSet};

use super::ReadRequest;

/// The progress of one read past the locks on its keys.
pub(crate) struct ReadBarrier {
    /// Covers the locks of the current wait.
    mark: LockMark,
    /// A revision that was granted before the first mark, so later holders commit above it.
    granted: u64,
    /// The log position at the first mark. The pinned revision covers all entries up to it, but not all later ones.
    pub(super) position: Position,
    /// The last move that had brought keys before the first mark.
    taken: u64,
    /// The pinned revision, and the last move that had brought keys by then.
    pinned: Option<(u64, u64)>,
}

/// The next step of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadStep {
    /// The read waits for this holder.
    Wait(u64),
    /// The read proceeds. A read of the latest state uses the pinned revision, if there is one.
    Read(Option<u64>),
}

impl ReadBarrier {
    /// Starts the wait of a read whose in-flight writes are settled, and whose caller has seen `at_least`.
    pub(crate) fn new(view: &ReplicaView, at_least: u64) -> ReadBarrier {
        ReadBarrier {
            mark: view.locks.mark(),
            granted: view.highest.max(at_least),
            position: view.position(),
            taken: view.taken,
            pinned: None,
        }
    }

    /// Returns the next step of the read in `view`.
    pub(crate) fn advance(&mut self, read: &ReadRequest, view: &ReplicaView) -> ReadStep {
        // Keys that a move has brought can have acknowledged changes above the pinned revision.
        self.pinned.take_if(|(_, taken)| *taken != view.taken);
        let is_unpinned = read.at().is_none() && self.pinned.is_none();
        if is_unpinned && read.blocker(view, self.mark, None).is_none() {
            self.pin(read, view);
        }
        // A compaction resolves its revision first, so no change follows below the history floor.
        let pinned = self.pinned.map(|(at, _)| at.max(view.history_floor));
        match read.blocker(view, self.mark, read.at().or(pinned)) {
            Some(blocker) => ReadStep::Wait(blocker.holder),
            None => ReadStep::Read(pinned),
        }
    }

    fn pin(&mut self, read: &ReadRequest, view: &ReplicaView) {
        let revision = match read.current_blocker(view) {
            // The floor of a key's holder covers all changes of that key, except those that a move has brought.
            Some(blocker) if read.is_single_key() && view.taken == self.taken => {
                blocker.floor.min(view.highest)
            }
            Some(_) | None => view.highest,
        };
        if revision > self.granted {
            self.mark = view.locks.mark();
        }
        self.pinned = Some((revision.max(self.granted), view.taken));
    }
}

impl ReadRequest {
    /// Returns any lock of the view that conflicts with the read.
    pub(super) fn current_blocker<'v>(&self, view: &'v ReplicaView) -> Option<&'v ReadBlocker> {
        self.blocker(view, view.locks.mark(), self.at())
    }

    fn blocker<'v>(
        &self,
        view: &'v ReplicaView,
        mark: LockMark,
        at: Option<u64>,
    ) -> Option<&'v ReadBlocker> {
        let found = view.locks.blocker(mark, at, |set| self.is_changed_by(set));
        found.filter(|_| !planted::is(planted::READ_PASSES_PREPARED))
    }

    fn is_changed_by(&self, set: &ReadWriteSet) -> bool {
        let beside = |key: &[u8]| !key.is_empty() && set.writes_key(key);
        match self {
            ReadRequest::Get(get) => set.writes_key(&get.key) || beside(&get.beside),
            ReadRequest::List(list) => {
                set.writes_in(&list.start, &list.end) || beside(&list.beside)
            }
            ReadRequest::History(history) => set.writes_key(&history.key),
            ReadRequest::Evaluate(_, reads) => set.conflicts_with_reads(reads),
            ReadRequest::CheckTxn(_) | ReadRequest::Replay(_) => false,
        }
    }

    fn is_single_key(&self) -> bool {
        matches!(self, ReadRequest::Get(get) if get.beside.is_empty())
            || matches!(self, ReadRequest::History(_))
    }
}
