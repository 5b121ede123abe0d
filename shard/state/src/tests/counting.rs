//! An in-memory engine that counts its operations.

use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use caucus_engine::keys::state_kind;
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{
    Direction, Engine, Error, Op, Reader, Scan, Snapshot, Space, SpaceState, Stats, SyncDone,
    WriteBatch,
};
use caucus_sync::Mutex;

/// The operation counts of an engine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct EngineWork {
    /// Lookups, seeks and steps of scans.
    pub(super) reads: usize,
    pub(super) bytes_read: usize,
    /// The reads that returned a separately stored value.
    pub(super) values_read: usize,
    /// Puts and deletes.
    pub(super) writes: usize,
    pub(super) bytes_written: usize,
    /// The puts of a separately stored value.
    pub(super) values_written: usize,
}

#[derive(Clone, Default)]
pub(super) struct Counter(Arc<Mutex<EngineWork>>);

impl Counter {
    /// Returns and resets the counts.
    pub(super) fn take(&self) -> EngineWork {
        std::mem::take(&mut self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, EngineWork> {
        self.0.lock().unwrap()
    }

    fn read(&self, pair: Option<(&[u8], &[u8])>) {
        let mut work = self.lock();
        work.reads += 1;
        if let Some((key, value)) = pair {
            work.bytes_read += key.len() + value.len();
            work.values_read += usize::from(is_value(key));
        }
    }
}

fn is_value(key: &[u8]) -> bool {
    key.get(4) == Some(&state_kind::VALUE)
}

/// A counting wrapper around an engine or a snapshot.
pub(super) struct Counting<T: ?Sized>(pub(super) Arc<T>, pub(super) Counter);

impl<T: Reader + ?Sized> Reader for Counting<T> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let found = self.0.get(space, key)?;
        self.1.read(found.as_deref().map(|value| (key, value)));
        Ok(found)
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>, Error> {
        let scan = self.0.scan(space, start, end, direction)?;
        Ok(Box::new(CountingScan(scan, &self.1)))
    }
}

impl Snapshot for Counting<dyn Snapshot> {}

impl Engine for Counting<MemoryEngine> {
    fn write(&self, batch: WriteBatch) -> Result<(), Error> {
        let is_value_put = |op: &&Op| matches!(op, Op::Put { key, .. } if is_value(key));
        let mut work = self.1.lock();
        work.writes += batch.len();
        work.bytes_written += batch.size_bytes();
        work.values_written += batch.ops().filter(is_value_put).count();
        self.0.write(batch)
    }

    fn sync(&self, done: SyncDone) {
        self.0.sync(done);
    }

    fn flush(&self) -> Result<(), Error> {
        self.0.flush()
    }

    fn flushed(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.0.flushed(key)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        Arc::new(Counting(self.0.snapshot(), self.1.clone()))
    }

    fn compact(&self) -> Result<bool, Error> {
        self.0.compact()
    }

    fn space(&self) -> SpaceState {
        self.0.space()
    }

    fn stats(&self) -> Stats {
        self.0.stats()
    }
}

struct CountingScan<'a>(Box<dyn Scan + Send + 'a>, &'a Counter);

impl Scan for CountingScan<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        let next = self.0.next()?;
        let pair = next.as_ref().map(|(key, value)| (&key[..], &value[..]));
        self.1.read(pair);
        Ok(next)
    }

    fn seek(&mut self, key: &[u8]) {
        self.1.read(None);
        self.0.seek(key);
    }
}
