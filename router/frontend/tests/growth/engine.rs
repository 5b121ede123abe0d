//! A wrapper that counts the work of the in-memory engine.
//!
//! The wrapper also models RocksDB's tombstones: an iterator pays for each deleted user key that it passes, and stops at the same
//! limit. The model never reclaims them, because `shard/engine/src/rocks/reclaim/policy.rs` waits for a pause or for more deletions
//! than any script makes. The real [`LiveKeyIndex`] runs on top of the model, as it does on top of RocksDB.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use caucus_engine::keys::{StorageId, log_kind, state_kind};
use caucus_engine::live_keys::{LimitedScan, LiveKeyIndex, SKIPPED_ENTRIES_MAX, ViewTicket};
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{
    Direction, Engine, Error, Op, Reader, Scan, Snapshot, Space, SpaceState, Stats, SyncDone,
    WriteBatch,
};

use crate::work::WorkCounter;

/// The deleted keys that a limited step passes. Each has two entries in a memtable.
const SKIPPED_KEYS_MAX: usize = SKIPPED_ENTRIES_MAX as usize / 2;

/// An engine or one of its snapshots.
pub(crate) struct CountingStore<T: ?Sized> {
    inner: Arc<T>,
    model: Arc<TombstoneModel>,
    /// The ticket of a snapshot.
    ticket: Option<ViewTicket>,
}

struct TombstoneModel {
    engine: MemoryEngine,
    deleted: Mutex<BTreeSet<Bytes>>,
    index: LiveKeyIndex,
}

impl CountingStore<MemoryEngine> {
    pub(crate) fn new(engine: MemoryEngine) -> Self {
        Self {
            inner: Arc::new(engine.clone()),
            model: Arc::new(TombstoneModel {
                engine,
                deleted: Mutex::default(),
                index: LiveKeyIndex::default(),
            }),
            ticket: None,
        }
    }
}

impl Engine for CountingStore<MemoryEngine> {
    fn write(&self, batch: WriteBatch) -> Result<(), Error> {
        WorkCounter::Engine.add(batch.len());
        for op in batch.ops() {
            let (space, key, is_put) = match op {
                Op::Put { space, key, .. } => (space, key, true),
                Op::Delete { space, key } => (space, key, false),
                Op::DeleteRange { .. } => continue,
            };
            match (space, key[size_of::<StorageId>()], is_put) {
                (Space::Log, log_kind::ENTRY, true) => WorkCounter::Log.add(1),
                (Space::State, state_kind::CURRENT, true) => {
                    _ = self.model.deleted.lock().unwrap().remove(key)
                }
                (Space::State, state_kind::CURRENT, false) => {
                    _ = self.model.deleted.lock().unwrap().insert(key.clone())
                }
                _ => {}
            }
        }
        let _indexed_write = self.model.index.begin_write(&batch);
        self.inner.write(batch.clone())
    }

    fn sync(&self, done: SyncDone) {
        self.inner.sync(done);
    }

    fn flush(&self) -> Result<(), Error> {
        self.inner.flush()
    }

    fn flushed(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.inner.flushed(key)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        Arc::new(CountingStore {
            ticket: Some(self.model.index.view_ticket()),
            inner: self.inner.snapshot(),
            model: self.model.clone(),
        })
    }

    fn compact(&self) -> Result<bool, Error> {
        self.inner.compact()
    }

    fn space(&self) -> SpaceState {
        self.inner.space()
    }

    fn stats(&self) -> Stats {
        self.inner.stats()
    }
}

impl Snapshot for CountingStore<dyn Snapshot> {}

impl<T: Reader + ?Sized> Reader for CountingStore<T> {
    fn may_block(&self) -> bool {
        false
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, Error> {
        WorkCounter::Engine.add(1);
        let value = self.inner.get(space, key)?;
        if space == Space::State {
            WorkCounter::State.add(key.len() + value.as_ref().map_or(0, Bytes::len));
        }
        Ok(value)
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>, Error> {
        let index = &self.model.index;
        let ticket = self.ticket.unwrap_or_else(|| index.view_ticket());
        let scan = self
            .model
            .scan(&*self.inner, space, [start, end], direction)?;
        Ok(match LiveKeyIndex::serves(space, start, end, direction) {
            true => index.scan(scan, ticket, start, end),
            false => Box::new(scan),
        })
    }
}

impl TombstoneModel {
    fn scan<'a>(
        &'a self,
        reader: &'a (impl Reader + ?Sized),
        space: Space,
        [start, end]: [&[u8]; 2],
        direction: Direction,
    ) -> Result<CountingScan<'a>, Error> {
        let inner = reader.scan(space, start, end, direction)?;
        let end = if end.is_empty() { &[u8::MAX; 4] } else { end };
        let bounds = match direction {
            Direction::Forward => [start, end],
            Direction::Reverse => [end, start],
        };
        let [position, end] = bounds.map(Bytes::copy_from_slice);
        Ok(CountingScan {
            inner,
            space,
            model: self,
            direction,
            position,
            end,
            is_limited: false,
            has_reached_limit: false,
        })
    }
}

struct CountingScan<'a> {
    inner: Box<dyn Scan + Send + 'a>,
    space: Space,
    model: &'a TombstoneModel,
    direction: Direction,
    position: Bytes,
    /// The bound at which the scan ends.
    end: Bytes,
    is_limited: bool,
    has_reached_limit: bool,
}

impl Scan for CountingScan<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        WorkCounter::Engine.add(1);
        let pair = self.inner.next()?;
        if self.space == Space::Log {
            return Ok(pair);
        }
        let pair = pair.filter(|it| self.direction == Direction::Reverse || it.0 < self.end);
        let reached = pair.as_ref().map_or(&self.end, |it| &it.0);
        let passed = match self.direction {
            Direction::Forward => &self.position..reached,
            Direction::Reverse => reached..&self.position,
        };
        let deleted = self.model.deleted.lock().unwrap();
        let skipped = match passed.is_empty() {
            true => 0,
            false => deleted.range::<Bytes, _>(passed).count(),
        };
        self.has_reached_limit = self.is_limited && skipped > SKIPPED_KEYS_MAX;
        if self.has_reached_limit {
            WorkCounter::Tombstones.add(SKIPPED_KEYS_MAX);
            return Ok(None);
        }
        WorkCounter::Tombstones.add(skipped);
        WorkCounter::State.add(pair.as_ref().map_or(0, |it| it.0.len() + it.1.len()));
        self.position = reached.clone();
        Ok(pair)
    }

    fn seek(&mut self, key: &[u8]) {
        self.position = Bytes::copy_from_slice(key);
        self.inner.seek(key);
    }
}

impl LimitedScan for CountingScan<'_> {
    fn restrict(&mut self, end: &[u8], is_limited: bool) -> Result<(), Error> {
        (self.end, self.is_limited) = (Bytes::copy_from_slice(end), is_limited);
        Ok(())
    }

    fn has_reached_limit(&self) -> bool {
        self.has_reached_limit
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.inner.seek(key);
        let value = self.inner.next()?.filter(|it| it.0 == key).map(|it| it.1);
        WorkCounter::Engine.add(1);
        WorkCounter::State.add(key.len() + value.as_ref().map_or(0, Bytes::len));
        Ok(value)
    }

    fn first_latest_key(&self, start: &[u8], end: &[u8]) -> Result<Option<Bytes>, Error> {
        let model = self.model;
        let mut scan = model.scan(&model.engine, self.space, [start, end], Direction::Forward)?;
        Ok(scan.next()?.map(|it| it.0))
    }
}
