//! An engine wrapper that counts the reads of history, so that a scan takes simulated time in proportion to its work.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_engine::keys::{StorageId, state_kind};
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{
    Direction, Engine, Error, Reader, Scan, Snapshot, Space, SpaceState, Stats, SyncDone,
    WriteBatch,
};

/// The time for one record. It is far above a real engine's, because a simulated history is short.
const RECORD_TIME: Duration = Duration::from_micros(50);

thread_local! {
    static TOTAL: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Returns the time of all history reads so far.
pub(crate) fn total() -> Duration {
    TOTAL.get()
}

fn charge() {
    TOTAL.set(TOTAL.get() + RECORD_TIME);
}

fn is_history(space: Space, key: &[u8]) -> bool {
    let kind = key.get(size_of::<StorageId>()).copied();
    space == Space::State && matches!(kind, Some(state_kind::CHANGES | state_kind::HISTORY))
}

/// An engine or one of its snapshots.
pub(crate) struct TimedStore<T: ?Sized>(pub(crate) Arc<T>);

impl Engine for TimedStore<MemoryEngine> {
    fn write(&self, batch: WriteBatch) -> Result<(), Error> {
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
        Arc::new(TimedStore(self.0.snapshot()))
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

impl Snapshot for TimedStore<dyn Snapshot> {}

impl<T: Reader + ?Sized> Reader for TimedStore<T> {
    fn may_block(&self) -> bool {
        false
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, Error> {
        if is_history(space, key) {
            charge();
        }
        self.0.get(space, key)
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>, Error> {
        let scan = self.0.scan(space, start, end, direction)?;
        if is_history(space, start) {
            return Ok(Box::new(TimedScan(scan)));
        }
        Ok(scan)
    }
}

struct TimedScan<'a>(Box<dyn Scan + Send + 'a>);

impl Scan for TimedScan<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        charge();
        self.0.next()
    }

    fn seek(&mut self, key: &[u8]) {
        self.0.seek(key);
    }
}
