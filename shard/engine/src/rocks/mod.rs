//! The RocksDB engine: one database per node, one column family per [`Space`], and one write-ahead log (WAL).
//!
//! ```text
//!   write ──▶ WAL buffer + memtable                 (visible; does not wait for an fsync)
//!   sync  ──▶ queue ──▶ one thread: write out the buffer, fsync once, run all callbacks
//! ```
//!
//! **Recovery mode: point in time.** On open, RocksDB replays the WAL up to the first invalid record and discards the
//! rest. The recovered state is therefore always a prefix of the logged batches, across both spaces. The other modes
//! are worse here:
//!
//! - *Tolerate corrupted tail* refuses to open after a bit flip in any record, so corruption that
//!   affects one group takes down the whole node.
//! - *Absolute consistency* also rejects a torn tail, which any power loss can leave.
//! - *Skip corrupted* leaves gaps, so state can be ahead of its log.
//!
//! The cost is that corruption within the synced part silently discards the tail. No mode detects all such cases (for
//! example, a file truncated at a record boundary), so the layer above does: log records carry a checksum and a hash
//! chain ([`crate::record`]), and each replica compares its log with a *synced mark* stored elsewhere. A replica that
//! fails these checks is quarantined.
//!
//! The above applies to the newest WAL file. If several are live, corruption in an older one usually stops the whole
//! node. The log and state spaces are flushed at different times, and if one has tables with data from after the
//! corruption, no common prefix remains and RocksDB refuses to open. The node then rejoins without its data; see
//! `docs/operate/storage.md`.
//!
//! **Older WAL files** must be complete, or newer ones are not replayed. The manifest records the lengths of synced WAL
//! files, so a missing or truncated one fails the open. An unsynced file may lose its tail in a power loss while a
//! newer one survives. Each file therefore records how its predecessor ended, and everything after a loss is discarded,
//! as in a single log. A separate file records the length of the manifest itself (`manifest`). A zero-filled gap, which
//! RocksDB would skip, ends the WAL (`wal`).
//!
//! **Unlogged batches** exist only in a memtable and become durable when it is flushed. RocksDB syncs the earlier WAL
//! files before it installs a table. The recovered unlogged batches are therefore also a prefix, and none is later than
//! the end of the WAL.
//!
//! **After a failed sync**, the engine accepts no more writes ([`Error::Poisoned`]). The kernel reports a write-back
//! failure only once and may drop the pages, and RocksDB may have lost its buffer, so a successful retry would not
//! prove durability. Reads continue. Reopen the engine to recover what is on disk.
//!
//! **Disk full.** One account (`space`) rejects user writes early ([`Options::reserve_bytes`]), so that deletes, votes and
//! compaction still have space. It also admits all flushes and compactions: RocksDB's own through its options (`limits`),
//! and forced ones step by step (`reclaim`). A flush can therefore fail only if another program takes its space. RocksDB
//! then rejects writes until it finds space again, which it checks every few seconds. The engine also rejects writes that
//! RocksDB would stall, and `resume` detects the end of that state. If the WAL itself hits a full disk, the engine is
//! poisoned as above, and the next open recovers the synced data.
//!
//! **Deleted data** is removed from disk by compactions that `reclaim` forces. Large records may be stored in blob
//! files (`blobs`).
//!
//! **Corrupt tables and blob files** are detected by reads, compactions and a background scan (`verify`). The first
//! finding is stored (`corruption`) and reported in [`Stats::corruption`].

mod blobs;
mod corruption;
mod format;
mod keeper;
mod levels;
mod limits;
mod manifest;
mod native;
mod options;
mod read;
mod reclaim;
mod resume;
mod space;
mod stall;
mod stopped;
mod store;
mod syncer;
mod threads;
mod usage;
mod verify;
mod wal;
mod worker;

pub use format::lock_file;
pub use options::Options;
pub use stopped::StoppedStore;

use crate::error::{Error, Result};
use crate::{
    Direction, Engine, Reader, Scan, Snapshot, Space, SpaceState, Stats, SyncDone, WriteBatch,
};
use bytes::Bytes;
use caucus_sync::pause_point;
use keeper::Keeper;
use read::RocksSnapshot;
use reclaim::Reclaim;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use store::RocksStore;
use syncer::Syncer;
use usage::DiskUsageSampler;

/// The RocksDB engine.
///
/// Dropping it closes the engine: pending sync requests are served, the thread is joined and the WAL is synced.
/// Snapshots keep the database open, so drop them before reopening the directory.
pub struct RocksEngine {
    /// Declared before `store`, so that the threads end before the database closes.
    syncer: Syncer,
    reclaim: Reclaim,
    keeper: Keeper,
    usage: DiskUsageSampler,
    store: Arc<RocksStore>,
}

impl RocksEngine {
    /// Opens the engine in `path`, or creates it if the directory is empty or missing. Blocks while the WAL is
    /// replayed.
    pub fn open(path: impl AsRef<Path>, options: Options) -> Result<Self> {
        let store = Arc::new(RocksStore::open(path.as_ref(), &options)?);
        let syncer = Syncer::start(Arc::clone(&store))?;
        let reclaim = Reclaim::start(Arc::clone(&store))?;
        let keeper = Keeper::start(Arc::clone(&store))?;
        let usage = DiskUsageSampler::start(Arc::clone(&store))?;
        Ok(Self {
            syncer,
            reclaim,
            keeper,
            usage,
            store,
        })
    }
}

impl Engine for RocksEngine {
    fn write(&self, batch: WriteBatch) -> Result<()> {
        pause_point();
        let written = self.reclaim.write(&batch);
        pause_point();
        written
    }

    fn sync(&self, done: SyncDone) {
        pause_point();
        self.syncer.request(done);
    }

    fn flush(&self) -> Result<()> {
        pause_point();
        self.store.flush(Space::State)
    }

    fn flushed(&self, key: &[u8]) -> Result<Option<Bytes>> {
        pause_point();
        self.store.flushed(Space::State, key)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        pause_point();
        Arc::new(RocksSnapshot::new(Arc::clone(&self.store)))
    }

    fn compact(&self) -> Result<bool> {
        self.reclaim.defragment()
    }

    fn pinned_writes(&self) -> Range<u64> {
        let last = self.store.db().latest_sequence_number();
        match self.store.oldest_snapshot() {
            0 => last..last,
            oldest => oldest.min(last)..last,
        }
    }

    fn enable_blob_files(&self) {
        if self.store.blobs.files.request() {
            self.keeper.wake();
        }
    }

    fn compress_blob_files(&self) {
        if self.store.blobs.compression.request() {
            self.keeper.wake();
        }
    }

    fn space(&self) -> SpaceState {
        self.store.space()
    }

    fn delays_deletes(&self) -> bool {
        self.store.account.delays_deletes()
    }

    fn append_bytes_per_second(&self) -> Option<u64> {
        self.store.account.balance().append_bytes_per_second()
    }

    fn sizes(&self, space: Space, ranges: &[Range<Bytes>]) -> Vec<u64> {
        self.store.sizes(space, ranges)
    }

    fn unflushed_sizes(&self, space: Space, ranges: &[Range<Bytes>], bytes_max: u64) -> Vec<u64> {
        self.store.unflushed_sizes(space, ranges, bytes_max)
    }

    fn stats(&self) -> Stats {
        Stats {
            wal_bytes: self.store.wal_bytes(),
            ..self.recent_stats()
        }
    }

    fn recent_stats(&self) -> Stats {
        let mut stats = Stats {
            wal_bytes: self.usage.wal_bytes(),
            ..Stats::default()
        };
        self.store.stats(&mut stats);
        self.syncer.stats(&mut stats);
        stats
    }
}

impl Reader for RocksEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        pause_point();
        self.store.get(space, key)
    }

    fn multi_get(&self, space: Space, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        pause_point();
        self.store.multi_get(space, keys)
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>> {
        pause_point();
        self.store.scan(space, start, end, direction)
    }
}

/// Converts a RocksDB error. RocksDB has no error kind for a full disk, so its message is matched; a test pins that
/// text.
fn failure(error: rocksdb::Error) -> Error {
    classify(error.kind(), error.into_string())
}

fn classify(kind: rocksdb::ErrorKind, context: String) -> Error {
    use rocksdb::ErrorKind;
    match kind {
        ErrorKind::Corruption => Error::Corruption { context },
        ErrorKind::InvalidArgument | ErrorKind::NotSupported => Error::Format { context },
        ErrorKind::ShutdownInProgress => Error::Closed,
        _ if context.contains(blobs::SUFFIX) && context.contains("No such file") => {
            let context = format!("{}: {context}", blobs::MISSING);
            Error::Corruption { context }
        }
        _ if context.contains("No space left on device") || context.contains("Disk quota") => {
            Error::NoSpace { context }
        }
        _ => Error::Io { context },
    }
}
