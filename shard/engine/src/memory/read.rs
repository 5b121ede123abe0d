//! Reads from the memory engine: pinned views and scans over them.

use super::MemoryShared;
use super::versions::Bounds;
use crate::error::Result;
use crate::{Direction, Reader, Scan, Snapshot, Space};
use bytes::Bytes;
use std::borrow::Borrow;
use std::ops::Bound;
use std::sync::Arc;

/// A view whose versions are pinned. It outlives a crash of its engine, like data that a reader had already fetched.
pub(super) struct MemorySnapshot {
    shared: Arc<MemoryShared>,
    view: u64,
}

impl MemorySnapshot {
    /// Pins the latest view.
    pub(super) fn latest(shared: &Arc<MemoryShared>) -> Self {
        let mut inner = shared.write();
        let view = inner.map.last();
        inner.map.pin(view);
        drop(inner);
        Self {
            shared: Arc::clone(shared),
            view,
        }
    }
}

impl Drop for MemorySnapshot {
    fn drop(&mut self) {
        let mut inner = self.shared.write();
        inner.map.unpin(self.view);
        inner.collect();
    }
}

impl Snapshot for MemorySnapshot {}

impl Reader for MemorySnapshot {
    fn may_block(&self) -> bool {
        false
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        self.shared.read().map.get(space, key, self.view)
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>> {
        Ok(MemoryScan::boxed(self, space, (start, end), direction))
    }
}

/// A scan that looks up one pair at a time, so that it holds no lock between calls.
pub(super) struct MemoryScan<S> {
    /// An owned or a borrowed snapshot.
    snapshot: S,
    space: Space,
    start: Bytes,
    /// The exclusive end, where empty means unbounded.
    end: Bytes,
    direction: Direction,
    /// The bound from which the next pair is looked up, in scan order.
    cursor: Bound<Bytes>,
}

impl<S: Borrow<MemorySnapshot>> MemoryScan<S> {
    pub(super) fn boxed(
        snapshot: S,
        space: Space,
        (start, end): (&[u8], &[u8]),
        direction: Direction,
    ) -> Box<Self> {
        Box::new(Self {
            snapshot,
            space,
            start: Bytes::copy_from_slice(start),
            end: Bytes::copy_from_slice(end),
            direction,
            cursor: Bound::Unbounded,
        })
    }

    /// Returns the bounds of the remaining range. A cursor before the scan's first bound has no effect.
    fn rest(&self) -> Bounds<'_> {
        let start = Bound::Included(&self.start[..]);
        let end = match self.end.is_empty() {
            true => Bound::Unbounded,
            false => Bound::Excluded(&self.end[..]),
        };
        let (Bound::Included(key) | Bound::Excluded(key)) = &self.cursor else {
            return (start, end);
        };
        let cursor = self.cursor.as_ref().map(|key| &key[..]);
        match self.direction {
            Direction::Forward if *key >= self.start => (cursor, end),
            Direction::Reverse if self.end.is_empty() || *key < self.end => (start, cursor),
            Direction::Forward | Direction::Reverse => (start, end),
        }
    }
}

impl<S: Borrow<MemorySnapshot>> Scan for MemoryScan<S> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>> {
        let snapshot: &MemorySnapshot = self.snapshot.borrow();
        let range = (self.space, self.rest(), self.direction);
        let pair = snapshot.shared.read().map.first(range, snapshot.view)?;
        if let Some((key, _)) = &pair {
            self.cursor = Bound::Excluded(key.clone());
        }
        Ok(pair)
    }

    fn seek(&mut self, key: &[u8]) {
        self.cursor = Bound::Included(Bytes::copy_from_slice(key));
    }
}
