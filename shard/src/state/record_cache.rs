//! Records that were used last, as far as an overwrite needs them.
//!
//! A write needs the revisions of the record that it replaces and its share of the vnode's hash, and its
//! bytes go into the history. To look these up in the engine costs as much as to write the new record;
//! most writes are of keys written not long before. Derived from the engine: what it says is never
//! different, so that it makes no difference to the state what a replica happens to remember.
//!
//! Two generations instead of an exact order of use: a hit in the older one moves to the younger, and
//! when that is full the older one goes.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use caucus_api::shard::Record;
use foldhash::HashMap;

use super::directories::Directories;

/// Keys of one generation.
const GENERATION_KEYS_MAX: usize = 8192;
/// Bytes of records that one generation keeps; above it only heads of records are remembered.
const GENERATION_BYTES_MAX: usize = 1 << 20;
/// A larger record is read from the engine again.
const RECORD_BYTES_MAX: usize = 1024;

/// A live record without its value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) create_revision: u64,
    pub(super) mod_revision: u64,
    pub(super) version: u64,
    pub(super) lease: u64,
    /// The record's share of its vnode's hash.
    pub(super) hash: u128,
    /// The size of its separately stored value; 0 for an inline record.
    pub(super) packed_bytes: u32,
}

/// A live record, as far as it is remembered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CachedRecord {
    pub(super) head: Head,
    /// Its bytes as the engine has them, if it is small.
    pub(super) stored: Option<Bytes>,
}

#[derive(Default)]
struct Generation {
    /// `None`: there is no such key.
    keys: HashMap<Box<[u8]>, Option<CachedRecord>>,
    /// Bytes of the records in it.
    bytes: usize,
}

impl Generation {
    fn remove(&mut self, key: &[u8]) -> Option<(Box<[u8]>, Option<CachedRecord>)> {
        let (key, known) = self.keys.remove_entry(key)?;
        self.bytes -= size(&known);
        Some((key, known))
    }
}

/// Takes the bytes of a record into the account of a generation, or out of the record.
fn admit(bytes: &mut usize, known: &mut Option<CachedRecord>) {
    let size = size(known);
    if size <= RECORD_BYTES_MAX && *bytes + size <= GENERATION_BYTES_MAX {
        *bytes += size;
    } else if let Some(known) = known {
        known.stored = None;
    }
}

fn size(known: &Option<CachedRecord>) -> usize {
    let stored = known.as_ref().and_then(|known| known.stored.as_ref());
    stored.map_or(0, Bytes::len)
}

/// The records of the keys used last.
#[derive(Default)]
pub(crate) struct RecordCache {
    young: Generation,
    old: Generation,
    /// Those who may only look remember what they found.
    directories: Mutex<Directories>,
}

impl RecordCache {
    fn directories(&self) -> MutexGuard<'_, Directories> {
        self.directories.lock().expect("no panic under this lock")
    }

    /// All that is in a directory, if that is remembered.
    pub(super) fn directory(&self, name: &[u8]) -> Option<BTreeMap<Bytes, Record>> {
        self.directories().get(name).cloned()
    }

    /// Remembers what was found in a directory; `found` is all of it.
    pub(super) fn keep_directory(&self, name: &[u8], found: &BTreeMap<Bytes, Record>) {
        self.directories().keep(name, found);
    }

    /// For changes of what a directory is, not of records.
    pub(super) fn forget_directories(&mut self) {
        self.directories = Mutex::default();
    }

    /// The memory of a key.
    pub(super) fn get(&mut self, key: &[u8]) -> Option<Option<CachedRecord>> {
        if let Some(known) = self.young.keys.get(key) {
            return Some(known.clone());
        }
        let (key, known) = self.old.remove(key)?;
        self.insert(key, known.clone());
        Some(known)
    }

    /// The same without a sign of use: for those who may only look.
    pub(super) fn peek(&self, key: &[u8]) -> Option<&Option<CachedRecord>> {
        self.young.keys.get(key).or_else(|| self.old.keys.get(key))
    }

    /// Remembers a key as it is from now on.
    pub(super) fn set(&mut self, key: &[u8], mut known: Option<CachedRecord>) {
        let directories = self.directories.get_mut();
        let stored = known.as_ref().map(|known| known.stored.as_ref());
        directories
            .expect("no panic under this lock")
            .set(key, stored);
        if let Some(before) = self.young.keys.get_mut(key) {
            self.young.bytes -= size(before);
            admit(&mut self.young.bytes, &mut known);
            *before = known;
            return;
        }
        let key = match self.old.remove(key) {
            Some((key, _)) => key,
            // A copy: the request's buffer is much larger and would be held with it.
            None => key.into(),
        };
        self.insert(key, known);
    }

    fn insert(&mut self, key: Box<[u8]>, mut known: Option<CachedRecord>) {
        if self.young.keys.len() >= GENERATION_KEYS_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        admit(&mut self.young.bytes, &mut known);
        self.young.keys.insert(key, known);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(revision: u64) -> CachedRecord {
        CachedRecord {
            head: Head {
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
    fn the_last_head_set_is_remembered() {
        let mut cache = RecordCache::default();
        assert_eq!(cache.get(b"a"), None);
        cache.set(b"a", Some(head(1)));
        cache.set(b"a", Some(head(2)));
        assert_eq!(cache.get(b"a"), Some(Some(head(2))));
        cache.set(b"a", None);
        assert_eq!(cache.get(b"a"), Some(None));
    }

    #[test]
    fn a_look_tells_the_same_as_a_use_and_changes_nothing() {
        let mut cache = RecordCache::default();
        cache.set(b"a", Some(head(1)));
        for number in 0..GENERATION_KEYS_MAX {
            cache.set(&key(number), None);
        }
        assert_eq!(cache.peek(b"a"), Some(&Some(head(1))));
        assert!(cache.old.keys.contains_key(&b"a"[..]), "it stays there");
        assert_eq!(cache.peek(&key(0)), Some(&None));
        assert_eq!(cache.peek(b"unknown"), None);
    }

    #[test]
    fn heads_of_used_keys_stay_and_the_others_go() {
        let mut cache = RecordCache::default();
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
        let mut cache = RecordCache::default();
        cache.set(b"a", Some(head(1)));
        for number in 0..GENERATION_KEYS_MAX {
            cache.set(&key(number), None);
        }
        assert!(
            cache.old.keys.contains_key(&b"a"[..]),
            "it is in the older one"
        );
        cache.set(b"a", Some(head(2)));
        for number in 0..GENERATION_KEYS_MAX - 2 {
            cache.set(&key(number), None);
        }
        assert_eq!(cache.get(b"a"), Some(Some(head(2))));
    }

    #[test]
    fn small_records_are_remembered_whole_within_the_budget() {
        let mut cache = RecordCache::default();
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
        assert_eq!(cache.young.bytes, kept, "the account agrees");
    }
}
