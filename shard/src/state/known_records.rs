//! Records that were read last, for those who read them again.
//!
//! To find a record in the engine costs more than all else that its leader does for a read. What is remembered here is at any
//! time what the engine has:
//!
//! ```text
//!   reader           takes the key's place ─▶ nothing is on its way? ─▶ reads the engine ─▶ fills the place, if it is still there
//!   state machine    something is on its way ─▶ removes the keys that change, and places ─▶ engine ─▶ puts in what
//!                    follows those that it has removed ─▶ nothing is on its way
//! ```
//!
//! A place that is taken before a change is removed with its key, and one that is taken later isn't filled. So nobody reads
//! here what was there before a change that somebody else has read in the engine (protocols.md §5).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::Record;
use caucus_engine::{Error, keys};
use caucus_planted as planted;
use foldhash::fast::FixedState;
use quick_cache::Weighter;
use quick_cache::sync::{Cache, DefaultLifecycle, GuardResult};

use super::record;
use super::values::Stored;
use crate::watch::Change;

/// Bytes of the records that one replica remembers.
const BYTES_MAX: u64 = 2 << 20;
/// A larger record is read from the engine again.
const RECORD_BYTES_MAX: usize = 4 << 10;
/// The memory of an entry beside its key and value.
const ENTRY_BYTES: usize = 256;

/// `None`: there is no such key.
type Known = Option<Record>;

#[derive(Debug)]
struct Entry {
    record: Known,
    /// Somebody has read it. Only then its successor takes its place: a key that is only written leaves.
    is_used: AtomicBool,
}

impl Entry {
    fn new(record: Known, is_used: bool) -> Arc<Entry> {
        let is_used = AtomicBool::new(is_used);
        Arc::new(Entry { record, is_used })
    }
}

/// The records that follow known ones, encoded, while they are on their way into the engine.
#[derive(Debug, Default)]
pub(super) struct Successors(Vec<(Vec<u8>, Option<Bytes>)>);

#[derive(Debug, Clone)]
struct Weight;

impl Weighter<Vec<u8>, Arc<Entry>> for Weight {
    fn weight(&self, key: &Vec<u8>, known: &Arc<Entry>) -> u64 {
        (ENTRY_BYTES + key.len() + size(&known.record)) as u64
    }
}

fn size(known: &Known) -> usize {
    let sizes = known.as_ref().map(|record| {
        let node = record.znode.as_ref().map_or(0, |_| ENTRY_BYTES);
        record.value.len() + record.content_type.len() + node
    });
    sizes.unwrap_or(0)
}

/// The records of one replica. See the module.
#[derive(Debug)]
pub(crate) struct KnownRecords {
    records: Cache<Vec<u8>, Arc<Entry>, Weight, FixedState>,
    /// Somebody has read: replicas that nobody reads from needn't look for what changes.
    is_read: AtomicBool,
    /// Changes are on their way into the engine.
    changes: AtomicBool,
    /// The state that they are of.
    storage: AtomicU32,
}

impl Default for KnownRecords {
    fn default() -> KnownRecords {
        let (hasher, lifecycle) = (FixedState::default(), DefaultLifecycle::default());
        let count = BYTES_MAX as usize / (2 * ENTRY_BYTES);
        KnownRecords {
            records: Cache::with(count, BYTES_MAX, Weight, hasher, lifecycle),
            is_read: AtomicBool::new(false),
            changes: AtomicBool::new(false),
            storage: AtomicU32::new(0),
        }
    }
}

impl KnownRecords {
    /// The current record of a key; `read` finds it in the engine. Only a record that `read` returns whole is remembered.
    pub(crate) fn get(
        &self,
        storage: keys::StorageId,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<Stored>, Error>,
    ) -> Result<Option<Stored>, Error> {
        // Before the place is taken: see `begin`.
        if !self.is_read.load(Ordering::Acquire) {
            self.is_read.store(true, Ordering::SeqCst);
        }
        let place = match self.records.get_value_or_guard(key, Some(Duration::ZERO)) {
            GuardResult::Value(known) => {
                known.is_used.store(true, Ordering::Relaxed);
                return Ok(known.record.clone().map(Stored::from));
            }
            GuardResult::Guard(place) => place,
            // Somebody else is reading it.
            GuardResult::Timeout => return read(),
        };
        let is_still =
            !self.changes.load(Ordering::SeqCst) && self.storage.load(Ordering::SeqCst) == storage;
        let found = read()?;
        if is_still && !found.as_ref().is_some_and(Stored::is_separate) {
            let known = found.as_ref().map(|found| found.record.clone());
            if size(&known) <= RECORD_BYTES_MAX {
                // It has changed meanwhile if its place has gone.
                _ = place.insert(Entry::new(known, true));
            }
        }
        Ok(found)
    }

    /// Records are about to change in the engine, in this order. What follows those that were known is for [`end`](Self::end).
    pub(super) fn begin(&self, changes: &[Change]) -> Successors {
        self.changes.store(true, Ordering::SeqCst);
        // Who reads first after this finds that something changes.
        if !self.is_read.load(Ordering::SeqCst) || planted::is(planted::KNOWN_RECORD_KEPT) {
            return Successors::default();
        }
        // The last change of a key comes first, and those before it find nothing: nothing is filled in any more.
        let known = changes.iter().rev().filter_map(|change| {
            let (key, known) = self.records.remove(&change.key[..])?;
            known
                .is_used
                .load(Ordering::Relaxed)
                .then(|| (key, change.record.clone()))
        });
        Successors(known.collect())
    }

    /// The engine has what was about to change.
    pub(super) fn end(&self, successors: Successors) {
        for (key, stored) in successors.0 {
            if let Ok(record) = stored.map(record::decode).transpose()
                && size(&record) <= RECORD_BYTES_MAX
            {
                self.records.insert(key, Entry::new(record, false));
            }
        }
        self.changes.store(false, Ordering::SeqCst);
    }

    /// The keys of the group are others now, or the state is.
    pub(super) fn begin_anew(&self, storage: keys::StorageId) {
        self.storage.store(storage, Ordering::SeqCst);
        self.records.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(revision: u64, size: usize) -> Known {
        Some(Record {
            mod_revision: revision,
            value: vec![0; size].into(),
            ..Record::default()
        })
    }

    /// What a reader gets when the engine has `stored`.
    fn get(known: &KnownRecords, stored: &Known) -> Known {
        read(known, 0, b"k", || stored.clone())
    }

    fn read(known: &KnownRecords, storage: u32, key: &[u8], find: impl Fn() -> Known) -> Known {
        let found = known.get(storage, key, || Ok(find().map(Stored::from)));
        found.expect("a record").map(|found| found.record)
    }

    fn change(to: &Known) -> Change {
        Change {
            revision: 0,
            key: Bytes::from_static(b"k"),
            vnode: caucus_ring::Vnode(0),
            record: to
                .as_ref()
                .map(|to| prost::Message::encode_to_vec(to).into()),
            previous: None,
        }
    }

    #[test]
    fn a_record_is_read_once_until_it_changes() {
        let known = KnownRecords::default();
        let (old, new) = (record(1, 1), record(2, 1));
        assert_eq!(get(&known, &old), old);
        assert_eq!(get(&known, &new), old, "the engine isn't asked again");
        let successors = known.begin(&[change(&None)]);
        assert_eq!(
            get(&known, &old),
            old,
            "from the engine, which has it still"
        );
        assert_eq!(get(&known, &new), new, "and that isn't kept");
        known.end(successors);
        assert_eq!(get(&known, &None), None);
        assert_eq!(get(&known, &new), None, "a key that isn't there is one too");
    }

    #[test]
    fn what_changes_while_it_is_read_is_not_kept() {
        let known = KnownRecords::default();
        let (old, new) = (record(1, 1), record(2, 1));
        let read = read(&known, 0, b"k", || {
            known.end(known.begin(&[change(&new)]));
            old.clone()
        });
        assert_eq!(read, old);
        assert_eq!(get(&known, &new), new);
    }

    #[test]
    fn another_state_has_other_records() {
        let known = KnownRecords::default();
        let (old, new) = (record(1, 1), record(2, 1));
        assert_eq!(get(&known, &old), old);
        known.begin_anew(7);
        assert_eq!(get(&known, &old), old, "by a reader of the state before");
        assert_eq!(get(&known, &new), new);
        let read = |stored: &Known| read(&known, 7, b"k", || stored.clone());
        assert_eq!(read(&new), new);
        assert_eq!(read(&old), new);
    }

    #[test]
    fn large_records_and_too_many_are_not_kept() {
        let known = KnownRecords::default();
        let (old, new) = (record(1, RECORD_BYTES_MAX + 1), record(2, 1));
        assert_eq!(get(&known, &old), old);
        assert_eq!(get(&known, &new), new);
        for number in 0..10_000_u64 {
            let key = number.to_be_bytes();
            let found = read(&known, 0, &key, || record(number, 1000));
            assert_eq!(found, record(number, 1000));
            if number % 1000 == 0 {
                assert!(known.records.weight() <= BYTES_MAX);
            }
        }
    }

    #[test]
    fn the_last_successor_of_what_was_read_is_known() {
        let known = KnownRecords::default();
        let [first, second, third, other] = [1, 2, 3, 9].map(|revision| record(revision, 1));
        assert_eq!(get(&known, &first), first);
        known.end(known.begin(&[change(&second), change(&third)]));
        assert_eq!(get(&known, &other), third, "the engine isn't asked");
        known.end(known.begin(&[change(&first)]));
        known.end(known.begin(&[change(&second)]));
        assert_eq!(get(&known, &other), other, "nobody had read in between");
    }
}
