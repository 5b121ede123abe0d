//! The set of indexed ranges, within a memory limit.

use super::range::{IndexedRange, KEY_OVERHEAD_BYTES};
use crate::keys;
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::Range;

/// The memory limit of all ranges. At the limit, the least recently used ranges are evicted until half of it is free.
pub(super) const BYTES_MAX: usize = 8 << 20;

/// The next step of a scan.
pub(super) enum ScanStep {
    /// A point read of this key.
    Get(Bytes),
    /// An iteration over keys that the index does not cover for the view, or a probe of a range.
    Iterate(Range<Bytes>),
    End,
}

/// A range that records puts until its creator has read it.
pub(super) struct PendingRange {
    pub(super) bounds: Range<Bytes>,
    /// The `used` time of the range, which distinguishes it from a successor after an eviction.
    created: u64,
}

/// Disjoint ranges by their inclusive starts.
#[derive(Default)]
pub(super) struct IndexedRanges {
    ranges: BTreeMap<Bytes, IndexedRange>,
    /// An upper bound of the memory. Only an eviction subtracts the removed keys.
    charged_bytes: usize,
    uses: u64,
}

impl IndexedRanges {
    pub(super) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    fn containing(&mut self, key: &[u8]) -> Option<(&Bytes, &mut IndexedRange)> {
        let mut before = self.ranges.range_mut::<[u8], _>((Unbounded, Included(key)));
        before.next_back().filter(|(_, range)| *key < range.end)
    }

    pub(super) fn put(&mut self, key: &[u8], ticket: u64) {
        if let Some((_, range)) = self.containing(key)
            && range.put(key, ticket)
        {
            self.charge(KEY_OVERHEAD_BYTES + key.len());
        }
    }

    pub(super) fn mark_deleted(&mut self, key: &[u8], view: u64, next_ticket: u64) {
        if let Some((_, range)) = self.containing(key) {
            range.mark_deleted(key, view, next_ticket);
        }
    }

    /// Returns the next step of a scan that has reached `from`.
    pub(super) fn step(&mut self, view: u64, from: &[u8], end: &Bytes) -> ScanStep {
        let mut from = Bytes::copy_from_slice(from);
        self.uses += 1;
        let now = self.uses;
        while from < *end {
            let Some((start, range)) = self.containing(&from).filter(|it| it.1.since <= view)
            else {
                let until = self.next_start(&from, end, view);
                return ScanStep::Iterate(from..until);
            };
            let start = start.clone();
            if range.has_expired() {
                self.ranges.remove(&start);
                continue;
            }
            range.used = now;
            if range.begin_probe() {
                return ScanStep::Iterate(from..end.min(&range.end).clone());
            }
            match range.next_key(&from, view) {
                Some(key) if key < *end => return ScanStep::Get(key),
                Some(_) => return ScanStep::End,
                None => from = range.end.clone(),
            }
            self.merge(&start, &from, view);
        }
        ScanStep::End
    }

    /// Returns the start of the next range after `from` that serves a view, or `end`.
    fn next_start(&self, from: &Bytes, end: &Bytes, view: u64) -> Bytes {
        let mut later = self
            .ranges
            .range::<Bytes, _>((Excluded(from), Excluded(end)));
        let next = later.find(|(_, range)| range.since <= view);
        next.map_or(end, |(start, _)| start).clone()
    }

    /// Merges the range from `start` to `end` with the range that starts at `end`, if possible.
    fn merge(&mut self, start: &Bytes, end: &Bytes, view: u64) {
        let pair = self.ranges.get(start).zip(self.ranges.get(end));
        if pair.is_some_and(|(range, next)| range.can_append(next, view))
            && let Some(next) = self.ranges.remove(end)
        {
            let range = self.ranges.get_mut(start).expect("the first range exists");
            range.append(next);
        }
    }

    /// Adds a pending range from `start` to `end` or to the next range. A range that already contains `start` is renewed instead.
    pub(super) fn add(&mut self, start: &[u8], end: &Bytes) -> Option<PendingRange> {
        if *start >= *end {
            return None;
        }
        if let Some((_, range)) = self.containing(start) {
            range.renew();
            return None;
        }
        let start = Bytes::copy_from_slice(start);
        let end = self.next_start(&start, end, u64::MAX);
        self.uses += 1;
        let (range, created) = (IndexedRange::pending(end.clone(), self.uses), self.uses);
        let bytes = range.bytes(&start);
        self.ranges.insert(start.clone(), range);
        self.charge(bytes);
        let bounds = start..end;
        Some(PendingRange { bounds, created })
    }

    /// Ends a pending range after its first live key, and opens it to the views from `since` on.
    pub(super) fn confirm(&mut self, pending: &PendingRange, first: Option<&[u8]>, since: u64) {
        let range = self.ranges.get_mut(&pending.bounds.start);
        let Some(range) = range.filter(|range| range.used == pending.created) else {
            return;
        };
        range.since = since;
        if let Some(first) = first.filter(|first| **first < range.end) {
            range.truncate(keys::successor(first));
            range.put(first, 0);
            self.charge(KEY_OVERHEAD_BYTES + 2 * first.len());
        }
    }

    pub(super) fn cancel(&mut self, pending: &PendingRange) {
        self.ranges.remove(&pending.bounds.start);
    }

    /// Whether a range that serves a view contains `key`.
    pub(super) fn covers(&mut self, key: &[u8], view: u64) -> bool {
        self.containing(key).is_some_and(|it| it.1.since <= view)
    }

    fn charge(&mut self, bytes: usize) {
        self.charged_bytes += bytes;
        if self.charged_bytes <= BYTES_MAX {
            return;
        }
        let mut ranges = Vec::from_iter(std::mem::take(&mut self.ranges));
        ranges.sort_unstable_by_key(|(_, range)| Reverse(range.used));
        self.charged_bytes = 0;
        for (start, range) in ranges {
            let total = self.charged_bytes + range.bytes(&start);
            if total <= BYTES_MAX / 2 {
                self.charged_bytes = total;
                self.ranges.insert(start, range);
            }
        }
    }

    pub(super) fn charged_bytes(&self) -> usize {
        self.charged_bytes
    }

    /// Returns the number of ranges and their memory.
    #[cfg(test)]
    pub(super) fn size(&self) -> (usize, usize) {
        let bytes = self.ranges.iter().map(|(start, range)| range.bytes(start));
        (self.ranges.len(), bytes.sum())
    }
}
