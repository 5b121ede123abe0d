//! An in-memory engine that simulates a faulty disk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{
    Direction, Engine, Error, Reader, Scan, Snapshot, Space, SpaceState, Stats, SyncDone,
    WriteBatch,
};
use caucus_sync::Mutex;
use tokio::sync::mpsc;

pub(super) struct BadDisk {
    engine: MemoryEngine,
    /// The queue of pending syncs, for a slow disk.
    syncs: Option<mpsc::UnboundedSender<SyncDone>>,
    /// The space whose reads fail.
    unreadable: Mutex<Option<Space>>,
}

impl BadDisk {
    /// Creates a disk that acknowledges syncs and flushes without making anything durable.
    pub(super) fn lying(engine: &MemoryEngine) -> Arc<BadDisk> {
        let engine = engine.clone();
        Arc::new(BadDisk {
            engine,
            syncs: None,
            unreadable: Mutex::default(),
        })
    }

    /// Creates a disk on which each sync lasts `takes`. Requests that arrive during a sync wait for the next.
    pub(super) fn slow(engine: &MemoryEngine, takes: Duration) -> Arc<BadDisk> {
        let (syncs, waiting) = mpsc::unbounded_channel();
        tokio::spawn(turn(engine.clone(), takes, waiting));
        let engine = engine.clone();
        Arc::new(BadDisk {
            engine,
            syncs: Some(syncs),
            unreadable: Mutex::default(),
        })
    }

    /// Makes all reads of a space fail with an I/O error, or with `None` ends that.
    pub(super) fn fail_reads(&self, space: Option<Space>) {
        *self.unreadable.lock().unwrap() = space;
    }

    fn check_readable(&self, space: Space) -> Result<(), Error> {
        let context = "a bad sector".to_owned();
        match *self.unreadable.lock().unwrap() == Some(space) {
            true => Err(Error::Io { context }),
            false => Ok(()),
        }
    }
}

/// Runs the simulated device of a slow disk.
async fn turn(
    engine: MemoryEngine,
    takes: Duration,
    mut waiting: mpsc::UnboundedReceiver<SyncDone>,
) {
    let mut served = Vec::new();
    while waiting.recv_many(&mut served, usize::MAX).await > 0 {
        tokio::time::sleep(takes).await;
        served.drain(..).for_each(|done| engine.sync(done));
    }
}

impl Reader for BadDisk {
    fn may_block(&self) -> bool {
        self.engine.may_block()
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.check_readable(space)?;
        self.engine.get(space, key)
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>, Error> {
        self.check_readable(space)?;
        self.engine.scan(space, start, end, direction)
    }
}

impl Engine for BadDisk {
    fn write(&self, batch: WriteBatch) -> Result<(), Error> {
        self.engine.write(batch)
    }

    fn sync(&self, done: SyncDone) {
        match &self.syncs {
            // The device task ends only with the runtime.
            Some(syncs) => _ = syncs.send(done),
            None => done(Ok(())),
        }
    }

    fn flush(&self) -> Result<(), Error> {
        match self.syncs {
            Some(_) => self.engine.flush(),
            None => Ok(()),
        }
    }

    fn flushed(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.engine.flushed(key)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        self.engine.snapshot()
    }

    fn compact(&self) -> Result<bool, Error> {
        self.engine.compact()
    }

    fn space(&self) -> SpaceState {
        self.engine.space()
    }

    fn stats(&self) -> Stats {
        self.engine.stats()
    }
}
