//! A read cache of recently read records.
//!
//! An engine lookup costs more than everything else that the leader does for a read. The cache always agrees with the
//! engine:
//!
//! ```text
//!   reader          inserts a placeholder ─▶ no write in progress? ─▶ reads the engine ─▶ fills the placeholder if still present
//!   state machine   sets "write in progress" ─▶ removes changed keys and placeholders ─▶ writes the engine ─▶ inserts the new
//!                   records of the removed keys ─▶ clears "write in progress"
//! ```
//!
//! A placeholder inserted before a write is removed with its key, and one inserted during the write is not filled. No
//! reader therefore gets an old record from the cache after another reader has seen the new one in the engine
//! (protocols.md §5).
//!
//! The replicas of a node share one capacity, so a busy group can use all of it. Each key is tagged with a *generation*
//! that is unique on the node. A replica clears its part by starting a new generation, and the old entries age out.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::Record;
use caucus_engine::{Error, keys};
use caucus_planted as planted;
use caucus_sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use foldhash::fast::FixedState;
use quick_cache::sync::{Cache, DefaultLifecycle, GuardResult};
use quick_cache::{Equivalent, Weighter};

use super::record;
use super::values::StoredRecord;
use crate::feed::FeedChange;

/// The capacity of a cache that no setting sizes, in bytes.
const BYTES_DEFAULT: usize = 2 << 20;
/// Larger records are not cached.
const RECORD_BYTES_MAX: usize = 4 << 10;
/// The memory overhead of an entry in addition to its key and value.
const ENTRY_BYTES: usize = 256;

/// A cached lookup; `None` if the key does not exist.
type CachedLookup = Option<Record>;

#[derive(Debug)]
struct ReadCacheEntry {
    record: CachedLookup,
    /// Whether the entry has been read. Only then does a write replace it; a key that is only written is evicted.
    is_used: AtomicBool,
}

impl ReadCacheEntry {
    fn new(record: CachedLookup, is_used: bool) -> Arc<ReadCacheEntry> {
        let is_used = AtomicBool::new(is_used);
        Arc::new(ReadCacheEntry { record, is_used })
    }
}

/// A generation and a key.
type CacheKey = (u64, Vec<u8>);

/// A [`CacheKey`] for lookups, which needs no allocation.
#[derive(Hash)]
struct BorrowedCacheKey<'a>(u64, &'a [u8]);

impl Equivalent<CacheKey> for BorrowedCacheKey<'_> {
    fn equivalent(&self, (generation, key): &CacheKey) -> bool {
        self.0 == *generation && self.1 == key
    }
}

/// The encoded new records of cached keys, held while they are written to the engine.
#[derive(Debug, Default)]
pub(super) struct Successors(Vec<(CacheKey, Option<Bytes>)>);

#[derive(Debug, Clone)]
struct Weight;

impl Weighter<CacheKey, Arc<ReadCacheEntry>> for Weight {
    fn weight(&self, (_, key): &CacheKey, known: &Arc<ReadCacheEntry>) -> u64 {
        (ENTRY_BYTES + key.len() + size(&known.record)) as u64
    }
}

fn size(known: &CachedLookup) -> usize {
    let sizes = known.as_ref().map(|record| {
        let node = record.znode.as_ref().map_or(0, |_| ENTRY_BYTES);
        record.value.len() + record.content_type.len() + node
    });
    sizes.unwrap_or(0)
}

/// The cached records of all replicas of a node.
#[derive(Debug)]
pub struct NodeReadCache {
    records: Cache<CacheKey, Arc<ReadCacheEntry>, Weight, FixedState>,
    /// The number of generations that have been started.
    generations: AtomicU64,
}

impl NodeReadCache {
    /// Creates a cache with a capacity in bytes. It allocates memory only as it fills.
    pub fn new(bytes: usize) -> Arc<NodeReadCache> {
        let (hasher, lifecycle) = (FixedState::default(), DefaultLifecycle::default());
        let count = bytes / (2 * ENTRY_BYTES);
        Arc::new(NodeReadCache {
            records: Cache::with(count, bytes as u64, Weight, hasher, lifecycle),
            generations: AtomicU64::new(0),
        })
    }

    fn next_generation(&self) -> u64 {
        self.generations.fetch_add(1, Ordering::Relaxed)
    }
}

/// One replica's part of a [`NodeReadCache`].
#[derive(Debug)]
pub struct ReadCache {
    node: Arc<NodeReadCache>,
    generation: AtomicU64,
    /// Whether the cache has ever been read. Replicas without readers skip invalidation.
    is_read: AtomicBool,
    /// Whether an engine write is in progress.
    changes: AtomicBool,
    /// The storage that the cached records belong to.
    storage: AtomicU32,
}

impl Default for ReadCache {
    fn default() -> ReadCache {
        ReadCache::new(NodeReadCache::new(BYTES_DEFAULT))
    }
}

impl ReadCache {
    pub(super) fn new(node: Arc<NodeReadCache>) -> ReadCache {
        ReadCache {
            generation: AtomicU64::new(node.next_generation()),
            node,
            is_read: AtomicBool::new(false),
            changes: AtomicBool::new(false),
            storage: AtomicU32::new(0),
        }
    }

    /// Returns the current record of a key, calling `read` on a miss. Only a record that `read` returns with its value
    /// is cached.
    pub fn get(
        &self,
        storage: keys::StorageId,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<StoredRecord>, Error>,
    ) -> Result<Option<StoredRecord>, Error> {
        // Set before inserting the placeholder; see `begin`.
        if !self.is_read.load(Ordering::Acquire) {
            self.is_read.store(true, Ordering::SeqCst);
        }
        let (records, generation) = (&self.node.records, self.generation.load(Ordering::SeqCst));
        let cached = match records.get(&BorrowedCacheKey(generation, key)) {
            Some(known) => GuardResult::Value(known),
            None => records.get_value_or_guard(&(generation, key.to_vec()), Some(Duration::ZERO)),
        };
        let place = match cached {
            GuardResult::Value(known) => {
                known.is_used.store(true, Ordering::Relaxed);
                return Ok(known.record.clone().map(StoredRecord::from));
            }
            GuardResult::Guard(place) => place,
            // Another reader is loading this key.
            GuardResult::Timeout => return read(),
        };
        let is_still =
            !self.changes.load(Ordering::SeqCst) && self.storage.load(Ordering::SeqCst) == storage;
        let found = read()?;
        if is_still && !found.as_ref().is_some_and(StoredRecord::is_separate) {
            let known = found.as_ref().map(|found| found.record.clone());
            if size(&known) <= RECORD_BYTES_MAX {
                // The insert fails if a concurrent write has removed the placeholder.
                _ = place.insert(ReadCacheEntry::new(known, true));
            }
        }
        Ok(found)
    }

    /// Invalidates the keys that are about to change, given in log order. Pass the result to [`end`](Self::end).
    pub(super) fn begin(&self, changes: &[FeedChange]) -> Successors {
        self.changes.store(true, Ordering::SeqCst);
        // A first reader that arrives after this check sees the write in progress.
        if !self.is_read.load(Ordering::SeqCst) || planted::is(planted::KNOWN_RECORD_KEPT) {
            return Successors::default();
        }
        // The last change of a key is visited first. Earlier ones find no entry, because no placeholder is filled
        // during a write.
        let generation = self.generation.load(Ordering::SeqCst);
        let known = changes.iter().rev().filter_map(|change| {
            let key = BorrowedCacheKey(generation, &change.key);
            let (key, known) = self.node.records.remove(&key)?;
            known
                .is_used
                .load(Ordering::Relaxed)
                .then(|| (key, change.record.clone()))
        });
        Successors(known.collect())
    }

    /// Finishes an engine write and caches the new records. A head does not decode as a record, and is not cached.
    pub(super) fn end(&self, successors: Successors) {
        for (key, stored) in successors.0 {
            if let Ok(record) = stored.map(record::decode).transpose()
                && size(&record) <= RECORD_BYTES_MAX
            {
                self.node
                    .records
                    .insert(key, ReadCacheEntry::new(record, false));
            }
        }
        self.changes.store(false, Ordering::SeqCst);
    }

    /// Clears the cache after the group's vnodes or its storage have changed.
    pub(super) fn reset(&self, storage: keys::StorageId) {
        self.storage.store(storage, Ordering::SeqCst);
        self.generation
            .store(self.node.next_generation(), Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(revision: u64, size: usize) -> CachedLookup {
        Some(Record {
            mod_revision: revision,
            value: vec![0; size].into(),
            ..Record::default()
        })
    }

    /// Returns the result of a read when the engine holds `stored`.
    fn get(known: &ReadCache, stored: &CachedLookup) -> CachedLookup {
        read(known, 0, b"k", || stored.clone())
    }

    fn read(
        known: &ReadCache,
        storage: u32,
        key: &[u8],
        find: impl Fn() -> CachedLookup,
    ) -> CachedLookup {
        let found = known.get(storage, key, || Ok(find().map(StoredRecord::from)));
        found.expect("a record").map(|found| found.record)
    }

    fn change(to: &CachedLookup) -> FeedChange {
        FeedChange {
            revision: 0,
            key: Bytes::from_static(b"k"),
            vnode: caucus_ring::Vnode(0),
            record: to
                .as_ref()
                .map(|to| prost::Message::encode_to_vec(to).into()),
            previous: None,
            event_order: 0,
        }
    }

    #[test]
    fn a_record_is_read_once_until_it_changes() {
        let known = ReadCache::default();
        let (old, new) = (record(1, 1), record(2, 1));
        assert_eq!(get(&known, &old), old);
        assert_eq!(get(&known, &new), old, "the second read must hit the cache");
        let successors = known.begin(&[change(&None)]);
        assert_eq!(
            get(&known, &old),
            old,
            "the read must reach the engine, which still has the old record"
        );
        assert_eq!(
            get(&known, &new),
            new,
            "a read during a write must not be cached"
        );
        known.end(successors);
        assert_eq!(get(&known, &None), None);
        assert_eq!(get(&known, &new), None, "a missing key must be cached too");
    }

    #[test]
    fn record_that_changes_during_a_read_is_not_cached() {
        let known = ReadCache::default();
        let (old, new) = (record(1, 1), record(2, 1));
        let read = read(&known, 0, b"k", || {
            known.end(known.begin(&[change(&new)]));
            old.clone()
        });
        assert_eq!(read, old);
        assert_eq!(get(&known, &new), new);
    }

    #[test]
    fn new_storage_invalidates_the_cache() {
        let known = ReadCache::default();
        let (old, new) = (record(1, 1), record(2, 1));
        assert_eq!(get(&known, &old), old);
        known.reset(7);
        assert_eq!(
            get(&known, &old),
            old,
            "a reader of the previous storage must bypass the cache"
        );
        assert_eq!(get(&known, &new), new);
        let read = |stored: &CachedLookup| read(&known, 7, b"k", || stored.clone());
        assert_eq!(read(&new), new);
        assert_eq!(read(&old), new);
    }

    #[test]
    fn replicas_share_the_capacity_but_no_records() {
        let node = NodeReadCache::new(BYTES_DEFAULT);
        let [first, second] = [(); 2].map(|()| ReadCache::new(node.clone()));
        let (one, other, new) = (record(1, 1), record(2, 1), record(3, 1));
        assert_eq!(get(&first, &one), one);
        assert_eq!(get(&second, &other), other);
        assert_eq!(node.records.len(), 2);
        second.end(second.begin(&[change(&new)]));
        assert_eq!(get(&second, &None), new);
        second.reset(0);
        assert_eq!(get(&second, &None), None);
        assert_eq!(get(&first, &None), one, "the read must hit the cache");
    }

    #[test]
    fn record_size_and_cache_size_are_bounded() {
        let known = ReadCache::default();
        let (old, new) = (record(1, RECORD_BYTES_MAX + 1), record(2, 1));
        assert_eq!(get(&known, &old), old);
        assert_eq!(get(&known, &new), new);
        for number in 0..10_000_u64 {
            let key = number.to_be_bytes();
            let found = read(&known, 0, &key, || record(number, 1000));
            assert_eq!(found, record(number, 1000));
            if number % 1000 == 0 {
                assert!(known.node.records.weight() <= BYTES_DEFAULT as u64);
            }
        }
    }

    #[test]
    fn last_write_replaces_an_entry_that_was_read() {
        let known = ReadCache::default();
        let [first, second, third, other] = [1, 2, 3, 9].map(|revision| record(revision, 1));
        assert_eq!(get(&known, &first), first);
        known.end(known.begin(&[change(&second), change(&third)]));
        assert_eq!(get(&known, &other), third, "the read must hit the cache");
        known.end(known.begin(&[change(&first)]));
        known.end(known.begin(&[change(&second)]));
        assert_eq!(
            get(&known, &other),
            other,
            "an entry that was not read between writes must be evicted"
        );
    }
}
