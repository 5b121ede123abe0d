//! The locks of one view, which make reads wait.

use std::sync::Arc;

use super::ReadWriteSet;

/// The locks of a prepared transaction, or of a followed store's uncommitted changes.
#[derive(Debug, Clone)]
pub(crate) struct ReadBlocker {
    pub(crate) holder: u64,
    /// The holder commits above this revision, so it does not block reads at or below it.
    pub(crate) floor: u64,
    pub(crate) set: Arc<ReadWriteSet>,
}

/// The locks of one view, ordered by holder.
#[derive(Debug, Clone, Default)]
pub struct ReadBlockers(Vec<ReadBlocker>);

impl ReadBlockers {
    pub(crate) fn new(ordered: impl Iterator<Item = ReadBlocker>) -> ReadBlockers {
        ReadBlockers(ordered.collect())
    }

    /// Returns the first holder that blocks a read of a key, at a revision or of the current state.
    pub fn stops_key(&self, key: &[u8], at: Option<u64>) -> Option<u64> {
        self.stops(at, |set| set.writes_key(key))
    }

    /// Like [`stops_key`](Self::stops_key), for a range.
    pub fn stops_range(&self, start: &[u8], end: &[u8], at: Option<u64>) -> Option<u64> {
        self.stops(at, |set| set.writes_in(start, end))
    }

    /// Like [`stops_key`](Self::stops_key), for everything that a transaction accesses.
    pub fn stops_all(&self, reads: &ReadWriteSet, at: Option<u64>) -> Option<u64> {
        self.stops(at, |set| set.conflicts_with_reads(reads))
    }

    fn stops(&self, at: Option<u64>, writes: impl Fn(&ReadWriteSet) -> bool) -> Option<u64> {
        let stops = |it: &&ReadBlocker| at.is_none_or(|at| at > it.floor) && writes(&it.set);
        self.0.iter().find(stops).map(|it| it.holder)
    }

    /// Returns the highest holder, or 0 if there is none.
    pub fn last_holder(&self) -> u64 {
        self.0.last().map_or(0, |it| it.holder)
    }

    /// Whether a holder has locks.
    pub fn holds(&self, holder: u64) -> bool {
        self.0.binary_search_by_key(&holder, |it| it.holder).is_ok()
    }

    /// Whether all holders of an earlier view still have their locks.
    pub(crate) fn includes(&self, earlier: &ReadBlockers) -> bool {
        earlier.0.iter().all(|it| self.holds(it.holder))
    }
}
