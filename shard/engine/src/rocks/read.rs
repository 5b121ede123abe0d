//! Reads: gets, scans, and snapshots that keep the database open.

#[cfg(test)]
mod tests;

use super::store::RocksStore;
use crate::error::Result;
use crate::live_keys::{LimitedScan, LiveKeyIndex, SKIPPED_ENTRIES_MAX, ViewTicket};
use crate::{Direction, Reader, Scan, Snapshot, Space, Visitor};
use bytes::{Bytes, BytesMut};
use rocksdb::{DB, DBPinnableSlice, DBRawIterator, ErrorKind, ReadOptions, ReadTier};
use std::ops::Range;
use std::sync::Arc;

impl Reader for RocksStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        let family = self.family(space)?;
        self.owned(self.db().get_pinned_cf_opt(family, key, &self.reads))
    }

    fn multi_get(&self, space: Space, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        let family = self.family(space)?;
        let values = self.db().batched_multi_get_cf(family, keys, false);
        values.into_iter().map(|value| self.owned(value)).collect()
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>> {
        // An indexed scan consists of several reads, which need a common view.
        let view = match LiveKeyIndex::serves(space, start, end, direction) {
            true => {
                let ticket = self.live_keys.view_ticket();
                ScanView::Owned(self.db().snapshot(), ticket)
            }
            false => ScanView::Latest,
        };
        RocksScan::open(self, view, space, (start, end), direction)
    }
}

impl RocksStore {
    pub(super) fn owned(
        &self,
        value: Result<Option<DBPinnableSlice<'_>>, rocksdb::Error>,
    ) -> Result<Option<Bytes>> {
        let value = value.map_err(|error| self.failure(error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Implements [`Engine::sizes`](crate::Engine::sizes). Recent writes that are not yet in a file are not counted.
    pub(super) fn sizes(&self, space: Space, ranges: &[Range<Bytes>]) -> Vec<u64> {
        let Ok(family) = self.family(space) else {
            return vec![0; ranges.len()];
        };
        let ranges = ranges.iter();
        let ranges = ranges.map(|range| rocksdb::Range::new(&range.start, &range.end));
        self.db()
            .get_approximate_sizes_cf(family, &ranges.collect::<Vec<_>>())
    }

    /// Implements [`Engine::unflushed_sizes`](crate::Engine::unflushed_sizes), without reading a file.
    pub(super) fn unflushed_sizes(
        &self,
        space: Space,
        ranges: &[Range<Bytes>],
        mut bytes_max: u64,
    ) -> Vec<u64> {
        let Ok(family) = self.family(space) else {
            return vec![0; ranges.len()];
        };
        let size = |range: &Range<Bytes>| {
            let mut options = bounds(&range.start, &range.end);
            options.set_read_tier(ReadTier::Memtable);
            let mut iterator = self.db().raw_iterator_cf_opt(family, options);
            iterator.seek(&range.start);
            let mut bytes = 0;
            while bytes < bytes_max
                && let Some((key, value)) = iterator.item()
            {
                bytes += (key.len() + value.len()) as u64;
                iterator.next();
            }
            bytes_max = bytes_max.saturating_sub(bytes);
            bytes
        };
        ranges.iter().map(size).collect()
    }
}

/// A snapshot that keeps the database open.
pub(super) struct RocksSnapshot {
    /// Declared, and so dropped, before `store`. The field is private and never exposed with its `'static` lifetime.
    snapshot: rocksdb::Snapshot<'static>,
    store: Arc<RocksStore>,
    ticket: ViewTicket,
}

impl RocksSnapshot {
    #[allow(
        unsafe_code,
        reason = "the snapshot borrows from a database that the same struct owns"
    )]
    pub(super) fn new(store: Arc<RocksStore>) -> Self {
        let db: *const DB = store.db();
        // SAFETY: the reference is valid for as long as `snapshot` uses it. The `DB` lies inside the allocation of the
        // `Arc`, which never moves and is only accessed through shared references. This struct holds a strong count in
        // `store`, and fields drop in declaration order, so `snapshot`, which uses the reference when it drops, is
        // dropped before that count is released. The lifetime does not leak: the field is private, and every borrow
        // handed out (scans) is bound to `&self`.
        let db: &'static DB = unsafe { &*db };
        let ticket = store.live_keys.view_ticket();
        Self {
            snapshot: db.snapshot(),
            store,
            ticket,
        }
    }
}

impl Snapshot for RocksSnapshot {}

impl Reader for RocksSnapshot {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        let family = self.store.family(space)?;
        self.store.owned(self.snapshot.get_pinned_cf(family, key))
    }

    fn multi_get(&self, space: Space, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        let family = self.store.family(space)?;
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        let values = self
            .store
            .db()
            .batched_multi_get_cf_opt(family, keys, false, &options);
        values
            .into_iter()
            .map(|value| self.store.owned(value))
            .collect()
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>> {
        let view = ScanView::Borrowed(&self.snapshot, self.ticket);
        RocksScan::open(&self.store, view, space, (start, end), direction)
    }
}

fn bounds(start: &[u8], end: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(start);
    if !end.is_empty() {
        // RocksDB requires ordered bounds, so an inverted range becomes an empty one.
        options.set_iterate_upper_bound(end.max(start));
    }
    options
}

/// The number of bytes that a snapshot scan may read through the block cache. A longer scan is a bulk read, whose
/// blocks would evict hot ones.
const SHORT_SCAN_BYTES: usize = 256 << 10;

/// The state that a scan reads.
enum ScanView<'a> {
    /// The state at the creation of the scan's only iterator.
    Latest,
    Owned(rocksdb::Snapshot<'a>, ViewTicket),
    Borrowed(&'a rocksdb::Snapshot<'a>, ViewTicket),
}

/// The parameters from which a scan creates its iterators.
struct ScanSource<'a> {
    store: &'a RocksStore,
    view: ScanView<'a>,
    space: Space,
    start: Box<[u8]>,
    end: Box<[u8]>,
    fills_cache: bool,
    /// Whether a step stops after [`SKIPPED_ENTRIES_MAX`] entries.
    is_limited: bool,
}

impl<'a> ScanSource<'a> {
    fn snapshot(&self) -> Option<(&rocksdb::Snapshot<'a>, ViewTicket)> {
        match &self.view {
            ScanView::Latest => None,
            ScanView::Owned(snapshot, ticket) => Some((snapshot, *ticket)),
            ScanView::Borrowed(snapshot, ticket) => Some((snapshot, *ticket)),
        }
    }

    fn with_view(&self, mut options: ReadOptions) -> ReadOptions {
        options.fill_cache(self.fills_cache);
        if let Some((snapshot, _)) = self.snapshot() {
            options.set_snapshot(snapshot);
        }
        options
    }

    fn iterator(&self) -> Result<DBRawIterator<'a>> {
        let mut options = self.with_view(bounds(&self.start, &self.end));
        if self.is_limited {
            options.set_max_skippable_internal_keys(SKIPPED_ENTRIES_MAX);
        }
        let family = self.store.family(self.space)?;
        Ok(self.store.db().raw_iterator_cf_opt(family, options))
    }
}

/// A scan over a raw iterator.
struct RocksScan<'a> {
    /// Declared, and so dropped, before the snapshot in `source`.
    iterator: DBRawIterator<'a>,
    /// The options of all point reads, which the first one creates.
    get_options: Option<ReadOptions>,
    source: ScanSource<'a>,
    copies: Copies,
    /// The bytes until the scan counts as long, and bypasses the cache.
    cached_bytes_left: Option<usize>,
    direction: Direction,
    position: IteratorPosition,
}

/// The allocation strategy for the pairs that a scan returns.
enum Copies {
    /// One allocation for each key and value.
    Separate,
    /// One shared allocation for many pairs, which is freed when the last of them is dropped.
    Pooled(BytesMut),
}

/// The size of a shared allocation.
const POOL_BYTES: usize = 16 << 10;

impl Copies {
    fn take(&mut self, key: &[u8], value: &[u8]) -> (Bytes, Bytes) {
        let Copies::Pooled(room) = self else {
            return (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        };
        let size = key.len() + value.len();
        if room.capacity() < size {
            *room = BytesMut::with_capacity(size.max(POOL_BYTES));
        }
        room.extend_from_slice(key);
        let key = room.split().freeze();
        room.extend_from_slice(value);
        (key, room.split().freeze())
    }
}

/// The position of the iterator. It advances lazily, when the next pair is requested, because the step after the last
/// needed pair may cross many tombstones.
enum IteratorPosition {
    Start,
    /// On the pair that was returned last.
    Returned,
    /// Already on the pair to return.
    Sought,
}

impl<'a> RocksScan<'a> {
    fn open(
        store: &'a RocksStore,
        view: ScanView<'a>,
        space: Space,
        (start, end): (&[u8], &[u8]),
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>> {
        let is_snapshot_read = matches!(view, ScanView::Borrowed(..));
        let source = ScanSource {
            store,
            view,
            space,
            start: start.into(),
            end: end.into(),
            // Logs are scanned only at startup and for lagging replicas, so their blocks are not worth caching.
            fills_cache: is_snapshot_read || space != Space::Log,
            is_limited: LiveKeyIndex::serves(space, start, end, direction),
        };
        let ticket = source
            .snapshot()
            .filter(|_| source.is_limited)
            .map(|it| it.1);
        let scan = Self {
            iterator: source.iterator()?,
            get_options: None,
            source,
            // Snapshot reads are short-lived (responses and transfers), while pairs read from the engine itself may be
            // retained for a long time.
            copies: match is_snapshot_read {
                true => Copies::Pooled(BytesMut::new()),
                false => Copies::Separate,
            },
            cached_bytes_left: is_snapshot_read.then_some(SHORT_SCAN_BYTES),
            direction,
            position: IteratorPosition::Start,
        };
        Ok(match ticket {
            Some(ticket) => store.live_keys.scan(scan, ticket, start, end),
            None => Box::new(scan),
        })
    }

    /// Counts a returned pair. Once the scan becomes long, it continues from that pair without filling the cache.
    fn read(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let Some(left) = &mut self.cached_bytes_left else {
            return Ok(());
        };
        *left = left.saturating_sub(key.len() + value.len());
        if *left > 0 {
            return Ok(());
        }
        (self.cached_bytes_left, self.source.fills_cache) = (None, false);
        self.get_options = None;
        self.iterator = self.source.iterator()?;
        match self.direction {
            Direction::Forward => self.iterator.seek(key),
            Direction::Reverse => self.iterator.seek_for_prev(key),
        }
        Ok(())
    }
}

impl RocksScan<'_> {
    /// Moves the iterator to the next pair to return.
    fn advance(&mut self) {
        match (&self.position, self.direction) {
            (IteratorPosition::Start, Direction::Forward) => self.iterator.seek_to_first(),
            (IteratorPosition::Start, Direction::Reverse) => self.iterator.seek_to_last(),
            (IteratorPosition::Returned, Direction::Forward) if self.iterator.valid() => {
                self.iterator.next();
            }
            (IteratorPosition::Returned, Direction::Reverse) if self.iterator.valid() => {
                self.iterator.prev();
            }
            (IteratorPosition::Returned | IteratorPosition::Sought, _) => {}
        }
        self.position = IteratorPosition::Returned;
    }

    /// Distinguishes the end of the range, and the limit of skipped entries, from an error: all invalidate the iterator.
    fn status(&self) -> Result<()> {
        match self.iterator.status() {
            Err(error) if !self.has_reached_limit() => Err(self.source.store.failure(error)),
            _ => Ok(()),
        }
    }
}

impl LimitedScan for RocksScan<'_> {
    fn restrict(&mut self, end: &[u8], is_limited: bool) -> Result<()> {
        if *self.source.end != *end || self.source.is_limited != is_limited {
            (self.source.end, self.source.is_limited) = (end.into(), is_limited);
            self.iterator = self.source.iterator()?;
        }
        Ok(())
    }

    fn has_reached_limit(&self) -> bool {
        let is_incomplete = |error: rocksdb::Error| error.kind() == ErrorKind::Incomplete;
        self.source.is_limited && self.iterator.status().is_err_and(is_incomplete)
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>> {
        let ScanSource { store, space, .. } = self.source;
        let create = || self.source.with_view(ReadOptions::default());
        let options = self.get_options.get_or_insert_with(create);
        store.owned(
            store
                .db()
                .get_pinned_cf_opt(store.family(space)?, key, options),
        )
    }

    fn first_latest_key(&self, start: &[u8], end: &[u8]) -> Result<Option<Bytes>> {
        let ScanSource { store, space, .. } = self.source;
        let mut options = bounds(start, end);
        // A scan whose view is older than the new range reads the same blocks again.
        options.fill_cache(self.source.fills_cache);
        let mut iterator = store
            .db()
            .raw_iterator_cf_opt(store.family(space)?, options);
        iterator.seek_to_first();
        iterator.status().map_err(|error| store.failure(error))?;
        Ok(iterator.key().map(Bytes::copy_from_slice))
    }
}

impl Scan for RocksScan<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>> {
        self.advance();
        let Some((key, value)) = self.iterator.item() else {
            return self.status().map(|()| None);
        };
        let (key, value) = self.copies.take(key, value);
        self.read(&key, &value)?;
        Ok(Some((key, value)))
    }

    fn visit(&mut self, visitor: &mut Visitor<'_>) -> Result<()> {
        self.advance();
        while let Some((key, value)) = self.iterator.item() {
            if visitor(key, value).is_break() {
                return Ok(());
            }
            match self.direction {
                Direction::Forward => self.iterator.next(),
                Direction::Reverse => self.iterator.prev(),
            }
        }
        self.status()
    }

    fn seek(&mut self, key: &[u8]) {
        self.position = IteratorPosition::Sought;
        match self.direction {
            Direction::Forward => self.iterator.seek(key),
            Direction::Reverse if !self.source.end.is_empty() && key >= &*self.source.end => {
                self.iterator.seek_to_last();
            }
            Direction::Reverse => self.iterator.seek_for_prev(key),
        }
    }
}
