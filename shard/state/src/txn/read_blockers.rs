//! The locks of one view, which make reads wait.
//!
//! A reader waits only for the locks up to its [`LockMark`]. A later holder requests its commit revision after its Prepare,
//! so it commits above every revision that was granted before the mark was taken (shard/protocols/reads.md).

use std::sync::Arc;

use caucus_api::shard::PreparedRange;
use caucus_planted as planted;

use super::ReadWriteSet;

/// The lock ID of a copy of a followed store, above the IDs of all attempts. A batch adds its last revision.
pub const COPY_LOCK: u64 = 1 << 63;

/// The locks of a prepared transaction, or of a followed store's uncommitted changes.
#[derive(Debug, Clone)]
pub struct ReadBlocker {
    /// The attempt, or the lock ID of the followed changes.
    pub holder: u64,
    /// The holder commits above this revision, so it does not block reads at or below it.
    pub floor: u64,
    pub(crate) set: Arc<ReadWriteSet>,
}

/// A position in one replica's sequence of views, which separates earlier locks from later ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockMark(u64);

/// The locks of one view.
#[derive(Debug, Clone, Default)]
pub struct ReadBlockers {
    /// The locks in the order of their holders, each with the mark of its first view.
    held: Vec<(ReadBlocker, LockMark)>,
    mark: LockMark,
}

impl ReadBlockers {
    /// Returns the locks of the next view.
    pub(crate) fn successor(&self, ordered: impl Iterator<Item = ReadBlocker>) -> ReadBlockers {
        let mark = LockMark(self.mark.0 + 1);
        let marked = ordered.map(|blocker| {
            let since = self.held_since(blocker.holder).unwrap_or(mark);
            (blocker, since)
        });
        let held = marked.collect();
        ReadBlockers { held, mark }
    }

    /// Returns the mark that covers the locks of this view, and no later ones.
    pub fn mark(&self) -> LockMark {
        self.mark
    }

    /// Returns the first conflicting lock up to `mark` that blocks a read at a revision, or of the current state. A later
    /// copy blocks too, because it replaces the records of all revisions.
    pub fn blocker(
        &self,
        mark: LockMark,
        at: Option<u64>,
        conflicts: impl Fn(&ReadWriteSet) -> bool,
    ) -> Option<&ReadBlocker> {
        let found = self.held.iter().find(|(it, since)| {
            let counts = *since <= mark
                || it.holder == COPY_LOCK
                || planted::is(planted::READ_WAITS_FOR_LATER_TXNS);
            counts && at.is_none_or(|at| at > it.floor) && conflicts(&it.set)
        });
        found.map(|(blocker, _)| blocker)
    }

    /// Returns the keys that the holders may write in any branch. The ranges may overlap.
    pub fn written_ranges(&self) -> impl Iterator<Item = PreparedRange> {
        self.held.iter().flat_map(|(blocker, _)| {
            let (ranges, floor) = (blocker.set.written_ranges(), blocker.floor);
            ranges.map(move |(start, end)| PreparedRange { start, end, floor })
        })
    }

    /// Whether a holder has locks.
    pub fn holds(&self, holder: u64) -> bool {
        self.held_since(holder).is_some()
    }

    fn held_since(&self, holder: u64) -> Option<LockMark> {
        let found = self.held.binary_search_by_key(&holder, |(it, _)| it.holder);
        found.ok().map(|index| self.held[index].1)
    }

    /// Whether all holders of an earlier view still have their locks.
    pub(crate) fn includes(&self, earlier: &ReadBlockers) -> bool {
        earlier.held.iter().all(|(it, _)| self.holds(it.holder))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl ReadBlockers {
        pub(crate) fn stops_key(&self, key: &[u8], at: Option<u64>) -> Option<u64> {
            let found = self.blocker(self.mark, at, |set| set.writes_key(key));
            found.map(|it| it.holder)
        }

        pub(crate) fn stops_range(&self, start: &[u8], end: &[u8], at: Option<u64>) -> Option<u64> {
            let found = self.blocker(self.mark, at, |set| set.writes_in(start, end));
            found.map(|it| it.holder)
        }
    }

    #[test]
    fn a_mark_covers_earlier_locks_and_any_copy() {
        let lock = |holder: &u64| ReadBlocker {
            holder: *holder,
            floor: 0,
            set: Arc::default(),
        };
        let mut locks = ReadBlockers::default().successor([7].iter().map(lock));
        let mark = locks.mark();
        for (holders, expected) in [
            (vec![3, 7], Some(7)),
            (vec![3], None),
            // A delayed duplicate has prepared the attempt again.
            (vec![7, COPY_LOCK | 5], None),
            (vec![COPY_LOCK], Some(COPY_LOCK)),
        ] {
            locks = locks.successor(holders.iter().map(lock));
            let found = locks.blocker(mark, None, |_| true);
            assert_eq!(found.map(|it| it.holder), expected, "{holders:?}");
        }
    }
}
