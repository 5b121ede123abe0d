//! Detection of corruption by a replica's readers.
//!
//! A replica with a corrupt state could lead its group for a long time. The corruption may be in history, which apply
//! never reads, and reads of it would fail permanently even though other replicas have the data. Any read that finds
//! corruption therefore stops the replica (through [`crate::Group`]), so that the others serve instead.
//!
//! An I/O error may be transient, so the monitor only records it in the replica's [`ReadErrors`].

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::{
    Direction, Engine, Error, Reader, Scan, Snapshot, Space, SpaceState, Stats, SyncDone, Visitor,
    WriteBatch,
};
use caucus_sync::watch;

use super::read_errors::ReadErrors;

/// Observes the results of a replica's reads.
#[derive(Clone)]
pub(crate) struct CorruptionMonitor {
    /// The first corruption error found, if any.
    corruption: Arc<watch::Sender<Option<Error>>>,
    read_errors: ReadErrors,
}

impl CorruptionMonitor {
    pub(crate) fn new(read_errors: ReadErrors) -> CorruptionMonitor {
        CorruptionMonitor {
            corruption: Arc::default(),
            read_errors,
        }
    }

    /// Wraps an engine so that its reads report corruption.
    pub(crate) fn watch(&self, engine: Arc<dyn Engine>) -> Arc<dyn Engine> {
        Arc::new(Monitored {
            inner: engine,
            damage: self.clone(),
        })
    }

    /// Waits until corruption is found, and returns the error.
    pub(crate) async fn found(&self) -> Error {
        let mut damage = self.corruption.subscribe();
        let found = damage.wait_for(Option::is_some).await;
        let found = found.ok().and_then(|found| found.clone());
        found.expect("the sender is alive and an error is set")
    }

    fn observe<T>(&self, read: Result<T, Error>) -> Result<T, Error> {
        let Err(error) = &read else { return read };
        self.read_errors.record(error);
        if error.is_corruption() {
            self.corruption.send_if_modified(|found| {
                let is_first = found.is_none();
                found.get_or_insert_with(|| error.clone());
                is_first
            });
        }
        read
    }
}

/// An engine or snapshot whose reads report corruption.
struct Monitored<T: ?Sized> {
    inner: Arc<T>,
    damage: CorruptionMonitor,
}

impl<T: Reader + ?Sized> Reader for Monitored<T> {
    fn may_block(&self) -> bool {
        self.inner.may_block()
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.damage.observe(self.inner.get(space, key))
    }

    fn multi_get(&self, space: Space, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        self.damage.observe(self.inner.multi_get(space, keys))
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>, Error> {
        let scan = self.inner.scan(space, start, end, direction);
        let scan = self.damage.observe(scan)?;
        let damage = &self.damage;
        Ok(Box::new(MonitoredScan { scan, damage }))
    }
}

impl Snapshot for Monitored<dyn Snapshot> {}

impl Engine for Monitored<dyn Engine> {
    fn write(&self, batch: WriteBatch) -> Result<(), Error> {
        self.inner.write(batch)
    }

    fn sync(&self, done: SyncDone) {
        self.inner.sync(done);
    }

    fn flush(&self) -> Result<(), Error> {
        self.inner.flush()
    }

    fn flushed(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.damage.observe(self.inner.flushed(key))
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        Arc::new(Monitored {
            inner: self.inner.snapshot(),
            damage: self.damage.clone(),
        })
    }

    fn compact(&self) -> Result<bool, Error> {
        self.inner.compact()
    }

    fn compress_blob_files(&self) {
        self.inner.compress_blob_files();
    }

    fn enable_blob_files(&self) {
        self.inner.enable_blob_files();
    }

    fn space(&self) -> SpaceState {
        self.inner.space()
    }

    fn delays_deletes(&self) -> bool {
        self.inner.delays_deletes()
    }

    fn append_bytes_per_second(&self) -> Option<u64> {
        self.inner.append_bytes_per_second()
    }

    fn sizes(&self, space: Space, ranges: &[Range<Bytes>]) -> Vec<u64> {
        self.inner.sizes(space, ranges)
    }

    fn unflushed_sizes(&self, space: Space, ranges: &[Range<Bytes>], bytes_max: u64) -> Vec<u64> {
        self.inner.unflushed_sizes(space, ranges, bytes_max)
    }

    fn stats(&self) -> Stats {
        self.inner.stats()
    }
}

struct MonitoredScan<'a> {
    scan: Box<dyn Scan + Send + 'a>,
    damage: &'a CorruptionMonitor,
}

impl Scan for MonitoredScan<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        self.damage.observe(self.scan.next())
    }

    fn seek(&mut self, key: &[u8]) {
        self.scan.seek(key);
    }

    fn visit(&mut self, visitor: &mut Visitor<'_>) -> Result<(), Error> {
        self.damage.observe(self.scan.visit(visitor))
    }
}
