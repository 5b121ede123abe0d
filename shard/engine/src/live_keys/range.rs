//! One indexed range and its keys.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

/// The maximum number of keys in a range. A point read costs more than a step of an iterator, so a fuller range is shortened.
pub(super) const KEYS_MAX: usize = 1024;
/// The number of writes for which a deleted key stays listed, and adjacent ranges stay separate. Either change excludes older
/// views from the range, so it waits until concurrent scans have probably finished.
pub(super) const GRACE_WRITES: u64 = 256;
/// A range expires after this many point reads without a deletion, because a compaction has probably removed its tombstones.
/// The reads have then cost about as much as a new pass can.
pub(super) const READS_MAX: u64 = 100_000;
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
    /// The point reads since the last deletion.
    reads: u64,
    keys: BTreeMap<Bytes, ListedKey>,
}

impl IndexedRange {
    /// Creates a range that records puts, but serves no view yet.
    pub(super) fn pending(end: Bytes, used: u64) -> Self {
        Self {
            end,
            since: u64::MAX,
            used,
            reads: 0,
            keys: BTreeMap::new(),
        }
    }

    pub(super) fn put(&mut self, key: &[u8], ticket: u64) {
        // The key is copied, because it may be a slice of a large buffer.
        let listed = self.keys.entry(Bytes::copy_from_slice(key)).or_default();
        (listed.put, listed.deleted) = (listed.put.max(ticket), None);
        if self.keys.len() <= KEYS_MAX {
            return;
        }
        self.remove_deleted(u64::MAX);
        if let Some(end) = self.keys.keys().nth(KEYS_MAX * 3 / 4).cloned() {
            self.truncate(end);
        }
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
        {
            listed.deleted.get_or_insert(next_ticket);
            self.reads = 0;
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
        self.reads += u64::from(found.is_some());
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
        self.reads = self.reads.min(next.reads);
        self.keys.extend(next.keys);
    }

    pub(super) fn has_expired(&self) -> bool {
        self.reads > READS_MAX
    }

    /// Returns the approximate memory of the range.
    pub(super) fn bytes(&self, start: &[u8]) -> usize {
        let keys = self.keys.keys().map(|key| KEY_OVERHEAD_BYTES + key.len());
        RANGE_OVERHEAD_BYTES + start.len() + self.end.len() + keys.sum::<usize>()
    }
}
