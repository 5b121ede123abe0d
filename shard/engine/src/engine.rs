//! The traits that define the storage engine contract.

use crate::batch::{Space, WriteBatch};
use crate::error::{Error, Result};
use bytes::Bytes;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Smallest key first.
    Forward,
    /// Largest key first.
    Reverse,
}

/// Whether the file system has space for user writes. Later variants have less space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceState {
    /// Every write is accepted.
    #[default]
    Ok,
    /// Only essential batches are accepted. Callers must reject user writes, except small deletes, before they enter a
    /// log.
    Low,
    /// Like `Low`, but deletes are rejected too, because the deleted records use space until they are compacted. This
    /// is also the state after a flush has failed for lack of space, until the engine accepts writes again.
    Full,
}

/// A callback that is called once with the result of a sync.
///
/// It runs on an engine thread, or on the caller's thread before `sync` returns. It must be fast, because the next sync
/// waits for it, and must not take a lock that the caller of `sync` holds.
pub type SyncDone = Box<dyn FnOnce(Result<()>) + Send>;

/// Read access to an engine, where each call sees the latest state, or to a snapshot, where all calls see the same
/// state.
pub trait Reader {
    /// Returns whether calls may block on disk I/O. If so, long reads belong on a blocking thread.
    fn may_block(&self) -> bool {
        true
    }

    /// Returns the value of `key`.
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns the values of `keys`, in the same order.
    fn multi_get(&self, space: Space, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        keys.iter().map(|key| self.get(space, key)).collect()
    }

    /// Scans the keys from `start` (inclusive) to `end` (exclusive). The scan does not see later writes. An empty `end`
    /// is unbounded.
    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>>;
}

/// An open scan, which reads lazily. It pins old versions of the data, so it should be short-lived.
pub trait Scan {
    /// Returns the next pair, or `None` at the end. After an error or `None`, only `seek` makes the scan usable again.
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>>;

    /// Repositions the scan within its bounds: a forward scan at the first key at or after `key`, a reverse scan at the
    /// last key at or before it. Seeking backwards is allowed.
    fn seek(&mut self, key: &[u8]);

    /// Passes the remaining pairs to `visitor` without copying them, until it breaks or the scan ends. The scan then continues
    /// after the last visited pair. Visited blocks enter the cache, however many there are: this call is for the key index.
    fn visit(&mut self, visitor: &mut Visitor<'_>) -> Result<()> {
        while let Some((key, value)) = self.next()? {
            if visitor(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// Receives the keys and values of [`Scan::visit`].
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// An owned, consistent view of both spaces. While it exists, the engine's files stay open and old versions stay on
/// disk.
pub trait Snapshot: Reader + Send + Sync {}

/// A storage engine.
pub trait Engine: Reader + Send + Sync + 'static {
    /// Applies `batch` atomically. On return the batch is visible but not yet durable. Never waits for a running sync.
    ///
    /// After [`Error::NoSpace`] from a space check, nothing was written. After any other error, the batch may still be
    /// present when the engine is reopened.
    fn write(&self, batch: WriteBatch) -> Result<()>;

    /// Makes all logged writes before this call durable, and passes the result to `done`. Returns immediately. Requests
    /// that arrive during a sync share the next one (group commit). Callbacks run in request order.
    fn sync(&self, done: SyncDone);

    /// Makes all earlier writes to [`Space::State`] durable, including unlogged batches. Blocks while up to tens of
    /// megabytes are written. A flush that does not fit on the disk fails with [`Error::NoSpace`], and changes nothing.
    fn flush(&self) -> Result<()>;

    /// Returns a value of a key in [`Space::State`] that survives any crash, even if unlogged batches are lost. If a
    /// batch logged after this call is recovered, so is this value or a later one. The result may be older than the
    /// value that a crash preserves.
    fn flushed(&self, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns a consistent view of the current state of both spaces.
    fn snapshot(&self) -> Arc<dyn Snapshot>;

    /// Rewrites all data files to reclaim the space of deleted data. Blocks for a time proportional to the data size.
    /// Returns `false` if the log was skipped, because the disk has no room for a step.
    fn compact(&self) -> Result<bool>;

    /// Returns the sequence numbers of the writes since the oldest open snapshot. [`Engine::compact`] may keep the data that
    /// those writes have replaced. Without a snapshot, the range is empty and starts at the last write.
    fn pinned_writes(&self) -> Range<u64> {
        0..0
    }

    /// Stores the large records of [`Space::State`] in blob files from now on, where compactions do not rewrite them. The call is
    /// cheap and idempotent. The setting lasts until the engine is closed; existing blob files are always readable.
    fn enable_blob_files(&self) {}

    /// Compresses new blob files until the engine closes, because the state has large records that are not compressed.
    fn compress_blob_files(&self) {}

    /// Returns whether there is space for user writes. The call is cheap: a background thread queries the file system
    /// every 100 ms.
    fn space(&self) -> SpaceState;

    /// Returns whether deletes of keys must wait until the engine has compacted earlier ones, which take space on a low disk.
    /// The engine does not refuse them itself, because a replica must apply every committed entry.
    fn delays_deletes(&self) -> bool {
        false
    }

    /// Returns the rate at which a follower may append large entries, or `None` if the disk has ample space. The call is cheap.
    fn append_bytes_per_second(&self) -> Option<u64> {
        None
    }

    /// Returns the approximate size on disk of each key range, or 0 if unknown. Not for the hot path: each range is
    /// looked up in the file indexes.
    fn sizes(&self, space: Space, ranges: &[Range<Bytes>]) -> Vec<u64> {
        _ = space;
        vec![0; ranges.len()]
    }

    /// Returns the bytes of each key range that are only in memory, which [`Engine::sizes`] omits. The call scans these records,
    /// and stops after about `bytes_max` in total.
    fn unflushed_sizes(&self, space: Space, ranges: &[Range<Bytes>], bytes_max: u64) -> Vec<u64> {
        _ = (space, bytes_max);
        vec![0; ranges.len()]
    }

    /// Returns statistics for metrics. Not for the hot path: the call may block on disk I/O.
    fn stats(&self) -> Stats;

    /// Like [`Engine::stats`], for callers that must not wait for a hung disk. The size of the WAL may be a second old.
    fn recent_stats(&self) -> Stats {
        self.stats()
    }
}

/// Engine statistics. A field is zero if it does not apply to the implementation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// The size of the data files on disk, excluding the WAL.
    pub disk_bytes: u64,
    /// The part of `disk_bytes` that records in blob files take, without garbage. [`Engine::sizes`] omits it.
    pub blob_bytes: u64,
    /// The size of the WAL on disk.
    pub wal_bytes: u64,
    /// The memory used by memtables.
    pub memtable_bytes: u64,
    /// The memory used by the block cache.
    pub block_cache_bytes: u64,
    /// The memory used by indexes and filters outside the cache.
    pub table_readers_bytes: u64,
    /// An upper bound of the memory used by the index of live keys.
    pub live_key_index_bytes: u64,
    /// The bytes that compaction still has to rewrite.
    pub pending_compaction_bytes: u64,
    /// The number of level 0 files of the state. A high number slows down reads and eventually writes.
    pub level0_files: u64,
    /// The number of flushes and compactions in progress.
    pub background_jobs: u64,
    /// The number of errors in flushes and compactions.
    pub background_errors: u64,
    /// The number of open snapshots. The memory engine also counts scans.
    pub snapshots: u64,
    /// The free space of the file system at the last check.
    pub free_bytes: u64,
    /// The free space below which user writes are rejected.
    pub reserve_bytes: u64,
    /// The space that an incoming snapshot may take, or `None` if there is no limit.
    pub bulk_room_bytes: Option<u64>,
    /// Whether the memtables do not fit on the disk, and stay in memory.
    pub flushes_paused: bool,
    /// Whether the disk lacks the space for automatic compactions, so that the engine compacts in small steps.
    pub compactions_paused: bool,
    /// The number of flushes, compaction steps and deferrable batches that did not start for lack of space.
    pub deferrals: u64,
    /// The total number of sync requests.
    pub sync_requests: u64,
    /// The total number of fsyncs. The difference from `sync_requests` is the saving from group commit.
    pub syncs: u64,
    /// The duration of the last sync.
    pub sync_last: Duration,
    /// The total duration of all syncs.
    pub sync_total: Duration,
    /// The elapsed time of the sync in progress.
    pub sync_running: Duration,
    /// Whether writes are stalled until flushes and compactions catch up.
    pub writes_stopped: bool,
    /// The rate in bytes per second to which writes are throttled for the same reason, or zero if they are not.
    pub delayed_write_bytes: u64,
    /// The error that poisoned the engine, if any.
    pub poisoned: Option<Error>,
    /// Whether user writes are refused for lack of disk space.
    pub low_space: bool,
    /// Known corruption of the store: the file and the cause. It survives a restart.
    pub corruption: Option<String>,
}
