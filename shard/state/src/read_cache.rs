//! A read cache of recently read records.
//!
//! An engine lookup costs more than everything else that the leader does for a read. An entry names the first
//! apply round for which it is valid, and a reader uses it only with a view of that round or a later one:
//!
//! ```text
//!   reader          inserts a placeholder ─▶ reads its view ─▶ view not frozen? ─▶ fills the placeholder if still present
//!   state machine   freezes the view ─▶ writes the engine ─▶ replaces changed keys and their placeholders ─▶ publishes
//! ```
//!
//! An entry is therefore gone before the first view for which it is wrong (shard/protocols/reads.md).
//!
//! The replicas of a node share one capacity, so a busy group can use all of it. Each key is tagged with a *generation*
//! that is unique on the node. A replica clears its part by starting a new generation, and the old entries age out.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::Record;
use caucus_engine::Error;
use caucus_planted as planted;
use caucus_sync::atomic::{AtomicBool, AtomicU64, Ordering};
use caucus_sync::pause_point;
use foldhash::fast::FixedState;
use quick_cache::sync::{Cache, DefaultLifecycle, GuardResult};
use quick_cache::{Equivalent, Weighter};

use super::record;
use super::values::StoredRecord;
use crate::engine_view::EngineView;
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
    first_round: u64,
    /// Whether the entry has been read. Only then does a write replace it; a key that is only written is evicted.
    is_used: AtomicBool,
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
        prost::Message::encoded_len(record) + node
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

/// The part of a [`NodeReadCache`] that is valid for one view.
#[derive(Debug, Clone)]
pub(crate) struct ReadCache {
    node: Arc<NodeReadCache>,
    generation: u64,
    /// The number of apply rounds since the generation started.
    round: u64,
}

/// The cached records of one view.
#[derive(Clone, Copy)]
pub struct CachedRecords<'a>(pub(crate) &'a ReadCache, pub(crate) &'a EngineView);

impl CachedRecords<'_> {
    /// Returns the current record of a key. On a miss, `read` must look it up in the same view.
    pub fn get(
        self,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<StoredRecord>, Error>,
    ) -> Result<Option<StoredRecord>, Error> {
        self.0.get(self.1, key, read)
    }
}

impl Default for ReadCache {
    fn default() -> ReadCache {
        ReadCache::new(NodeReadCache::new(BYTES_DEFAULT))
    }
}

impl ReadCache {
    pub(crate) fn new(node: Arc<NodeReadCache>) -> ReadCache {
        ReadCache {
            generation: node.next_generation(),
            node,
            round: 0,
        }
    }

    /// Returns the record of a key in `view`, calling `read` on a miss. Only a record that `read` returns with its value
    /// is cached.
    fn get(
        &self,
        view: &EngineView,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<StoredRecord>, Error>,
    ) -> Result<Option<StoredRecord>, Error> {
        let (records, generation) = (&self.node.records, self.generation);
        pause_point();
        let cached = match records.get(&BorrowedCacheKey(generation, key)) {
            Some(known) => GuardResult::Value(known),
            None => records.get_value_or_guard(&(generation, key.to_vec()), Some(Duration::ZERO)),
        };
        let place = match cached {
            GuardResult::Value(known) if known.first_round <= self.round => {
                known.is_used.store(true, Ordering::Relaxed);
                return Ok(known.record.clone().map(StoredRecord::from));
            }
            GuardResult::Guard(place) => place,
            // The entry belongs to a later view, or another reader is loading the key.
            GuardResult::Value(_) | GuardResult::Timeout => return read(),
        };
        let found = read()?;
        if !found.as_ref().is_some_and(StoredRecord::is_separate) {
            let known = found.as_ref().map(|found| found.record.clone());
            if size(&known) <= RECORD_BYTES_MAX && view.admit_to_cache() {
                pause_point();
                // The insert fails if a concurrent write has removed the placeholder.
                _ = place.insert(self.entry(known, true));
            }
        }
        Ok(found)
    }

    fn entry(&self, record: CachedLookup, is_used: bool) -> Arc<ReadCacheEntry> {
        Arc::new(ReadCacheEntry {
            record,
            first_round: self.round,
            is_used: AtomicBool::new(is_used),
        })
    }

    /// Returns the cache of the next view, given its changes in log order. This view must be frozen.
    pub(crate) fn after(&self, changes: &[FeedChange]) -> ReadCache {
        let mut next = self.clone();
        next.round += 1;
        if planted::is(planted::KNOWN_RECORD_KEPT) {
            return next;
        }
        // The last change of a key is visited first, and earlier ones find no entry.
        let used = changes.iter().rev().filter_map(|change| {
            let key = BorrowedCacheKey(self.generation, &change.key);
            let (key, known) = self.node.records.remove(&key)?;
            let is_used = known.is_used.load(Ordering::Relaxed);
            is_used.then(|| (key, change.record.clone()))
        });
        for (key, stored) in used.collect::<Vec<_>>() {
            // A head does not decode as a record, and is not cached.
            if let Ok(record) = stored.map(record::decode).transpose()
                && size(&record) <= RECORD_BYTES_MAX
            {
                self.node.records.insert(key, next.entry(record, false));
            }
        }
        next
    }

    /// Returns an empty cache, for a view whose vnodes, rules or storage have changed.
    pub(crate) fn cleared(&self) -> ReadCache {
        ReadCache::new(self.node.clone())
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

    /// The parts of a view that the cache uses.
    struct CachedView(ReadCache, Arc<EngineView>);

    impl CachedView {
        fn new(cache: ReadCache) -> CachedView {
            let engine = caucus_engine::memory::MemoryEngine::new();
            CachedView(cache, EngineView::new(Some(Arc::new(engine))))
        }

        /// Applies a round that writes these records to the key, and returns its view.
        fn write(&self, records: &[&CachedLookup]) -> CachedView {
            self.1.freeze();
            let changes = Vec::from_iter(records.iter().copied().map(change));
            CachedView::new(self.0.after(&changes))
        }

        /// Returns the result of a read when the engine holds `stored`.
        fn get(&self, stored: &CachedLookup) -> CachedLookup {
            self.read(b"k", || stored.clone())
        }

        fn read(&self, key: &[u8], find: impl FnOnce() -> CachedLookup) -> CachedLookup {
            let found = self
                .0
                .get(&self.1, key, || Ok(find().map(StoredRecord::from)));
            found.expect("a record").map(|found| found.record)
        }
    }

    fn change(to: &CachedLookup) -> FeedChange {
        FeedChange {
            revision: 0,
            key: bytes::Bytes::from_static(b"k"),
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
        let view = CachedView::new(ReadCache::default());
        let (old, new) = (record(1, 1), record(2, 1));
        assert_eq!(view.get(&old), old);
        assert_eq!(view.get(&new), old, "the second read must hit the cache");
        let view = view.write(&[]);
        assert_eq!(view.get(&new), old, "the entry must outlive its view");
        let next = view.write(&[&None]);
        assert_eq!(view.get(&old), old, "the entry belongs to a later view");
        assert_eq!(next.get(&new), None, "a missing key must be cached too");
    }

    #[test]
    fn record_that_changes_during_a_read_is_not_cached() {
        let view = CachedView::new(ReadCache::default());
        let (old, new, mut next) = (record(1, 1), record(2, 1), None);
        let read = view.read(b"k", || {
            next = Some(view.write(&[&new]));
            old.clone()
        });
        assert_eq!(read, old);
        assert_eq!(view.get(&old), old);
        assert_eq!(next.unwrap().get(&new), new);
    }

    /// A reader may pause between the admission of its record and the insertion.
    #[test]
    fn a_write_removes_the_placeholder_of_its_key() {
        let view = CachedView::new(ReadCache::default());
        let (old, new) = (record(1, 1), record(2, 1));
        let (records, key) = (&view.0.node.records, (view.0.generation, b"k".to_vec()));
        let GuardResult::Guard(place) = records.get_value_or_guard(&key, None) else {
            panic!("the cache is not empty");
        };
        let next = view.write(&[&new]);
        assert!(place.insert(view.0.entry(old, true)).is_err());
        assert_eq!(next.get(&new), new);
    }

    #[test]
    fn new_storage_invalidates_the_cache() {
        let view = CachedView::new(ReadCache::default());
        let (old, new) = (record(1, 1), record(2, 1));
        let next = CachedView::new(view.0.cleared());
        assert_eq!(view.get(&old), old);
        assert_eq!(next.get(&new), new);
        assert_eq!((view.get(&None), next.get(&None)), (old, new));
    }

    #[test]
    fn replicas_share_the_capacity_but_no_records() {
        let node = NodeReadCache::new(BYTES_DEFAULT);
        let [first, second] = [(); 2].map(|()| CachedView::new(ReadCache::new(node.clone())));
        let (one, other, new) = (record(1, 1), record(2, 1), record(3, 1));
        assert_eq!(first.get(&one), one);
        assert_eq!(second.get(&other), other);
        assert_eq!(node.records.len(), 2);
        assert_eq!(second.write(&[&new]).get(&None), new);
        assert_eq!(CachedView::new(second.0.cleared()).get(&None), None);
        assert_eq!(first.get(&None), one, "the read must hit the cache");
    }

    #[test]
    fn record_size_and_cache_size_are_bounded() {
        let view = CachedView::new(ReadCache::default());
        let (old, new) = (record(1, RECORD_BYTES_MAX + 1), record(2, 1));
        assert_eq!(view.get(&old), old);
        assert_eq!(view.get(&new), new);
        for number in 0..10_000_u64 {
            let found = view.read(&number.to_be_bytes(), || record(number, 1000));
            assert_eq!(found, record(number, 1000));
            if number % 1000 == 0 {
                assert!(view.0.node.records.weight() <= BYTES_DEFAULT as u64);
            }
        }
    }

    #[test]
    fn last_write_replaces_an_entry_that_was_read() {
        let view = CachedView::new(ReadCache::default());
        let [first, second, third, other] = [1, 2, 3, 9].map(|revision| record(revision, 1));
        assert_eq!(view.get(&first), first);
        let view = view.write(&[&second, &third]);
        assert_eq!(view.get(&other), third, "the read must hit the cache");
        assert_eq!(
            view.write(&[&first]).write(&[&second]).get(&other),
            other,
            "an entry that was not read between writes must be evicted"
        );
    }
}
