//! The in-memory engine: a model of a disk with injectable crashes, failures and delays.
//!
//! It provides exactly the guarantees of [`crate::Engine`] and no more. Unsynced batches are lost in a
//! [`crash`](MemoryEngine::crash), a sync covers only the writes before its request, and recovery finds a prefix of the
//! logged batches. Unlogged batches survive up to the last flush. A simulator injects faults through a clone of the
//! handle; without faults, this is a fast, non-persistent engine.
//!
//! As on disk, a flush happens automatically after enough writes ([`flush_at`](MemoryEngine::flush_at)), and also makes
//! earlier logged batches durable.
//!
//! The engine uses no threads, clock or randomness. Callbacks run on the thread that calls [`Engine::sync`] or
//! [`release_syncs`](MemoryEngine::release_syncs).

mod read;
mod versions;

use crate::error::{Error, Result};
use crate::{
    Direction, Engine, Reader, Scan, Snapshot, Space, SpaceState, Stats, SyncDone, WriteBatch,
};
use bytes::Bytes;
use caucus_sync::{Mutex, RwLock};
use read::{MemoryScan, MemorySnapshot};
use std::sync::{Arc, PoisonError, RwLockReadGuard, RwLockWriteGuard};
use versions::VersionedMap;

/// The in-memory engine. Clones are handles to the same engine.
#[derive(Clone, Default)]
pub struct MemoryEngine {
    shared: Arc<MemoryShared>,
}

#[derive(Default)]
struct MemoryShared {
    inner: RwLock<Inner>,
}

/// The number of unlogged bytes that triggers an automatic flush.
const FLUSH_BYTES: usize = 1 << 20;

/// The state protected by the lock. No callback runs while the lock is held.
#[derive(Default)]
struct Inner {
    map: VersionedMap,
    /// The number of the last batch that survives a crash if it is logged.
    synced: u64,
    /// The unlogged bytes since the last flush, and their limit if it is not [`FLUSH_BYTES`].
    unflushed_bytes: usize,
    unflushed_bytes_max: Option<usize>,
    /// The held sync requests, each with the last batch that it covers and its callback. The mutex is never contended;
    /// it exists only because the callbacks are not `Sync`.
    waiting: Mutex<Vec<(u64, SyncDone)>>,
    held: bool,
    fail_write: Option<Error>,
    fail_sync: Option<Error>,
    fail_flush: Option<Error>,
    poison: Option<Error>,
    space: SpaceState,
    crashed: bool,
    requests: u64,
    syncs: u64,
}

impl Inner {
    fn waiting(&mut self) -> &mut Vec<(u64, SyncDone)> {
        self.waiting
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a new engine with this one's settings and the contents of `map`.
    fn restarted(&self, map: VersionedMap) -> MemoryEngine {
        let engine = MemoryEngine::new();
        engine.shared.write().map = map;
        engine.shared.write().unflushed_bytes_max = self.unflushed_bytes_max;
        engine
    }

    /// Frees the versions that neither a reader nor crash recovery can need.
    fn collect(&mut self) {
        self.map.collect(self.synced);
    }

    /// Fails if the engine has crashed.
    fn check_alive(&self) -> Result<()> {
        if self.crashed {
            Err(Error::Closed)
        } else {
            Ok(())
        }
    }

    /// Fails if the engine has crashed or is poisoned.
    fn check_writable(&self) -> Result<()> {
        self.check_alive()?;
        self.poison.clone().map_or(Ok(()), Err)
    }

    /// Makes all writes durable. This includes logged batches, because RocksDB syncs closed WAL files before a table
    /// replaces them.
    fn flush(&mut self) {
        self.synced = self.map.last();
        self.map.flush();
        self.unflushed_bytes = 0;
        self.collect();
    }

    /// Simulates one device sync, up to batch `covered`.
    fn sync(&mut self, covered: u64) -> Result<()> {
        self.check_writable()?;
        self.syncs += 1;
        if let Some(error) = self.fail_sync.take() {
            let error = Error::poisoned(error);
            self.poison = Some(error.clone());
            return Err(error);
        }
        self.synced = self.synced.max(covered);
        self.collect();
        Ok(())
    }
}

impl MemoryShared {
    fn read(&self) -> RwLockReadGuard<'_, Inner> {
        self.inner.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Inner> {
        self.inner.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MemoryEngine {
    /// Creates an empty engine whose syncs complete immediately and that injects no faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power loss and returns a new engine with the synced or flushed data. This engine then returns
    /// [`Error::Closed`], and its pending callbacks are dropped without being called, as in a dead process.
    pub fn crash(&self) -> MemoryEngine {
        self.crash_with(0)
    }

    /// Simulates a power loss in which the first `keep_batches` unsynced batches survive.
    pub fn crash_with(&self, keep_batches: u64) -> MemoryEngine {
        let mut inner = self.shared.write();
        inner.crashed = true;
        let waiting = std::mem::take(inner.waiting());
        let kept = inner
            .synced
            .saturating_add(keep_batches)
            .min(inner.map.last());
        let restarted = inner.restarted(inner.map.after_crash(kept));
        drop(inner);
        // Dropping a callback may drop handles of this engine, so the lock must be released first.
        drop(waiting);
        restarted
    }

    /// Like [`crash`](MemoryEngine::crash), but the disk is lost too, so the new engine is empty.
    pub fn wipe(&self) -> MemoryEngine {
        drop(self.crash());
        self.shared.read().restarted(VersionedMap::default())
    }

    /// Flips a bit of a stored value silently, including in snapshots and after a crash. Returns false if the key has
    /// no value.
    pub fn rot(&self, space: Space, key: &[u8], bit: u64) -> bool {
        self.shared.write().map.rot(space, key, bit)
    }

    /// Corrupts a stored value detectably, like a block checksum failure: reads return [`Error::Corruption`] until the
    /// key is overwritten. Returns false if the key has no value.
    pub fn corrupt_detectably(&self, space: Space, key: &[u8]) -> bool {
        self.shared.write().map.corrupt_detectably(space, key)
    }

    /// Makes all reads of a range fail with [`Error::Io`], even after a crash.
    pub fn fail_reads(&self, space: Space, range: std::ops::Range<Bytes>) {
        self.shared.write().map.unreadable.push((space, range));
    }

    /// Returns the existing key at index `number`, modulo the number of keys.
    pub fn pick(&self, space: Space, number: u64) -> Option<Bytes> {
        self.shared.read().map.nth(space, number)
    }

    /// Sets the number of unlogged bytes that triggers an automatic flush. The setting survives a crash.
    pub fn flush_at(&self, bytes: usize) {
        self.shared.write().unflushed_bytes_max = Some(bytes);
    }

    /// Returns the number of batches, logged or not, written since the last completed sync.
    pub fn unsynced_batches(&self) -> u64 {
        let inner = self.shared.read();
        inner.map.last() - inner.synced
    }

    /// Holds all further sync requests, to simulate a slow device.
    pub fn hold_syncs(&self) {
        self.shared.write().held = true;
    }

    /// Completes the held requests in order as one sync, and stops holding new ones.
    pub fn release_syncs(&self) {
        let mut inner = self.shared.write();
        inner.held = false;
        Self::complete(inner);
    }

    /// Completes the held requests as one sync, and keeps holding new ones.
    pub fn complete_syncs(&self) {
        Self::complete(self.shared.write());
    }

    fn complete(mut inner: RwLockWriteGuard<'_, Inner>) {
        let waiting = std::mem::take(inner.waiting());
        let Some((covered, _)) = waiting.last() else {
            return;
        };
        let outcome = inner.sync(*covered);
        drop(inner);
        for (_, done) in waiting {
            done(outcome.clone());
        }
    }

    /// Returns the number of held sync requests.
    pub fn held_syncs(&self) -> usize {
        self.shared.write().waiting().len()
    }

    /// Makes the next write fail with `error` and have no effect.
    pub fn fail_next_write(&self, error: Error) {
        self.shared.write().fail_write = Some(error);
    }

    /// Makes the next sync fail with `error`. As on a real device, the failure is final ([`Error::Poisoned`]).
    pub fn fail_next_sync(&self, error: Error) {
        self.shared.write().fail_sync = Some(error);
    }

    /// Makes the next explicit flush fail with `error`, without making anything durable.
    pub fn fail_next_flush(&self, error: Error) {
        self.shared.write().fail_flush = Some(error);
    }

    /// Sets the result of [`Engine::space`]. When space is low, only essential batches are accepted.
    pub fn set_space(&self, state: SpaceState) {
        self.shared.write().space = state;
    }
}

impl Engine for MemoryEngine {
    fn write(&self, batch: WriteBatch) -> Result<()> {
        let mut inner = self.shared.write();
        inner.check_writable()?;
        if let Some(error) = inner.fail_write.take() {
            return Err(error);
        }
        if inner.space != SpaceState::Ok && !batch.is_essential() {
            return Err(Error::NoSpace {
                context: "simulated".to_owned(),
            });
        }
        inner.map.apply(&batch);
        if !batch.is_logged() {
            inner.unflushed_bytes += batch.size_bytes();
            if inner.unflushed_bytes > inner.unflushed_bytes_max.unwrap_or(FLUSH_BYTES) {
                inner.flush();
            }
        }
        Ok(())
    }

    fn sync(&self, done: SyncDone) {
        let mut inner = self.shared.write();
        inner.requests += 1;
        let covered = inner.map.last();
        if inner.held && !inner.crashed {
            inner.waiting().push((covered, done));
            return;
        }
        let outcome = inner.sync(covered);
        drop(inner);
        done(outcome);
    }

    fn flush(&self) -> Result<()> {
        let mut inner = self.shared.write();
        inner.check_writable()?;
        if let Some(error) = inner.fail_flush.take() {
            return Err(error);
        }
        inner.flush();
        Ok(())
    }

    fn flushed(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let inner = self.shared.read();
        inner.check_alive()?;
        inner.map.get(Space::State, key, inner.map.flushed())
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        Arc::new(MemorySnapshot::latest(&self.shared))
    }

    /// Does nothing, because deleted data uses no space unless a snapshot pins it.
    fn compact(&self) -> Result<bool> {
        Ok(true)
    }

    fn space(&self) -> SpaceState {
        self.shared.read().space
    }

    fn stats(&self) -> Stats {
        let inner = self.shared.read();
        Stats {
            memtable_bytes: inner.map.bytes(),
            snapshots: inner.map.pinned() as u64,
            sync_requests: inner.requests,
            syncs: inner.syncs,
            poisoned: inner.poison.clone(),
            low_space: inner.space != SpaceState::Ok,
            ..Stats::default()
        }
    }
}

impl Reader for MemoryEngine {
    fn may_block(&self) -> bool {
        false
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        let inner = self.shared.read();
        inner.check_alive()?;
        inner.map.get(space, key, inner.map.last())
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>> {
        self.shared.read().check_alive()?;
        let snapshot = MemorySnapshot::latest(&self.shared);
        Ok(MemoryScan::boxed(snapshot, space, (start, end), direction))
    }
}
