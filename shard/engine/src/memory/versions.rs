//! A multi-version ordered map.
//!
//! Batch `n` writes versions stamped `n`, and the view at `n` is the state after the first `n` batches. Snapshots and
//! scans are views pinned at their start. The synced state is also a view: a crash reverts to it, minus the unlogged
//! batches since the last flush. One structure therefore serves all three.

use crate::error::{Error, Result};
use crate::{Direction, Op, Space, WriteBatch};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, Range};

/// The versions of one key, oldest first and never empty. `None` is a tombstone.
type Versions = Vec<(u64, Option<Bytes>)>;

/// A key range within a space.
pub(super) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The versions of all keys in both spaces.
#[derive(Default)]
pub(super) struct VersionedMap {
    spaces: [BTreeMap<Bytes, Versions>; Space::ALL.len()],
    /// The number of the last batch.
    last: u64,
    /// The number of the last flushed batch.
    flushed: u64,
    /// The numbers of the unlogged batches since the last flush.
    unlogged: BTreeSet<u64>,
    /// The pinned views with their reference counts. All versions visible in them are kept.
    pins: BTreeMap<u64, usize>,
    /// Keys with a version that becomes garbage once every view has reached the batch number.
    garbage: VecDeque<(u64, Space, Bytes)>,
    /// The total size of the stored keys and values.
    bytes: u64,
    /// The keys whose reads fail with a corruption error, by space.
    corrupt_keys: [BTreeSet<Bytes>; Space::ALL.len()],
    /// The ranges whose reads fail with an I/O error.
    pub(super) unreadable: Vec<(Space, Range<Bytes>)>,
}

impl VersionedMap {
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Returns the latest view that cannot lose an unlogged batch: the last flush, or the last batch if all batches
    /// since then are logged.
    pub(super) fn flushed(&self) -> u64 {
        match self.unlogged.is_empty() {
            true => self.last,
            false => self.flushed,
        }
    }

    pub(super) fn flush(&mut self) {
        self.flushed = self.last;
        self.unlogged.clear();
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn pinned(&self) -> usize {
        self.pins.values().sum()
    }

    pub(super) fn apply(&mut self, batch: &WriteBatch) {
        self.last += 1;
        if !batch.is_logged() {
            self.unlogged.insert(self.last);
        }
        for op in batch.ops() {
            match op {
                Op::Put { space, key, value } => self.set(*space, key, Some(value.clone())),
                Op::Delete { space, key } => self.set(*space, key, None),
                Op::DeleteRange { start, end, .. } if start >= end => {}
                Op::DeleteRange { space, start, end } => {
                    let keys: Vec<Bytes> = self.spaces[*space as usize]
                        .range::<[u8], _>((Bound::Included(&start[..]), Bound::Excluded(&end[..])))
                        .map(|(key, _)| key.clone())
                        .collect();
                    for key in keys {
                        self.set(*space, &key, None);
                    }
                }
            }
        }
    }

    fn set(&mut self, space: Space, key: &Bytes, value: Option<Bytes>) {
        self.corrupt_keys[space as usize].remove(key);
        let last = self.last;
        let value_len = value.as_ref().map_or(0, Bytes::len) as u64;
        let map = &mut self.spaces[space as usize];
        let Some(versions) = map.get_mut(key) else {
            if value.is_some() {
                map.insert(key.clone(), vec![(last, value)]);
                self.bytes += key.len() as u64 + value_len;
            }
            return;
        };
        let mut freed = 0;
        if let Some((_, old)) = versions.pop_if(|(stamp, _)| *stamp == last) {
            freed = old.map_or(0, |old| old.len()) as u64;
        }
        versions.push((last, value));
        self.bytes = self.bytes + value_len - freed;
        self.garbage.push_back((last, space, key.clone()));
    }

    /// Frees the versions that are visible neither in a pinned view nor in any view from `oldest` on.
    pub(super) fn collect(&mut self, oldest: u64) {
        let oldest = oldest.min(self.flushed());
        let floor = self.pins.keys().next().map_or(oldest, |p| oldest.min(*p));
        while let Some((stamp, _, _)) = self.garbage.front()
            && *stamp <= floor
            && let Some((_, space, key)) = self.garbage.pop_front()
        {
            self.prune(space, &key, floor);
        }
    }

    fn prune(&mut self, space: Space, key: &Bytes, floor: u64) {
        let map = &mut self.spaces[space as usize];
        let Some(versions) = map.get_mut(key) else {
            return;
        };
        // A view at the floor sees the latest version at or before it.
        let shown = versions.partition_point(|(stamp, _)| *stamp <= floor);
        let mut freed: usize = versions
            .drain(..shown.saturating_sub(1))
            .map(|(_, value)| value.map_or(0, |value| value.len()))
            .sum();
        if shown > 0 && versions[0].1.is_none() {
            versions.remove(0);
        }
        if versions.is_empty() {
            freed += key.len();
            map.remove(key);
        }
        self.bytes -= freed as u64;
    }

    /// Flips one bit in every version of a key's value. Returns false if there is no value.
    pub(super) fn rot(&mut self, space: Space, key: &[u8], bit: u64) -> bool {
        let mut has_rotted = false;
        for (_, value) in self.spaces[space as usize]
            .get_mut(key)
            .into_iter()
            .flatten()
        {
            let Some(whole) = value.as_ref().filter(|value| !value.is_empty()) else {
                continue;
            };
            let mut bytes = whole.to_vec();
            let at = (bit / 8 % bytes.len() as u64) as usize;
            bytes[at] ^= 1 << (bit % 8);
            *value = Some(Bytes::from(bytes));
            has_rotted = true;
        }
        has_rotted
    }

    /// Returns the existing key at index `number`, modulo the number of keys.
    pub(super) fn nth(&self, space: Space, number: u64) -> Option<Bytes> {
        let stored = |(key, versions)| at(versions, self.last).map(|_| key);
        let keys = self.spaces[space as usize].iter().filter_map(stored);
        let number = number.checked_rem(keys.clone().count() as u64)?;
        keys.clone().nth(number as usize).cloned()
    }

    /// Makes reads of a key fail. Returns false if the key has no value.
    pub(super) fn corrupt_detectably(&mut self, space: Space, key: &[u8]) -> bool {
        let is_stored = self.spaces[space as usize]
            .get(key)
            .is_some_and(|versions| at(versions, self.last).is_some());
        if is_stored {
            self.corrupt_keys[space as usize].insert(Bytes::copy_from_slice(key));
        }
        is_stored
    }

    fn check(&self, space: Space, key: &[u8]) -> Result<()> {
        if self.corrupt_keys[space as usize].contains(key) {
            return Err(Error::Corruption {
                context: "simulated".to_owned(),
            });
        }
        for (failing, range) in &self.unreadable {
            if *failing == space && (&range.start[..]..&range.end[..]).contains(&key) {
                let context = "simulated".to_owned();
                return Err(Error::Io { context });
            }
        }
        Ok(())
    }

    pub(super) fn pin(&mut self, view: u64) {
        *self.pins.entry(view).or_default() += 1;
    }

    pub(super) fn unpin(&mut self, view: u64) {
        if let Some(users) = self.pins.get_mut(&view) {
            *users -= 1;
            if *users == 0 {
                self.pins.remove(&view);
            }
        }
    }

    pub(super) fn get(&self, space: Space, key: &[u8], view: u64) -> Result<Option<Bytes>> {
        self.check(space, key)?;
        Ok(self.spaces[space as usize]
            .get(key)
            .and_then(|versions| at(versions, view)))
    }

    /// Returns the first pair in `direction` within `bounds`, as of `view`.
    pub(super) fn first(
        &self,
        (space, bounds, direction): (Space, Bounds<'_>, Direction),
        view: u64,
    ) -> Result<Option<(Bytes, Bytes)>> {
        if is_empty(bounds) {
            return Ok(None);
        }
        let mut range = self.spaces[space as usize].range::<[u8], _>(bounds);
        let shown = |(key, versions): (&Bytes, &Versions)| Some((key.clone(), at(versions, view)?));
        let found = match direction {
            Direction::Forward => range.find_map(shown),
            Direction::Reverse => range.rev().find_map(shown),
        };
        if let Some((key, _)) = &found {
            self.check(space, key)?;
        }
        Ok(found)
    }

    /// Returns a new map with the contents after a crash that preserves the logged batches up to `logged`.
    pub(super) fn after_crash(&self, logged: u64) -> VersionedMap {
        let mut copy = VersionedMap::default();
        let is_kept = |stamp: u64| {
            stamp <= self.flushed || (stamp <= logged && !self.unlogged.contains(&stamp))
        };
        for space in Space::ALL {
            for (key, versions) in &self.spaces[space as usize] {
                let kept = versions.iter().rev().find(|(stamp, _)| is_kept(*stamp));
                if let Some((_, Some(value))) = kept {
                    copy.set(space, key, Some(value.clone()));
                }
            }
        }
        copy.corrupt_keys = self.corrupt_keys.clone();
        copy.unreadable = self.unreadable.clone();
        copy
    }
}

/// Returns the value visible in a view.
fn at(versions: &Versions, view: u64) -> Option<Bytes> {
    let shown = versions.partition_point(|(stamp, _)| *stamp <= view);
    versions[..shown].last()?.1.clone()
}

/// Returns whether the bounds are empty. `BTreeMap::range` panics on some empty bounds.
fn is_empty(bounds: Bounds<'_>) -> bool {
    match bounds {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (Bound::Excluded(start), Bound::Included(end))
        | (Bound::Included(start) | Bound::Excluded(start), Bound::Excluded(end)) => start >= end,
    }
}
