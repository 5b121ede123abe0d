//! Write batches: ordered operations that are applied atomically.

use bytes::Bytes;
use std::ops::Range;

/// The two key spaces. One WAL covers both, so a batch may touch both. State changes may bypass the WAL
/// ([`WriteBatch::unlogged`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Space {
    /// Raft logs: written sequentially, rarely read and soon purged.
    Log,
    /// State machines: random reads and overwrites.
    State,
}

impl Space {
    /// All spaces.
    pub const ALL: [Space; 2] = [Space::Log, Space::State];
}

/// One operation of a [`WriteBatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Sets a key, replacing any existing value.
    Put {
        /// The space of the key.
        space: Space,
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
    },
    /// Deletes a key. A missing key is not an error.
    Delete {
        /// The space of the key.
        space: Space,
        /// The key.
        key: Bytes,
    },
    /// Deletes the keys from `start` (inclusive) to `end` (exclusive). Does nothing if `start >= end`.
    DeleteRange {
        /// The space of the keys.
        space: Space,
        /// The inclusive start of the range.
        start: Bytes,
        /// The exclusive end of the range.
        end: Bytes,
    },
}

/// Operations that are applied in order and atomically: a later operation on the same key wins, and a reader sees all
/// of them or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    ops: Vec<Op>,
    size_bytes: usize,
    puts: usize,
    freed_bytes: u64,
    essential: bool,
    deferrable: bool,
    unlogged: bool,
    /// Whether any operation targets [`Space::Log`].
    is_in_log: bool,
}

impl WriteBatch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty batch with capacity for `ops` operations.
    pub fn with_capacity(ops: usize) -> Self {
        Self {
            ops: Vec::with_capacity(ops),
            ..Self::default()
        }
    }

    /// Sets `key` to `value`.
    pub fn put(&mut self, space: Space, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let (key, value) = (key.into(), value.into());
        self.size_bytes += key.len() + value.len();
        self.puts += 1;
        self.is_in_log |= space == Space::Log;
        self.ops.push(Op::Put { space, key, value });
    }

    /// Deletes `key`.
    pub fn delete(&mut self, space: Space, key: impl Into<Bytes>) {
        let key = key.into();
        self.size_bytes += key.len();
        self.is_in_log |= space == Space::Log;
        self.ops.push(Op::Delete { space, key });
    }

    /// Deletes all keys in `range`. Unlike in a scan, an empty `range.end` makes the range empty, not unbounded.
    pub fn delete_range<K: Into<Bytes>>(&mut self, space: Space, range: Range<K>) {
        let (start, end) = (range.start.into(), range.end.into());
        self.size_bytes += start.len() + end.len();
        self.is_in_log |= space == Space::Log;
        self.ops.push(Op::DeleteRange { space, start, end });
    }

    /// Declares that the batch deletes approximately `bytes` of long-lived records. The engine uses the sum to decide
    /// when a compaction would reclaim enough disk space.
    pub fn frees(&mut self, bytes: u64) {
        self.freed_bytes += bytes;
    }

    /// The sum of the bytes passed to [`frees`](Self::frees).
    pub fn freed_bytes(&self) -> u64 {
        self.freed_bytes
    }

    /// Appends the operations of `other`. The result is essential if either batch was, because a vote must not be
    /// rejected for sharing a batch with a user's entry. The result is logged if either batch was.
    pub fn append(&mut self, other: WriteBatch) {
        self.essential |= other.essential;
        self.deferrable &= other.deferrable;
        self.unlogged &= other.unlogged;
        self.is_in_log |= other.is_in_log;
        self.size_bytes += other.size_bytes;
        self.puts += other.puts;
        self.freed_bytes += other.freed_bytes;
        self.ops.extend(other.ops);
    }

    /// Marks the batch as essential, so that it is written even when disk space is low. This is for votes, purges,
    /// internal records and writes that eventually free space. The last sixteenth of the reserve admits only small batches.
    #[must_use]
    pub fn essential(mut self) -> Self {
        self.essential = true;
        self
    }

    /// Returns whether the batch is accepted when disk space is low: it is marked essential or contains only deletes.
    pub fn is_essential(&self) -> bool {
        self.essential || self.puts == 0
    }

    /// Lets the engine refuse the batch with [`Error::NoSpace`](crate::Error::NoSpace) until earlier deletes have freed their
    /// space. This is for bulk deletes that the caller retries, whose tombstones could otherwise exhaust the reserve.
    #[must_use]
    pub fn deferrable(mut self) -> Self {
        self.deferrable = true;
        self
    }

    /// Returns whether the batch is marked [`deferrable`](Self::deferrable).
    pub fn is_deferrable(&self) -> bool {
        self.deferrable
    }

    /// Makes the batch bypass the WAL, for changes to [`Space::State`] that can be replayed from logged data. A crash
    /// loses an unflushed batch and all later unlogged batches.
    #[must_use]
    pub fn unlogged(mut self) -> Self {
        self.unlogged = true;
        self
    }

    /// Returns whether the batch is written to the WAL. A batch that touches [`Space::Log`] always is.
    pub fn is_logged(&self) -> bool {
        !self.unlogged || self.is_in_log
    }

    /// Returns the number of operations.
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// Returns whether the batch has no operations.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Returns the total size of all keys and values.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Iterates over the operations in order.
    pub fn ops(&self) -> impl ExactSizeIterator<Item = &Op> {
        self.ops.iter()
    }
}
