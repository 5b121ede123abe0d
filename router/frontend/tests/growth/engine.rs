//! A wrapper that counts the work of the in-memory engine.
//!
//! The wrapper also models RocksDB's tombstones: a scan pays for each deleted user key that it passes. The model never
//! reclaims them, because `shard/engine/src/rocks/reclaim/policy.rs` waits for a pause or for more deletions than any script
//! makes. A change of that policy needs the same change here.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use caucus_engine::keys::{StorageId, log_kind, state_kind};
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{
    Direction, Engine, Error, Op, Reader, Scan, Snapshot, Space, SpaceState, Stats, SyncDone,
    WriteBatch,
};

use crate::work::WorkCounter;

type DeletedKeys = Mutex<BTreeSet<Bytes>>;

/// An engine or one of its snapshots.
pub(crate) struct CountingStore<T: ?Sized> {
    inner: Arc<T>,
    deleted: Arc<DeletedKeys>,
}

impl CountingStore<MemoryEngine> {
    pub(crate) fn new(engine: MemoryEngine) -> Self {
        Self {
            inner: Arc::new(engine),
            deleted: Arc::default(),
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
                    _ = self.deleted.lock().unwrap().remove(key)
                }
                (Space::State, state_kind::CURRENT, false) => {
                    _ = self.deleted.lock().unwrap().insert(key.clone())
                }
                _ => {}
            }
        }
        self.inner.write(batch)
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
            inner: self.inner.snapshot(),
            deleted: self.deleted.clone(),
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
        let inner = self.inner.scan(space, start, end, direction)?;
        let end = if end.is_empty() { &[u8::MAX; 4] } else { end };
        let bounds = match direction {
            Direction::Forward => [start, end],
            Direction::Reverse => [end, start],
        };
        let [position, limit] = bounds.map(Bytes::copy_from_slice);
        Ok(Box::new(CountingScan {
            inner,
            space,
            deleted: &self.deleted,
            direction,
            position,
            limit,
        }))
    }
}

struct CountingScan<'a> {
    inner: Box<dyn Scan + Send + 'a>,
    space: Space,
    deleted: &'a DeletedKeys,
    direction: Direction,
    position: Bytes,
    /// The bound at which the scan ends.
    limit: Bytes,
}

impl Scan for CountingScan<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        WorkCounter::Engine.add(1);
        let pair = self.inner.next()?;
        if self.space == Space::Log {
            return Ok(pair);
        }
        WorkCounter::State.add(pair.as_ref().map_or(0, |it| it.0.len() + it.1.len()));
        let reached = pair.as_ref().map_or(&self.limit, |it| &it.0);
        let passed = match self.direction {
            Direction::Forward => &self.position..reached,
            Direction::Reverse => reached..&self.position,
        };
        if !passed.is_empty() {
            let deleted = self.deleted.lock().unwrap();
            WorkCounter::Tombstones.add(deleted.range::<Bytes, _>(passed).count());
        }
        self.position = reached.clone();
        Ok(pair)
    }

    fn seek(&mut self, key: &[u8]) {
        self.position = Bytes::copy_from_slice(key);
        self.inner.seek(key);
    }
}
