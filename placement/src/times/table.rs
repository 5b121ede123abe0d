//! The replicated time marks. Revisions increase from one mark to the next, and times never decrease.
//!
//! The table has three tiers, and a full tier passes its oldest mark to the next. Marks are evicted by count and not by
//! age, so a clock that jumps forward discards nothing, and a cluster with few writes keeps exact times for years.

use std::collections::VecDeque;

use caucus_api::placement::TimeMark;
use caucus_api::times::CLOCK_SET_S;

/// The resolution in seconds and the capacity of each tier, newest first. Under continuous writes, the tiers span 2
/// days, 30 days and 2 years.
const TIERS: [(u64, usize); 3] = [(1, 172_800), (60, 43_200), (3600, 17_520)];
/// If the leader's clock is this far behind the newest mark, the marks ahead of the clock count as wrong.
const REWIND_AFTER_S: u64 = 86_400;
/// A longer gap between two marks suggests that the clock has jumped forward.
const JUMP_S_MIN: u64 = 30 * 86_400;

/// A change to the stored records of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MarkWrite {
    /// Stores a mark with its tier, under the mark's revision.
    Put(TimeMark, u8),
    /// Deletes the mark of this revision.
    Delete(u64),
}

/// All time marks of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TimeTable {
    /// Each tier is ordered from oldest to newest.
    tiers: [VecDeque<TimeMark>; 3],
    capacities: [usize; 3],
}

impl Default for TimeTable {
    fn default() -> TimeTable {
        TimeTable::with_capacities(TIERS.map(|(_, capacity)| capacity))
    }
}

impl TimeTable {
    pub(super) fn with_capacities(capacities: [usize; 3]) -> TimeTable {
        TimeTable {
            tiers: Default::default(),
            capacities,
        }
    }

    /// Adds a stored mark. Marks are loaded in revision order. Returns `None` for an unknown tier.
    pub(crate) fn load(&mut self, mark: TimeMark, tier: u8) -> Option<()> {
        self.tiers.get_mut(usize::from(tier))?.push_back(mark);
        Some(())
    }

    /// Returns the marks as consecutive slices, oldest first.
    pub(super) fn slices(&self) -> impl Iterator<Item = &[TimeMark]> {
        let tiers = self.tiers.iter().rev();
        tiers.flat_map(|tier| <[_; 2]>::from(tier.as_slices()))
    }

    /// Returns the number of marks.
    pub(crate) fn len(&self) -> usize {
        self.tiers.iter().map(VecDeque::len).sum()
    }

    /// Returns the newest mark.
    pub(crate) fn last(&self) -> Option<TimeMark> {
        self.tiers.iter().find_map(|tier| tier.back().copied())
    }

    /// Appends a mark that a leader has proposed, and returns the changes to store. A repeated mark has no effect.
    pub(crate) fn append(&mut self, mark: TimeMark) -> Vec<MarkWrite> {
        self.insert(mark, true)
    }

    /// Like `append`, but a clock that is far behind replaces marks only if it has stayed behind for a day, or if those
    /// marks follow a forward jump. Only the entries of earlier releases use `append`.
    pub(crate) fn append_cautiously(&mut self, mark: TimeMark) -> Vec<MarkWrite> {
        let now_s = mark.until_s;
        let has_ended = |it: &TimeMark| it.until_s <= now_s;
        let first = self.slices().flatten().next();
        let next = self
            .slices()
            .find_map(|marks| marks.get(marks.partition_point(has_ended)));
        let has_jumped = first.is_some_and(has_ended)
            && next.is_some_and(|next| next.until_s.saturating_sub(now_s) > JUMP_S_MIN);
        let has_stayed = self
            .last()
            .is_some_and(|last| now_s.saturating_sub(last.since_s) > REWIND_AFTER_S);
        self.insert(mark, has_jumped || has_stayed)
    }

    fn insert(&mut self, mut mark: TimeMark, may_rewind: bool) -> Vec<MarkWrite> {
        let mut writes = Vec::new();
        let last = self.last();
        if last.is_some_and(|last| mark.revision <= last.revision) {
            return writes;
        }
        if may_rewind && last.is_some_and(|last| rewinds(last, mark)) {
            while self.last().is_some_and(|last| last.until_s >= mark.until_s) {
                self.pop(&mut writes);
            }
            mark.since_s = self.last().map_or(0, |last| last.until_s);
        }
        let (mark, replaces) = follow(self.last(), mark);
        if replaces {
            self.pop(&mut writes);
        }
        self.push(0, mark, &mut writes);
        writes
    }

    fn pop(&mut self, writes: &mut Vec<MarkWrite>) {
        let newest = self.tiers.iter_mut().find_map(VecDeque::pop_back);
        writes.extend(newest.map(|mark| MarkWrite::Delete(mark.revision)));
    }

    fn push(&mut self, tier: usize, mut mark: TimeMark, writes: &mut Vec<MarkWrite>) {
        let (marks, resolution_s) = (&mut self.tiers[tier], TIERS[tier].0);
        let shares_period =
            |last: &TimeMark| last.until_s / resolution_s == mark.until_s / resolution_s;
        if let Some(last) =
            marks.pop_back_if(|last| tier > 0 && last.since_s > 0 && shares_period(last))
        {
            writes.push(MarkWrite::Delete(last.revision));
            mark = merged(last, mark);
        }
        marks.push_back(mark);
        writes.push(MarkWrite::Put(mark, tier as u8));
        let is_full = marks.len() > self.capacities[tier];
        let Some(oldest) = marks.pop_front_if(|_| is_full) else {
            return;
        };
        if tier + 1 < TIERS.len() {
            self.push(tier + 1, oldest, writes);
        } else if let Some(next) = marks.front_mut() {
            *next = merged(oldest, *next);
            writes.push(MarkWrite::Delete(oldest.revision));
            writes.push(MarkWrite::Put(*next, tier as u8));
        }
    }
}

fn rewinds(last: TimeMark, mark: TimeMark) -> bool {
    mark.until_s >= CLOCK_SET_S && last.until_s.saturating_sub(mark.until_s) > REWIND_AFTER_S
}

/// Adjusts a mark to follow `last` in time. Also returns whether the result replaces `last`.
pub(super) fn follow(last: Option<TimeMark>, mark: TimeMark) -> (TimeMark, bool) {
    match last {
        // The first mark also covers the revisions from before times were recorded.
        None => (TimeMark { since_s: 0, ..mark }, false),
        Some(last) if mark.until_s > last.until_s => (mark, false),
        // The clock went backwards. All revisions count as granted in the following second until the clock gets there,
        // so the state of a completed second never gains later writes.
        Some(last) if mark.until_s < last.until_s && last.since_s == last.until_s => {
            let until_s = last.until_s.saturating_add(1);
            (TimeMark { until_s, ..mark }, false)
        }
        // The first mark has no lower bound, which later revisions must not inherit.
        Some(last) if last.since_s == 0 && mark.since_s > 0 => {
            let until_s = last.until_s;
            (TimeMark { until_s, ..mark }, false)
        }
        Some(last) => (merged(last, mark), true),
    }
}

/// Returns one mark that covers two consecutive marks.
pub(crate) fn merged(older: TimeMark, newer: TimeMark) -> TimeMark {
    TimeMark {
        revision: newer.revision,
        since_s: older.since_s.min(newer.since_s),
        until_s: older.until_s.max(newer.until_s),
    }
}
