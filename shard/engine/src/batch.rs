//! The unit of writing: ordered operations that happen together or not at all.

use crate::Space;
use bytes::Bytes;
use std::ops::Range;

/// One operation of a [`WriteBatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Set a key, in place of what it had.
    Put {
        /// The space of the key.
        space: Space,
        /// The key.
        key: Bytes,
        /// Its new value.
        value: Bytes,
    },
    /// Remove a key; no error if it is absent.
    Delete {
        /// The space of the key.
        space: Space,
        /// The key.
        key: Bytes,
    },
    /// Remove all keys from `start` to before `end`. Nothing if `start >= end`.
    DeleteRange {
        /// The space of the keys.
        space: Space,
        /// First key removed.
        start: Bytes,
        /// First key kept.
        end: Bytes,
    },
}

/// Operations applied in order and as one: a later one on the same key wins, and a reader sees
/// all of them or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    ops: Vec<Op>,
    size_bytes: usize,
    puts: usize,
    freed_bytes: u64,
    essential: bool,
    unlogged: bool,
    /// Whether an operation is one of [`Space::Log`].
    is_in_log: bool,
}

impl WriteBatch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty batch with room for so many operations.
    pub fn with_capacity(ops: usize) -> Self {
        Self {
            ops: Vec::with_capacity(ops),
            ..Self::default()
        }
    }

    /// Set `key` to `value`.
    pub fn put(&mut self, space: Space, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let (key, value) = (key.into(), value.into());
        self.size_bytes += key.len() + value.len();
        self.puts += 1;
        self.is_in_log |= space == Space::Log;
        self.ops.push(Op::Put { space, key, value });
    }

    /// Remove `key`.
    pub fn delete(&mut self, space: Space, key: impl Into<Bytes>) {
        let key = key.into();
        self.size_bytes += key.len();
        self.is_in_log |= space == Space::Log;
        self.ops.push(Op::Delete { space, key });
    }

    /// Remove all keys in `range`. Unlike in a scan, an empty `range.end` is no open end: the
    /// range is empty then.
    pub fn delete_range<K: Into<Bytes>>(&mut self, space: Space, range: Range<K>) {
        let (start, end) = (range.start.into(), range.end.into());
        self.size_bytes += start.len() + end.len();
        self.is_in_log |= space == Space::Log;
        self.ops.push(Op::DeleteRange { space, start, end });
    }

    /// Declares that the batch deletes about so many bytes of long-lived records. The engine uses the sum to decide when a
    /// compaction would return enough disk space.
    pub fn frees(&mut self, bytes: u64) {
        self.freed_bytes += bytes;
    }

    /// The sum of the bytes passed to [`frees`](Self::frees).
    pub fn freed_bytes(&self) -> u64 {
        self.freed_bytes
    }

    /// Add the operations of `other` after these. The result is essential if either was: to
    /// refuse a vote because it shares a batch with a user's entry would be the worse mistake. It is
    /// logged if either was.
    pub fn append(&mut self, other: WriteBatch) {
        self.essential |= other.essential;
        self.unlogged &= other.unlogged;
        self.is_in_log |= other.is_in_log;
        self.size_bytes += other.size_bytes;
        self.puts += other.puts;
        self.freed_bytes += other.freed_bytes;
        self.ops.extend(other.ops);
    }

    /// Mark the batch as one that is written even when space is low: votes, purges, internal
    /// records, whatever frees space in the end.
    #[must_use]
    pub fn essential(mut self) -> Self {
        self.essential = true;
        self
    }

    /// Whether the batch passes when space is low: marked, or nothing but deletes.
    pub fn is_essential(&self) -> bool {
        self.essential || self.puts == 0
    }

    /// Leave the batch out of the write-ahead log: for changes of [`Space::State`] that can be made again from what is
    /// logged. A crash loses them unless they were flushed, and then all that was written unlogged after them too.
    #[must_use]
    pub fn unlogged(mut self) -> Self {
        self.unlogged = true;
        self
    }

    /// Whether the batch goes through the write-ahead log. One that touches [`Space::Log`] does in any case.
    pub fn is_logged(&self) -> bool {
        !self.unlogged || self.is_in_log
    }

    /// Number of operations.
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// Whether there is no operation.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Bytes of all keys and values.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The operations, in order.
    pub fn ops(&self) -> impl ExactSizeIterator<Item = &Op> {
        self.ops.iter()
    }
}
