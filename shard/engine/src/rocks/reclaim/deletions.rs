//! The summary of deletes that writers pass to the reclaiming thread.

use crate::keys::state_kind;
use crate::{Op, Space, WriteBatch};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The number of prefixes whose tombstones are counted.
pub(super) const PREFIXES_MAX: usize = 16_384;
/// The maximum number of deleted ranges that are tracked separately. Beyond it, they are merged into one.
const RANGES_MAX: usize = 1024;

/// A storage id, a kind and a vnode.
pub(super) type Prefix = [u8; 7];

/// The keys from `first` to `last`, both included.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeySpan {
    pub(super) first: Bytes,
    pub(super) last: Bytes,
}

impl KeySpan {
    pub(super) fn new(first: &Bytes, last: &Bytes) -> KeySpan {
        let (first, last) = (first.clone(), last.clone());
        KeySpan { first, last }
    }

    /// The keys of all storage ids.
    pub(super) fn all() -> KeySpan {
        KeySpan::new(&Bytes::new(), &Bytes::from_static(&[u8::MAX; 4]))
    }

    /// Extends the span to include two keys.
    pub(super) fn cover(&mut self, first: &Bytes, last: &Bytes) {
        if *first < self.first {
            self.first = first.clone();
        }
        if *last > self.last {
            self.last = last.clone();
        }
    }
}

/// A bounded set of deleted ranges.
#[derive(Debug, Default)]
pub(super) struct Ranges(Vec<KeySpan>);

impl Ranges {
    /// Adds a range. Successive purges of one log start at the same key and become one range.
    pub(super) fn add(&mut self, mut span: KeySpan) {
        if let Some(known) = self.0.iter_mut().find(|known| known.first == span.first) {
            return known.cover(&span.first, &span.last);
        }
        if self.0.len() >= RANGES_MAX {
            for known in self.0.drain(..) {
                span.cover(&known.first, &known.last);
            }
        }
        self.0.push(span);
    }

    pub(super) fn spans(&self) -> &[KeySpan] {
        &self.0
    }

    pub(super) fn take(&mut self) -> Vec<KeySpan> {
        std::mem::take(&mut self.0)
    }
}

/// The deletes of some batches.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// The number and the span of the point deletes under each prefix that clients scan.
    pub(super) tombstones: BTreeMap<Prefix, (u64, KeySpan)>,
    pub(super) freed_bytes: u64,
    /// The deleted ranges, by space.
    pub(super) ranges: [Ranges; Space::ALL.len()],
}

impl Deletions {
    /// Whether a batch frees bytes or leaves tombstones that are counted. Most batches do neither, and take no lock.
    pub(super) fn concerns(batch: &WriteBatch) -> bool {
        batch.freed_bytes() > 0 || batch.ops().any(|op| tombstone(op).is_some())
    }

    pub(super) fn add(&mut self, batch: &WriteBatch, ranges: Vec<(Space, KeySpan)>) {
        self.freed_bytes += batch.freed_bytes();
        for (prefix, key) in batch.ops().filter_map(tombstone) {
            if let Some((count, span)) = self.tombstones.get_mut(prefix) {
                *count += 1;
                span.cover(key, key);
            } else if self.tombstones.len() < PREFIXES_MAX {
                self.tombstones.insert(*prefix, (1, KeySpan::new(key, key)));
            }
        }
        for (space, span) in ranges {
            self.ranges[space as usize].add(span);
        }
    }
}

/// The range deletes of a batch.
pub(super) fn ranges(batch: &WriteBatch) -> impl Iterator<Item = (Space, KeySpan)> {
    batch.ops().filter_map(|op| match op {
        Op::DeleteRange { space, start, end } if start < end => {
            Some((*space, KeySpan::new(start, end)))
        }
        Op::DeleteRange { .. } | Op::Put { .. } | Op::Delete { .. } => None,
    })
}

/// The prefix and key of a delete that slows listings down. Every log entry deletes records of other kinds, which no listing
/// reads.
fn tombstone(op: &Op) -> Option<(&Prefix, &Bytes)> {
    let Op::Delete { space, key } = op else {
        return None;
    };
    let prefix: &Prefix = key.first_chunk()?;
    let is_listed = matches!(prefix[4], state_kind::CURRENT | state_kind::HISTORY);
    (*space == Space::State && is_listed).then_some((prefix, key))
}
