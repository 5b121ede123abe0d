//! The locks of prepared transactions, with wait-die deadlock prevention.
//!
//! Keys that a transaction compares or reads are locked *shared*: others may read but not write them. Keys that it
//! writes in either branch are locked *exclusive*: readers wait too. A transaction that conflicts with a lock is
//! rejected, and the leader then lets it wait if it is the older of the two and aborts it otherwise (Rosenkrantz,
//! Stearns and Lewis, System Level Concurrency Control for Distributed Database Systems, 1978).

mod key_set;

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::sync::Arc;

use bytes::Bytes;
use caucus_api::range::{prefix_end, successor};
use caucus_planted as planted;
use foldhash::HashMap;
use smallvec::SmallVec;

use self::key_set::{INLINE_KEYS_MAX, KeySet};
use super::ReadBlocker;

/// The keys and ranges that one operation accesses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReadWriteSet {
    keys: KeySet,
    ranges: Vec<LockedRange>,
}

/// A key range. An empty `end` means unbounded.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LockedRange {
    start: Bytes,
    end: Bytes,
    writes: bool,
}

impl LockedRange {
    fn holds(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && (self.end.is_empty() || key < &self.end[..])
    }

    fn meets(&self, start: &[u8], end: &[u8]) -> bool {
        (end.is_empty() || &self.start[..] < end) && (self.end.is_empty() || start < &self.end[..])
    }
}

impl ReadWriteSet {
    /// Whether the transaction reads or deletes a range of keys.
    pub fn has_ranges(&self) -> bool {
        !self.ranges.is_empty()
    }

    /// Returns the single keys that are read or written.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.keys()
    }

    /// Creates an empty set with room for this many keys.
    pub fn with_capacity(keys: usize) -> ReadWriteSet {
        ReadWriteSet {
            keys: KeySet::with_capacity(keys),
            ranges: Vec::new(),
        }
    }

    /// Adds a key that is read or written.
    pub fn key(&mut self, key: &Bytes, writes: bool) {
        self.keys.insert(key, writes);
    }

    /// Adds a half-open range that is read or written.
    pub fn range(&mut self, start: &Bytes, end: &Bytes, writes: bool) {
        self.ranges.push(LockedRange {
            start: start.clone(),
            end: end.clone(),
            writes,
        });
    }

    /// Adds all keys and ranges of another set.
    pub fn extend(&mut self, other: &ReadWriteSet) {
        for (key, writes) in other.keys.iter() {
            self.key(key, *writes);
        }
        self.ranges.extend_from_slice(&other.ranges);
    }

    /// Whether this set may write anything that `reads` accesses.
    pub fn conflicts_with_reads(&self, reads: &ReadWriteSet) -> bool {
        reads.keys.keys().any(|key| self.writes_key(key))
            || reads
                .ranges
                .iter()
                .any(|range| self.writes_in(&range.start, &range.end))
    }

    /// Returns the first and the last accessed key under a prefix. The end of a range stands for its last key.
    pub(crate) fn extent(&self, prefix: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let (end, last) = (prefix_end(prefix)?, [prefix, b"\xff"].concat());
        let ranges = self.ranges.iter().filter(|range| range.meets(prefix, &end));
        let bounds = ranges.flat_map(|range| {
            let is_inside = range.end.starts_with(prefix);
            [
                prefix.max(&range.start),
                if is_inside { &range.end[..] } else { &last[..] },
            ]
        });
        let keys = self.keys.keys().map(|key| &key[..]);
        let all = keys.filter(|key| key.starts_with(prefix)).chain(bounds);
        Some((all.clone().min()?.to_vec(), all.max()?.to_vec()))
    }

    /// Whether a key is read or written.
    pub fn accesses_key(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key) || self.ranges.iter().any(|range| range.holds(key))
    }

    /// Whether a key is read or written as a single key, and not only as part of a range.
    pub fn names_key(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    /// Whether a key is written.
    pub fn writes_key(&self, key: &[u8]) -> bool {
        self.keys.get(key).copied().unwrap_or(false)
            || self
                .ranges
                .iter()
                .any(|range| range.writes && range.holds(key))
    }

    /// Whether a key of a range may be written.
    pub fn writes_in(&self, start: &[u8], end: &[u8]) -> bool {
        let inside = |key: &Bytes| &key[..] >= start && (end.is_empty() || &key[..] < end);
        self.keys.iter().any(|(key, writes)| *writes && inside(key))
            || self
                .ranges
                .iter()
                .any(|range| range.writes && range.meets(start, end))
    }

    /// Returns the keys that may be written, as half-open ranges.
    pub(super) fn written_ranges(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let keys = self.keys.iter().filter(|(_, writes)| **writes);
        let ranges = self.ranges.iter().filter(|range| range.writes);
        keys.map(|(key, _)| (key.clone(), successor(key)))
            .chain(ranges.map(|range| (range.start.clone(), range.end.clone())))
    }

    /// Whether two sets conflict: one writes what the other accesses.
    pub fn conflicts_with(&self, other: &ReadWriteSet) -> bool {
        let key_with = |key: &Bytes, writes: bool| {
            other.keys.get(key).is_some_and(|theirs| writes || *theirs)
                || other
                    .ranges
                    .iter()
                    .any(|range| (writes || range.writes) && range.holds(key))
        };
        let range_with = |range: &LockedRange| {
            let inside =
                |(key, writes): (&Bytes, &bool)| (range.writes || *writes) && range.holds(key);
            other.keys.iter().any(inside)
                || other.ranges.iter().any(|theirs| {
                    (range.writes || theirs.writes) && range.meets(&theirs.start, &theirs.end)
                })
        };
        self.keys.iter().any(|(key, writes)| key_with(key, *writes))
            || self.ranges.iter().any(range_with)
    }
}

/// The locks of one group, by attempt.
#[derive(Debug, Clone, Default)]
pub(crate) struct Locks {
    held: BTreeMap<u64, HeldLocks>,
    /// The attempts by the hashes of their keys, in no order. Most operations access only unlocked keys, and then read
    /// neither a holder's set nor its keys.
    keys: HashMap<u64, SmallVec<u64, 1>>,
    /// The number of attempts that lock ranges.
    ranged: usize,
}

#[derive(Debug, Clone)]
struct HeldLocks {
    priority: u64,
    floor: u64,
    set: Arc<ReadWriteSet>,
    /// The entries of the attempt in `Locks::keys`.
    hashes: SmallVec<u64, INLINE_KEYS_MAX>,
    has_ranges: bool,
    /// Whether the attempt's commit or abort is queued; see [`Locks::ends`].
    is_ending: bool,
}

/// The holder of a conflicting lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    /// The attempt that holds the lock.
    pub attempt: u64,
    /// The revision of the request's first attempt.
    pub priority: u64,
}

impl Locks {
    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(crate) fn lock(
        &mut self,
        attempt: u64,
        priority: u64,
        floor: u64,
        set: impl Into<Arc<ReadWriteSet>>,
    ) {
        let set = set.into();
        // An attempt may be prepared again before its end was published to readers.
        self.unlock(attempt);
        let held = HeldLocks {
            priority,
            floor,
            hashes: set.keys().map(|key| self.hash_of(key)).collect(),
            has_ranges: set.has_ranges(),
            set,
            is_ending: false,
        };
        for hash in &held.hashes {
            self.keys.entry(*hash).or_default().push(attempt);
        }
        self.ranged += usize::from(held.has_ranges);
        self.held.insert(attempt, held);
    }

    /// Sets whether an attempt's commit or abort is queued for the log. Writes that follow it in the log do not
    /// conflict with its locks; reads do until it is applied.
    pub(crate) fn ends(&mut self, attempt: u64, is_ending: bool) {
        if let Some(held) = self.held.get_mut(&attempt) {
            held.is_ending = is_ending;
        }
    }

    pub(crate) fn unlock(&mut self, attempt: u64) {
        let Some(held) = self.held.remove(&attempt) else {
            return;
        };
        self.ranged -= usize::from(held.has_ranges);
        for hash in &held.hashes {
            if let Entry::Occupied(mut attempts) = self.keys.entry(*hash) {
                attempts.get_mut().retain(|holder| *holder != attempt);
                if attempts.get().is_empty() {
                    attempts.remove();
                }
            }
        }
    }

    fn hash_of(&self, key: &[u8]) -> u64 {
        self.keys.hasher().hash_one(key)
    }

    /// Returns the lowest attempt whose lock on a single key blocks an access. The result depends neither on the hashes
    /// nor on the locking order: every replica must report the same holder, also after a restart.
    fn first_on_key(&self, key: &[u8], writes: bool) -> Option<u64> {
        let candidates = self.keys.get(&self.hash_of(key))?.iter().copied();
        let conflicting = candidates.filter(|attempt| {
            let held = self.held.get(attempt).filter(|held| !held.is_ending);
            let theirs = held.and_then(|held| held.set.keys.get(key));
            theirs.is_some_and(|theirs| writes || *theirs)
        });
        conflicting.min()
    }

    /// Returns the first lock holder that blocks an operation.
    pub(crate) fn conflicting_holder(&self, set: &ReadWriteSet) -> Option<Holder> {
        if self.held.is_empty() {
            return None;
        }
        if self.ranged > 0 || !set.ranges.is_empty() {
            let mut held = self.held.iter();
            let clash = held.find(|(_, held)| !held.is_ending && held.set.conflicts_with(set));
            return clash.map(|(attempt, held)| held.holder(*attempt));
        }
        let keys = set.keys.iter();
        let holders = keys.filter_map(|(key, writes)| self.first_on_key(key, *writes));
        // Take the lowest attempt, as above: every replica must report the same holder.
        let attempt = holders.min()?;
        Some(self.held.get(&attempt)?.holder(attempt))
    }

    /// Like [`conflicting_holder`](Self::conflicting_holder), for a write of one key.
    pub(crate) fn conflicting_holder_of_key(&self, key: &[u8]) -> Option<Holder> {
        if self.held.is_empty() || planted::is(planted::LOCKS_IGNORED) {
            return None;
        }
        let mut held = self.held.iter().take_while(|_| self.ranged > 0);
        let by_range = held.find(|(_, held)| {
            !held.is_ending && held.set.ranges.iter().any(|range| range.holds(key))
        });
        let by_key = self.first_on_key(key, true).into_iter();
        let attempt = by_key.chain(by_range.map(|(attempt, _)| *attempt)).min()?;
        Some(self.held.get(&attempt)?.holder(attempt))
    }

    /// Returns the locks as readers see them, ordered by attempt.
    pub(crate) fn blockers(&self) -> impl Iterator<Item = ReadBlocker> {
        self.held.iter().map(|(attempt, held)| ReadBlocker {
            holder: *attempt,
            floor: held.floor,
            set: held.set.clone(),
        })
    }

    pub(crate) fn holds(&self, attempt: u64) -> bool {
        self.held.contains_key(&attempt)
    }
}

impl HeldLocks {
    fn holder(&self, attempt: u64) -> Holder {
        Holder {
            attempt,
            priority: self.priority,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::txn::ReadBlockers;

    fn reads(locks: &Locks) -> ReadBlockers {
        ReadBlockers::default().successor(locks.blockers())
    }

    /// Parses a set: `a` reads a key, `a!` writes it, `a-c` and `a-c!` are ranges, and `a-` is unbounded.
    fn read_write_set(text: &str) -> ReadWriteSet {
        let mut set = ReadWriteSet::default();
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        for word in text.split_whitespace() {
            let (what, writes) = match word.strip_suffix('!') {
                Some(what) => (what, true),
                None => (word, false),
            };
            match what.split_once('-') {
                Some((start, end)) => set.range(&bytes(start), &bytes(end), writes),
                None => set.key(&bytes(what), writes),
            }
        }
        set
    }

    #[test]
    fn sets_conflict_if_one_writes_what_the_other_accesses() {
        for (one, other, clash) in [
            ("a", "a", false),
            ("a", "a!", true),
            ("a!", "a!", true),
            ("a!", "b!", false),
            ("a-c", "b", false),
            ("a-c", "b!", true),
            ("a-c!", "b", true),
            ("a-c!", "c!", false),
            ("a-", "z!", true),
            ("a-c!", "b-d", true),
            ("a-c", "b-d", false),
            ("a-c!", "c-d!", false),
            ("a- x!", "b! x", true),
            ("", "a-!", false),
        ] {
            let mut locks = Locks::default();
            locks.lock(7, 3, 0, read_write_set(one));
            let holder = Holder {
                attempt: 7,
                priority: 3,
            };
            let expected = clash.then_some(holder);
            assert_eq!(
                locks.conflicting_holder(&read_write_set(other)),
                expected,
                "{one} | {other}"
            );
            let mut locks = Locks::default();
            locks.lock(7, 3, 0, read_write_set(other));
            assert_eq!(
                locks.conflicting_holder(&read_write_set(one)),
                expected,
                "{other} | {one}"
            );
            if let Some(key) = one
                .strip_suffix('!')
                .filter(|key| !key.contains(['-', ' ']))
            {
                assert_eq!(
                    locks.conflicting_holder_of_key(key.as_bytes()),
                    expected,
                    "{other} | {one}"
                );
            }
        }
    }

    #[test]
    fn ending_attempt_blocks_reads_but_not_writes() {
        for held in ["a!", "a-c!"] {
            let mut locks = Locks::default();
            locks.lock(7, 3, 0, read_write_set(held));
            locks.ends(7, true);
            assert_eq!(locks.conflicting_holder_of_key(b"a"), None);
            assert_eq!(locks.conflicting_holder(&read_write_set("a!")), None);
            assert_eq!(locks.conflicting_holder(&read_write_set("a-b")), None);
            assert_eq!(reads(&locks).stops_key(b"a", None), Some(7));
            assert!(locks.holds(7));
            locks.ends(7, false);
            assert!(locks.conflicting_holder_of_key(b"a").is_some());
        }
    }

    #[test]
    fn readers_wait_for_writes_above_the_floor() {
        let mut locks = Locks::default();
        locks.lock(7, 3, 10, read_write_set("a! b m-o!"));
        assert_eq!(reads(&locks).stops_key(b"a", None), Some(7));
        assert_eq!(reads(&locks).stops_key(b"a", Some(11)), Some(7));
        assert_eq!(reads(&locks).stops_key(b"a", Some(10)), None);
        assert_eq!(
            reads(&locks).stops_key(b"b", None),
            None,
            "the key is only read"
        );
        assert_eq!(reads(&locks).stops_key(b"n", None), Some(7));
        assert_eq!(reads(&locks).stops_range(b"b", b"m", None), None);
        assert_eq!(reads(&locks).stops_range(b"b", b"", None), Some(7));
        locks.unlock(7);
        assert_eq!(reads(&locks).stops_key(b"a", None), None);
        assert!(locks.is_empty() && locks.keys.is_empty());
    }

    #[test]
    fn a_hash_collision_is_no_conflict() {
        let mut locks = Locks::default();
        locks.lock(7, 3, 0, read_write_set("a!"));
        let hash = locks.hash_of(b"b");
        locks.keys.entry(hash).or_default().push(7);
        assert_eq!(locks.conflicting_holder_of_key(b"b"), None);
        assert_eq!(locks.conflicting_holder(&read_write_set("b!")), None);
        assert!(locks.clone().conflicting_holder_of_key(b"a").is_some());
    }
}
