//! Reads from the memory engine: pinned views and scans over them.

use super::MemoryShared;
use super::versions::Bounds;
use crate::error::Result;
use crate::{Direction, Reader, Scan, Snapshot, Space};
use bytes::Bytes;
use std::ops::Bound;
use std::sync::Arc;

/// Keeps the versions of a view from being freed.
pub(super) struct Pin {
    shared: Arc<MemoryShared>,
    view: u64,
}

impl Pin {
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

impl Drop for Pin {
    fn drop(&mut self) {
        let mut inner = self.shared.write();
        inner.map.unpin(self.view);
        inner.collect();
    }
}

/// A snapshot, implemented as a pinned view. It outlives a crash of its engine, like data that a reader had already
/// fetched.
pub(super) struct MemorySnapshot {
    pub(super) pin: Arc<Pin>,
}

impl Snapshot for MemorySnapshot {}

impl Reader for MemorySnapshot {
    fn may_block(&self) -> bool {
        false
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        let inner = self.pin.shared.read();
        inner.map.get(space, key, self.pin.view)
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>> {
        let pin = Arc::clone(&self.pin);
        Ok(Box::new(MemoryScan::new(pin, space, start, end, direction)))
    }
}

/// A scan that looks up one pair at a time, so that it holds no lock between calls.
pub(super) struct MemoryScan {
    pin: Arc<Pin>,
    space: Space,
    start: Bytes,
    /// The exclusive end, where empty means unbounded.
    end: Bytes,
    direction: Direction,
    position: ScanCursor,
}

/// The position from which the next pair is looked up.
enum ScanCursor {
    /// At the first bound in scan order.
    Start,
    /// After this key.
    Past(Bytes),
    /// At or after this key.
    From(Bytes),
    /// The scan is exhausted.
    Exhausted,
}

impl MemoryScan {
    pub(super) fn new(
        pin: Arc<Pin>,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Self {
        Self {
            pin,
            space,
            start: Bytes::copy_from_slice(start),
            end: Bytes::copy_from_slice(end),
            direction,
            position: ScanCursor::Start,
        }
    }

    /// Returns the bounds of the remaining range.
    fn rest(&self) -> Option<Bounds<'_>> {
        let start = Bound::Included(&self.start[..]);
        let end = if self.end.is_empty() {
            Bound::Unbounded
        } else {
            Bound::Excluded(&self.end[..])
        };
        let within_start = |key: &Bytes| *key >= self.start;
        let within_end = |key: &Bytes| self.end.is_empty() || *key < self.end;
        Some(match (&self.position, self.direction) {
            (ScanCursor::Start, _) => (start, end),
            (ScanCursor::Past(key), Direction::Forward) => (Bound::Excluded(key), end),
            (ScanCursor::Past(key), Direction::Reverse) => (start, Bound::Excluded(key)),
            (ScanCursor::From(key), Direction::Forward) if within_start(key) => {
                (Bound::Included(key), end)
            }
            (ScanCursor::From(key), Direction::Reverse) if within_end(key) => {
                (start, Bound::Included(key))
            }
            (ScanCursor::From(_), _) => (start, end),
            (ScanCursor::Exhausted, _) => return None,
        })
    }
}

impl Scan for MemoryScan {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>> {
        let pair = match self.rest() {
            Some(bounds) => {
                let inner = self.pin.shared.read();
                let first = (self.space, bounds, self.direction);
                inner.map.first(first, self.pin.view)?
            }
            None => None,
        };
        self.position = match &pair {
            Some((key, _)) => ScanCursor::Past(key.clone()),
            None => ScanCursor::Exhausted,
        };
        Ok(pair)
    }

    fn seek(&mut self, key: &[u8]) {
        self.position = ScanCursor::From(Bytes::copy_from_slice(key));
    }
}
