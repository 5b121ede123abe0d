//! The tail cache: the newest entries of a log in decoded form, so that replication and apply need not read the disk.

use std::collections::VecDeque;

use crate::types::Entry;

/// Entries that are not applied yet may fill this multiple of the limit. Under load, a few entries of large values
/// exceed the limit, and each would otherwise be read back from the engine.
const UNAPPLIED_FACTOR: usize = 8;
/// The memory of an entry in addition to its record: its slot in the queue, and the header of its shared buffer.
const ENTRY_OVERHEAD_BYTES: usize = size_of::<Cached>() + 48;

/// A run of consecutive entries that ends with the last entry of the log. Performs no I/O.
#[derive(Debug)]
pub(crate) struct Tail {
    entries: VecDeque<Cached>,
    bytes: usize,
    bytes_max: usize,
    /// The last index that is in the engine.
    written: Option<u64>,
    /// The last index whose changes are in the state.
    applied: Option<u64>,
}

#[derive(Debug)]
struct Cached {
    entry: Entry,
    chain: u64,
    bytes: usize,
}

impl Tail {
    pub(crate) fn new(bytes_max: usize) -> Tail {
        Tail {
            entries: VecDeque::new(),
            bytes: 0,
            bytes_max,
            written: None,
            applied: None,
        }
    }

    /// The index of the first cached entry.
    pub(crate) fn first(&self) -> Option<u64> {
        self.entries.front().map(|cached| cached.entry.log_id.index)
    }

    pub(crate) fn push(&mut self, entry: Entry, chain: u64, bytes: usize) {
        self.bytes += bytes;
        self.entries.push_back(Cached {
            entry,
            chain,
            bytes,
        });
    }

    pub(crate) fn set_written(&mut self, index: Option<u64>) {
        self.written = index;
        self.shrink();
    }

    pub(crate) fn set_applied(&mut self, index: u64) {
        self.applied = Some(index);
        self.shrink();
    }

    /// The size above which the entry at `index` is evicted.
    fn limit_for(&self, index: u64) -> usize {
        match Some(index) <= self.applied {
            true => self.bytes_max,
            false => self.bytes_max.saturating_mul(UNAPPLIED_FACTOR),
        }
    }

    /// Evicts the oldest entries while over the limit, but never an unwritten one.
    fn shrink(&mut self) {
        while let Some(first) = self.first()
            && self.bytes + self.entries.len() * ENTRY_OVERHEAD_BYTES > self.limit_for(first)
            && Some(first) <= self.written
            && let Some(old) = self.entries.pop_front()
        {
            self.bytes -= old.bytes;
        }
    }

    /// Removes the entries after `index`.
    pub(crate) fn truncate_after(&mut self, index: Option<u64>) {
        while self
            .entries
            .back()
            .is_some_and(|last| index.is_none_or(|index| last.entry.log_id.index > index))
            && let Some(last) = self.entries.pop_back()
        {
            self.bytes -= last.bytes;
        }
    }

    /// Removes the entries up to and including `index`.
    pub(crate) fn purge(&mut self, index: u64) {
        while self.first().is_some_and(|first| first <= index)
            && let Some(old) = self.entries.pop_front()
        {
            self.bytes -= old.bytes;
        }
    }

    /// Returns the hash chain value of the entry at `index`, if it is cached.
    pub(crate) fn chain(&self, index: u64) -> Option<u64> {
        let first = self.first()?;
        let at = usize::try_from(index.checked_sub(first)?).ok()?;
        self.entries.get(at).map(|cached| cached.chain)
    }

    /// Appends the cached entries of `start..end` to `out` until the `bytes` budget is spent. `start` must not precede
    /// the cache.
    pub(crate) fn read(&self, start: u64, end: u64, bytes: &mut usize, out: &mut Vec<Entry>) {
        let Some(first) = self.first() else { return };
        let from = start.saturating_sub(first) as usize;
        let to = (end.saturating_sub(first) as usize).min(self.entries.len());
        for cached in self.entries.iter().take(to).skip(from) {
            if cached.bytes > *bytes && !out.is_empty() {
                return;
            }
            *bytes = bytes.saturating_sub(cached.bytes);
            out.push(cached.entry.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::types::{EntryPayload, Payload};
    use crate::wire::LogId;

    fn tail(indexes: std::ops::Range<u64>, entries_max: usize) -> Tail {
        let mut tail = Tail::new(entries_max * (100 + ENTRY_OVERHEAD_BYTES));
        for index in indexes {
            let entry = Entry {
                log_id: LogId { term: 1, index }.into(),
                payload: EntryPayload::Normal(Payload(Bytes::new())),
            };
            tail.push(entry, index * 10, 100);
        }
        tail
    }

    fn read(tail: &Tail, start: u64, end: u64, mut bytes: usize) -> Vec<u64> {
        let mut out = Vec::new();
        tail.read(start, end, &mut bytes, &mut out);
        out.iter().map(|entry| entry.log_id.index).collect()
    }

    #[test]
    fn reads_stop_at_the_bounds_and_at_the_byte_limit() {
        let tail = tail(5..10, 10);
        assert_eq!(read(&tail, 5, 100, 10_000), [5, 6, 7, 8, 9]);
        assert_eq!(read(&tail, 6, 8, 10_000), [6, 7]);
        assert_eq!(read(&tail, 6, 9, 150), [6]);
        assert_eq!(
            read(&tail, 6, 9, 0),
            [6],
            "the first entry is always returned"
        );
        assert_eq!(read(&tail, 10, 12, 10_000), [0; 0]);
    }

    #[test]
    fn unwritten_entries_are_not_evicted() {
        let mut tail = tail(1..11, 3);
        tail.set_applied(100);
        assert_eq!(tail.first(), Some(1));
        tail.set_written(Some(4));
        assert_eq!(tail.first(), Some(5));
        tail.set_written(Some(100));
        assert_eq!(tail.first(), Some(8));
    }

    #[test]
    fn unapplied_entries_are_kept_up_to_a_larger_limit() {
        let mut tail = tail(1..21, 2);
        tail.set_written(Some(20));
        assert_eq!(tail.bytes, 200 * UNAPPLIED_FACTOR);
        tail.set_applied(10);
        assert_eq!(tail.first(), Some(11));
        tail.set_applied(20);
        assert_eq!(tail.first(), Some(19));
    }

    #[test]
    fn truncate_and_purge_remove_entries_from_the_ends() {
        let mut tail = tail(1..11, 30);
        tail.truncate_after(Some(7));
        tail.purge(2);
        assert_eq!(read(&tail, 3, 100, 10_000), [3, 4, 5, 6, 7]);
        assert_eq!(tail.chain(7), Some(70));
        assert_eq!(tail.chain(8), None);
        assert_eq!(tail.chain(2), None);
        tail.truncate_after(None);
        assert_eq!(tail.first(), None);
        assert_eq!(tail.bytes, 0);
    }
}
