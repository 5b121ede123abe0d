//! One indexed range and its keys.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

/// The maximum number of keys in a range. A point read costs more than a step of an iterator, so a fuller range is shortened.
pub(super) const KEYS_MAX: usize = 1024;
/// The number of writes for which a deleted key stays listed, and adjacent ranges stay separate. Either change excludes older
/// views from the range, so it waits until concurrent scans have probably finished.
pub(super) const GRACE_WRITES: u64 = 256;
/// After this many lookups, scans *probe* a range: they iterate over it, because a compaction may have removed its tombstones.
pub(super) const LOOKUPS_MAX: u64 = 1024;
/// A range expires after this many probes that meet no run of tombstones.
pub(super) const PROBES_MAX: u64 = 16;
/// The number of lookups that one deletion offsets, so that a busy lock or queue needs no probes.
const DELETION_CREDIT: u64 = 64;
/// The approximate memory of a key and of a range, in addition to the bytes of their keys.
pub(super) const KEY_OVERHEAD_BYTES: usize = 128;
const RANGE_OVERHEAD_BYTES: usize = 1024;

/// A key that may be live.
#[derive(Clone, Copy, Default)]
struct ListedKey {
    /// The ticket of its latest put.
    put: u64,
    /// The ticket from which no view contains the key.
    deleted: Option<u64>,
}

/// The keys that may be live between a start, which the owner stores, and `end`.
pub(super) struct IndexedRange {
    /// The exclusive end.
    pub(super) end: Bytes,
    /// The lowest ticket of a view for which the list is complete. It is `u64::MAX` until the range has been read.
    pub(super) since: u64,
    /// The time of the last use, by the owner's counter.
    pub(super) used: u64,
    /// The lookups since the last renewal, minus the credit for deletions. A lookup that finds no key counts too.
    lookups: u64,
    /// The probes since the last renewal.
    probes: u64,
    keys: BTreeMap<Bytes, ListedKey>,
}

impl IndexedRange {
    /// Creates a range that records puts, but serves no view yet.
    pub(super) fn pending(end: Bytes, used: u64) -> Self {
        Self {
            end,
            since: u64::MAX,
            used,
            lookups: 0,
            probes: 0,
            keys: BTreeMap::new(),
        }
    }

    /// Lists a key, and returns whether it is new.
    pub(super) fn put(&mut self, key: &[u8], ticket: u64) -> bool {
        if let Some(listed) = self.keys.get_mut(key) {
            (listed.put, listed.deleted) = (listed.put.max(ticket), None);
            return false;
        }
        // The key is copied, because it may be a slice of a large buffer.
        let listed = self.keys.entry(Bytes::copy_from_slice(key)).or_default();
        listed.put = ticket;
        if self.keys.len() <= KEYS_MAX {
            return true;
        }
        self.remove_deleted(u64::MAX);
        if let Some(end) = self.keys.keys().nth(KEYS_MAX * 3 / 4).cloned() {
            self.truncate(end);
        }
        true
    }

    /// Ends the range at `end`, unless it already ends earlier.
    pub(super) fn truncate(&mut self, end: Bytes) {
        if end < self.end {
            self.keys.split_off(&end);
            self.end = end;
        }
    }

    /// Records that a view has missed a key. `next_ticket` is the ticket of the next write.
    pub(super) fn mark_deleted(&mut self, key: &[u8], view: u64, next_ticket: u64) {
        if let Some(listed) = self.keys.get_mut(key)
            && self.since <= view
            && listed.put < view
            && listed.deleted.is_none()
        {
            listed.deleted = Some(next_ticket);
            self.lookups = self.lookups.saturating_sub(DELETION_CREDIT);
        }
    }

    /// Returns the first key from `from` on that may be live in a view.
    pub(super) fn next_key(&mut self, from: &[u8], view: u64) -> Option<Bytes> {
        let (mut found, mut oldest) = (None, view);
        let rest = (Bound::Included(from), Bound::Unbounded);
        for (key, listed) in self.keys.range::<[u8], _>(rest) {
            match listed.deleted.filter(|deleted| *deleted <= view) {
                Some(deleted) => oldest = oldest.min(deleted),
                None => {
                    found = Some(key.clone());
                    break;
                }
            }
        }
        // The margin makes one pass over the keys serve many deletions.
        if oldest + GRACE_WRITES * 5 / 4 <= view {
            self.remove_deleted(view - GRACE_WRITES);
        }
        self.lookups += 1;
        found
    }

    /// Removes the keys that were marked as deleted up to a ticket.
    fn remove_deleted(&mut self, ticket: u64) {
        self.keys.retain(|_, listed| {
            let deleted = listed.deleted.filter(|deleted| *deleted <= ticket);
            self.since = self.since.max(deleted.unwrap_or(0));
            deleted.is_none()
        });
    }

    /// Whether the adjacent range `next` can become a part of this one.
    pub(super) fn can_append(&self, next: &Self, view: u64) -> bool {
        self.since.max(next.since).saturating_add(GRACE_WRITES) <= view
            && self.keys.len() + next.keys.len() <= KEYS_MAX / 2
    }

    pub(super) fn append(&mut self, next: Self) {
        self.end = next.end;
        self.since = self.since.max(next.since);
        self.lookups = self.lookups.min(next.lookups);
        self.probes = self.probes.min(next.probes);
        self.keys.extend(next.keys);
    }

    /// Counts a probe if one is due, and returns whether the scan must iterate.
    pub(super) fn begin_probe(&mut self) -> bool {
        let is_due = self.lookups >= LOOKUPS_MAX;
        self.probes += u64::from(is_due);
        is_due
    }

    /// Records that the range still contains a run of tombstones.
    pub(super) fn renew(&mut self) {
        (self.lookups, self.probes) = (0, 0);
    }

    pub(super) fn has_expired(&self) -> bool {
        self.probes >= PROBES_MAX
    }

    /// Returns the approximate memory of the range.
    pub(super) fn bytes(&self, start: &[u8]) -> usize {
        let keys = self.keys.keys().map(|key| KEY_OVERHEAD_BYTES + key.len());
        RANGE_OVERHEAD_BYTES + start.len() + self.end.len() + keys.sum::<usize>()
    }
}
