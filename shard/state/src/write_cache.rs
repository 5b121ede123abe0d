//! The write cache: recently used records, as far as an overwrite needs them.
//!
//! A write needs the revisions and hash of the record that it replaces, and moves its bytes into the history. An engine
//! lookup costs as much as writing the new record, and most writes are to recently written keys. The cache always
//! agrees with the engine, so its contents do not affect the replicated state.
//!
//! Two generations approximate LRU: a hit in the old generation moves to the young one, and when the young one is full,
//! the old one is evicted.

use std::collections::BTreeMap;
use std::sync::MutexGuard;

use bytes::Bytes;
use caucus_api::shard::Record;
use caucus_api::znode;
use caucus_sync::Mutex;
use foldhash::HashMap;
use smallvec::SmallVec;

use super::directories::Directories;

/// The maximum number of keys per generation.
const GENERATION_KEYS_MAX: usize = 8192;
/// The maximum bytes of records per generation. Beyond this limit only heads are cached.
const GENERATION_BYTES_MAX: usize = 1 << 20;
/// The same limit for znodes. A whole tree is in one group, and each of its writes needs more than the head.
const GENERATION_ZNODE_BYTES_MAX: usize = 4 << 20;
/// Only the head of a larger record is cached.
const RECORD_BYTES_MAX: usize = 1024;

/// A live record without its value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RecordHead {
    pub(super) create_revision: u64,
    pub(super) mod_revision: u64,
    pub(super) version: u64,
    pub(super) lease: u64,
    /// The record's contribution to its vnode's hash.
    pub(super) hash: u128,
    /// The size of its separately stored value; 0 for an inline record.
    pub(super) packed_bytes: u32,
}

/// The cached part of a live record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CachedRecord {
    pub(super) head: RecordHead,
    /// The stored form, if the record is small.
    pub(super) stored: Option<Bytes>,
}

/// A short key lies in its table entry, which saves a CPU cache miss per lookup.
type CachedKey = SmallVec<u8, 23>;

#[derive(Default)]
struct Generation {
    /// A `None` value means that the key does not exist.
    keys: HashMap<CachedKey, Option<CachedRecord>>,
    /// The total size of the cached records.
    bytes: usize,
}

impl Generation {
    fn remove(&mut self, key: &[u8]) -> Option<(CachedKey, Option<CachedRecord>)> {
        let (key, known) = self.keys.remove_entry(key)?;
        self.bytes -= size(&known);
        Some((key, known))
    }
}

/// Charges a record's bytes to a generation, or drops the bytes from the entry if they do not fit.
fn admit(bytes: &mut usize, key: &[u8], known: &mut Option<CachedRecord>) {
    let bytes_max = match key.starts_with(znode::TREES) {
        true => GENERATION_ZNODE_BYTES_MAX,
        false => GENERATION_BYTES_MAX,
    };
    let size = size(known);
    if size <= RECORD_BYTES_MAX && *bytes + size <= bytes_max {
        *bytes += size;
    } else if let Some(known) = known {
        known.stored = None;
    }
}

fn size(known: &Option<CachedRecord>) -> usize {
    let stored = known.as_ref().and_then(|known| known.stored.as_ref());
    stored.map_or(0, Bytes::len)
}

/// A cache of the records of recently used keys.
#[derive(Default)]
pub struct WriteCache {
    young: Generation,
    old: Generation,
    /// In a mutex, because readers with a shared reference also fill it.
    directories: Mutex<Directories>,
}

impl WriteCache {
    fn directories(&self) -> MutexGuard<'_, Directories> {
        self.directories.lock().expect("the mutex is not poisoned")
    }

    /// Returns the contents of a directory, if cached.
    pub(super) fn directory(&self, name: &[u8]) -> Option<BTreeMap<Bytes, Record>> {
        self.directories().get(name).cloned()
    }

    /// Caches a directory. `found` must be its complete contents.
    pub(super) fn keep_directory(&self, name: &[u8], found: &BTreeMap<Bytes, Record>) {
        self.directories().keep(name, found);
    }

    /// Clears the directory cache, for changes other than record writes, such as vnode moves.
    pub(super) fn forget_directories(&mut self) {
        self.directories = Mutex::default();
    }

    /// Looks up a key and marks it as used.
    pub(super) fn get(&mut self, key: &[u8]) -> Option<Option<CachedRecord>> {
        if let Some(known) = self.young.keys.get(key) {
            return Some(known.clone());
        }
        let (key, known) = self.old.remove(key)?;
        self.insert(key, known.clone());
        Some(known)
    }

    /// Looks up a key without marking it as used.
    pub(super) fn peek(&self, key: &[u8]) -> Option<&Option<CachedRecord>> {
        self.young.keys.get(key).or_else(|| self.old.keys.get(key))
    }

    /// Caches the new state of a key.
    pub(super) fn set(&mut self, key: &[u8], mut known: Option<CachedRecord>) {
        let directories = self.directories.get_mut();
        let stored = known.as_ref().map(|known| known.stored.as_ref());
        directories
            .expect("the mutex is not poisoned")
            .set(key, stored);
        if let Some(before) = self.young.keys.get_mut(key) {
            self.young.bytes -= size(before);
            admit(&mut self.young.bytes, key, &mut known);
            *before = known;
            return;
        }
        let key = match self.old.remove(key) {
            Some((key, _)) => key,
            // Copy, because the slice would pin the much larger request buffer.
            None => CachedKey::from(key),
        };
        self.insert(key, known);
    }

    /// Drops the cached state of a key, so that its next access reads the engine.
    pub(super) fn forget(&mut self, key: &[u8]) {
        self.young.remove(key);
        self.old.remove(key);
    }

    fn insert(&mut self, key: CachedKey, mut known: Option<CachedRecord>) {
        if self.young.keys.len() >= GENERATION_KEYS_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        admit(&mut self.young.bytes, &key, &mut known);
        self.young.keys.insert(key, known);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(revision: u64) -> CachedRecord {
        CachedRecord {
            head: RecordHead {
                create_revision: 1,
                mod_revision: revision,
                version: revision,
                lease: 0,
                hash: u128::from(revision),
                packed_bytes: 0,
            },
            stored: None,
        }
    }

    fn with(revision: u64, size: usize) -> CachedRecord {
        CachedRecord {
            stored: Some(vec![7; size].into()),
            ..head(revision)
        }
    }

    fn key(number: usize) -> Vec<u8> {
        format!("key-{number}").into_bytes()
    }

    #[test]
    fn get_returns_the_last_head_set() {
        let mut cache = WriteCache::default();
        assert_eq!(cache.get(b"a"), None);
        cache.set(b"a", Some(head(1)));
        cache.set(b"a", Some(head(2)));
        assert_eq!(cache.get(b"a"), Some(Some(head(2))));
        cache.set(b"a", None);
        assert_eq!(cache.get(b"a"), Some(None));
    }

    #[test]
    fn peek_matches_get_without_promoting() {
        let mut cache = WriteCache::default();
        cache.set(b"a", Some(head(1)));
        for number in 0..GENERATION_KEYS_MAX {
            cache.set(&key(number), None);
        }
        assert_eq!(cache.peek(b"a"), Some(&Some(head(1))));
        assert!(
            cache.old.keys.contains_key(&b"a"[..]),
            "the key must stay in the old generation"
        );
        assert_eq!(cache.peek(&key(0)), Some(&None));
        assert_eq!(cache.peek(b"unknown"), None);
    }

    #[test]
    fn used_keys_stay_and_unused_keys_are_evicted() {
        let mut cache = WriteCache::default();
        cache.set(b"used", Some(head(1)));
        cache.set(b"unused", Some(head(2)));
        for number in 0..4 * GENERATION_KEYS_MAX {
            cache.set(&key(number), None);
            assert_eq!(cache.get(b"used"), Some(Some(head(1))), "{number}");
            assert!(cache.young.keys.len() <= GENERATION_KEYS_MAX);
            assert!(cache.old.keys.len() <= GENERATION_KEYS_MAX);
        }
        assert_eq!(cache.get(b"unused"), None);
    }

    #[test]
    fn a_key_never_has_two_heads() {
        let mut cache = WriteCache::default();
        cache.set(b"a", Some(head(1)));
        for number in 0..GENERATION_KEYS_MAX {
            cache.set(&key(number), None);
        }
        assert!(
            cache.old.keys.contains_key(&b"a"[..]),
            "the key must be in the old generation"
        );
        cache.set(b"a", Some(head(2)));
        for number in 0..GENERATION_KEYS_MAX - 2 {
            cache.set(&key(number), None);
        }
        assert_eq!(cache.get(b"a"), Some(Some(head(2))));
    }

    #[test]
    fn znodes_have_a_larger_budget() {
        let mut cache = WriteCache::default();
        let fitting = GENERATION_ZNODE_BYTES_MAX / RECORD_BYTES_MAX;
        let znode_key = |number| [znode::TREES, &key(number)].concat();
        let whole = with(1, RECORD_BYTES_MAX);
        for number in 0..=fitting {
            cache.set(&znode_key(number), Some(whole.clone()));
        }
        assert_eq!(cache.get(&znode_key(fitting - 1)), Some(Some(whole)));
        assert_eq!(cache.get(&znode_key(fitting)), Some(Some(head(1))));
    }

    #[test]
    fn small_records_are_cached_whole_within_the_budget() {
        let mut cache = WriteCache::default();
        cache.set(b"large", Some(with(1, RECORD_BYTES_MAX + 1)));
        assert_eq!(cache.get(b"large"), Some(Some(head(1))));
        for round in 1..4 {
            for number in 0..2 * GENERATION_BYTES_MAX / RECORD_BYTES_MAX {
                cache.set(&key(number), Some(with(round, RECORD_BYTES_MAX)));
                assert!(cache.young.bytes <= GENERATION_BYTES_MAX);
            }
            assert_eq!(
                cache.get(&key(0)),
                Some(Some(with(round, RECORD_BYTES_MAX)))
            );
        }
        cache.set(&key(0), None);
        assert_eq!(cache.get(&key(0)), Some(None));
        let kept = cache.young.keys.values().map(size).sum::<usize>();
        assert_eq!(
            cache.young.bytes, kept,
            "the byte count must match the contents"
        );
    }
}
