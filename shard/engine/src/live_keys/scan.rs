//! A scan that alternates between an iterator and the point reads of indexed ranges.

use super::ranges::ScanStep;
use super::tracker::{LiveKeyIndex, ViewTicket};
use crate::error::Result;
use crate::{Scan, Visitor};
use bytes::Bytes;
use std::ops::Range;

/// The number of tombstones and old versions that one step of a scan passes before it indexes them. A deleted key has two entries
/// until it is flushed. RocksDB passes at most ten versions of one key, so overwrites alone do not reach the limit.
pub const SKIPPED_ENTRIES_MAX: u64 = 32;

/// A forward scan of the store, with a fixed view, whose steps can be limited to [`SKIPPED_ENTRIES_MAX`] skipped entries.
pub trait LimitedScan: Scan {
    /// Sets the exclusive end, within the original bounds, and whether the limit applies. A seek follows.
    fn restrict(&mut self, end: &[u8], is_limited: bool) -> Result<()>;

    /// Whether the scan has stopped at the limit, and not at its end.
    fn has_reached_limit(&self) -> bool;

    /// Returns the value of a key in the scan's view. A seek precedes the next step.
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns the first key between two bounds in the latest state of the store, without a limit.
    fn first_latest_key(&self, start: &[u8], end: &[u8]) -> Result<Option<Bytes>>;
}

impl LiveKeyIndex {
    /// Wraps a scan that the index [serves](Self::serves). `view` is the ticket of the scan's view.
    pub fn scan<'a>(
        &'a self,
        inner: impl LimitedScan + Send + 'a,
        view: ViewTicket,
        start: &[u8],
        end: &[u8],
    ) -> Box<dyn Scan + Send + 'a> {
        Box::new(IndexedScan {
            index: self,
            inner,
            view,
            bounds: Bytes::copy_from_slice(start)..Bytes::copy_from_slice(end),
            position: start.to_vec(),
            segment: None,
        })
    }
}

struct IndexedScan<'a, S> {
    index: &'a LiveKeyIndex,
    inner: S,
    view: ViewTicket,
    bounds: Range<Bytes>,
    /// The lower bound of the next key.
    position: Vec<u8>,
    /// The part of the bounds over which `inner` currently iterates.
    segment: Option<Range<Bytes>>,
}

impl<S: LimitedScan> IndexedScan<'_, S> {
    /// Returns the next pair that a point read finds. After `None`, a segment is open or the scan has ended.
    fn next_indexed(&mut self) -> Result<Option<(Bytes, Bytes)>> {
        while self.segment.is_none() && self.position[..] < self.bounds.end {
            match self.index.step(self.view, &self.position, &self.bounds.end) {
                ScanStep::Get(key) => {
                    let value = self.inner.get(&key)?;
                    move_past(&mut self.position, &key);
                    match value {
                        Some(value) => return Ok(Some((key, value))),
                        None => self.index.mark_deleted(self.view, &key),
                    }
                }
                ScanStep::Iterate(segment) => self.open_segment(segment, true)?,
                ScanStep::End => self.bounds.end[..].clone_into(&mut self.position),
            }
        }
        Ok(None)
    }

    fn open_segment(&mut self, segment: Range<Bytes>, is_limited: bool) -> Result<()> {
        self.inner.restrict(&segment.end, is_limited)?;
        self.inner.seek(&segment.start);
        segment.start[..].clone_into(&mut self.position);
        self.segment = Some(segment);
        Ok(())
    }

    /// Continues after the iterator has stopped at the end of its segment or at a run of tombstones.
    fn close_segment(&mut self) -> Result<()> {
        let Some(Range { end, .. }) = self.segment.take() else {
            return Ok(());
        };
        if !self.inner.has_reached_limit() {
            end[..].clone_into(&mut self.position);
            return Ok(());
        }
        let first_key = |start: &[u8], end: &[u8]| self.inner.first_latest_key(start, end);
        match (self.index).add_run(self.view, (&self.position, &end), first_key) {
            true => Ok(()),
            // The view is older than the range, so only later scans benefit.
            false => self.open_segment(Bytes::copy_from_slice(&self.position)..end, false),
        }
    }
}

impl<S: LimitedScan> Scan for IndexedScan<'_, S> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>> {
        loop {
            let pair = self.next_indexed()?;
            if pair.is_some() || self.segment.is_none() {
                return Ok(pair);
            }
            if let Some(pair) = self.inner.next()? {
                move_past(&mut self.position, &pair.0);
                return Ok(Some(pair));
            }
            self.close_segment()?;
        }
    }

    fn visit(&mut self, visitor: &mut Visitor<'_>) -> Result<()> {
        loop {
            while let Some((key, value)) = self.next_indexed()? {
                if visitor(&key, &value).is_break() {
                    return Ok(());
                }
            }
            if self.segment.is_none() {
                return Ok(());
            }
            let mut has_stopped = false;
            self.inner.visit(&mut |key, value| {
                move_past(&mut self.position, key);
                let flow = visitor(key, value);
                has_stopped = flow.is_break();
                flow
            })?;
            if has_stopped {
                return Ok(());
            }
            self.close_segment()?;
        }
    }

    fn seek(&mut self, key: &[u8]) {
        let key = key.max(&self.bounds.start);
        key.clone_into(&mut self.position);
        match &self.segment {
            Some(segment) if segment.start <= *key && *key < segment.end => self.inner.seek(key),
            _ => self.segment = None,
        }
    }
}

/// Sets a position to the successor of a key.
fn move_past(position: &mut Vec<u8>, key: &[u8]) {
    key.clone_into(position);
    position.push(0);
}
