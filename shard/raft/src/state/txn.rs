//! Buffered changes to the state of one replica.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use bytes::Bytes;
use caucus_engine::{Direction, Error, Reader, Scan, Space, WriteBatch, keys};

use super::StateView;

/// The changes of several entries, which are written to the engine as one batch. Reads through it see those changes.
pub struct Txn {
    view: StateView,
    storage: keys::StorageId,
    changes: BufferedChanges,
    bytes: usize,
    freed_bytes: u64,
}

/// The changes in key order, which scans need and which makes the engine write faster.
type BufferedChanges = BTreeMap<Key, BufferedChange>;

#[derive(Default)]
struct BufferedChange {
    /// The new value, or `None` for a delete.
    value: Option<Bytes>,
    /// Whether the key is absent from the engine.
    is_new: bool,
}

/// A key in bytewise order, with its first eight bytes inline, which decide most comparisons.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// The first eight bytes, padded with zeros.
    first: u64,
    bytes: Bytes,
}

impl From<Bytes> for Key {
    fn from(bytes: Bytes) -> Key {
        let first = std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0));
        Key {
            first: u64::from_be_bytes(first),
            bytes,
        }
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.bytes
    }
}

impl Txn {
    /// Creates an empty transaction.
    pub fn new(view: StateView) -> Txn {
        let storage = view.storage();
        Txn {
            view,
            storage,
            changes: BufferedChanges::new(),
            bytes: 0,
            freed_bytes: 0,
        }
    }

    /// Returns the total size of all writes, counting each overwrite again.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts memory that the state machine holds until this batch is written, so that the batch stays bounded.
    pub fn holds(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Returns the storage id, which is the prefix of every key.
    pub fn storage(&self) -> keys::StorageId {
        self.storage
    }

    /// Returns the value of a key, including buffered changes.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match self.changes.get(key) {
            Some(changed) => Ok(changed.value.clone()),
            None => self.view.get(key),
        }
    }

    /// Sets a key.
    pub fn put(&mut self, key: Bytes, value: impl Into<Bytes>) {
        self.set(key, value.into(), false);
    }

    /// Sets a key that is known not to exist. If the key is deleted within the same batch, as locks and request records
    /// often are, it never reaches the engine.
    pub fn create(&mut self, key: Bytes, value: impl Into<Bytes>) {
        self.set(key, value.into(), true);
    }

    fn set(&mut self, key: Bytes, value: Bytes, is_new: bool) {
        self.bytes += key.len() + value.len();
        let first = BufferedChange {
            value: None,
            is_new,
        };
        self.changes.entry(key.into()).or_insert(first).value = Some(value);
    }

    /// Removes a key.
    pub fn delete(&mut self, key: Bytes) {
        match self.changes.entry(key.into()) {
            Entry::Occupied(change) if change.get().is_new => _ = change.remove(),
            change => change.or_default().value = None,
        }
    }

    /// Declares freed bytes, like [`WriteBatch::frees`].
    pub fn frees(&mut self, bytes: u64) {
        self.freed_bytes += bytes;
    }

    /// Calls [`Engine::enable_blob_files`](caucus_engine::Engine::enable_blob_files).
    pub fn enable_blob_files(&self) {
        self.view.engine().enable_blob_files();
    }

    /// Converts the changes into a batch with the last value of each key.
    pub fn into_batch(self) -> WriteBatch {
        let mut batch = WriteBatch::with_capacity(self.changes.len() + 1);
        batch.frees(self.freed_bytes);
        for (key, change) in self.changes {
            match change.value {
                Some(value) => batch.put(Space::State, key.bytes, value),
                None => batch.delete(Space::State, key.bytes),
            }
        }
        batch
    }
}

impl Reader for Txn {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match space {
            Space::State => Txn::get(self, key),
            Space::Log => self.view.engine().get(space, key),
        }
    }

    /// Returns a scan that includes the changes made before it began.
    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>, Error> {
        let stored = self.view.engine().scan(space, start, end, direction)?;
        if space == Space::Log {
            return Ok(stored);
        }
        let open = end.is_empty();
        if !open && start >= end {
            return Ok(stored);
        }
        Ok(Box::new(Overlaid {
            stored,
            stored_next: None,
            stored_known: false,
            changes: &self.changes,
            start: Bytes::copy_from_slice(start),
            end: (!open).then(|| Bytes::copy_from_slice(end)),
            direction,
            from: None,
        }))
    }
}

/// An engine scan merged with the buffered changes.
struct Overlaid<'a> {
    stored: Box<dyn Scan + Send + 'a>,
    stored_next: Option<(Bytes, Bytes)>,
    stored_known: bool,
    changes: &'a BufferedChanges,
    start: Bytes,
    end: Option<Bytes>,
    direction: Direction,
    /// The position in the changes: after this key, or at it following a seek.
    from: Option<Bound<Bytes>>,
}

impl Overlaid<'_> {
    fn next_change(&self) -> Option<(&Bytes, &Option<Bytes>)> {
        let start = Bound::Included(&self.start[..]);
        let end = match &self.end {
            Some(end) => Bound::Excluded(&end[..]),
            None => Bound::Unbounded,
        };
        let from = self.from.as_ref().map(|from| match from {
            Bound::Included(key) => Bound::Included(&key[..]),
            Bound::Excluded(key) => Bound::Excluded(&key[..]),
            Bound::Unbounded => Bound::Unbounded,
        });
        // A bound outside the range leaves nothing; `BTreeMap::range` would panic.
        match self.direction {
            Direction::Forward => {
                let start = from.unwrap_or(start);
                let mut rest = self.changes.range::<[u8], _>((start, Bound::Unbounded));
                let (key, change) = rest.next()?;
                let inside = self.end.as_ref().is_none_or(|end| key.bytes < end);
                inside.then_some((&key.bytes, &change.value))
            }
            Direction::Reverse => {
                let end = from.unwrap_or(end);
                let mut rest = self.changes.range::<[u8], _>((Bound::Unbounded, end));
                let (key, change) = rest.next_back()?;
                (key.bytes >= self.start).then_some((&key.bytes, &change.value))
            }
        }
    }

    fn comes_first(&self, change: &[u8], stored: &[u8]) -> bool {
        match self.direction {
            Direction::Forward => change <= stored,
            Direction::Reverse => change >= stored,
        }
    }
}

impl Scan for Overlaid<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        loop {
            if !self.stored_known {
                self.stored_next = self.stored.next()?;
                self.stored_known = true;
            }
            let change = self.next_change();
            let change = change.filter(|(key, _)| {
                let stored = self.stored_next.as_ref();
                stored.is_none_or(|(stored, _)| self.comes_first(key, stored))
            });
            let Some((key, value)) = change.map(|(key, value)| (key.clone(), value.clone())) else {
                self.stored_known = self.stored_next.is_none();
                return Ok(self.stored_next.take());
            };
            if self
                .stored_next
                .as_ref()
                .is_some_and(|(stored, _)| *stored == key)
            {
                self.stored_next = None;
                self.stored_known = false;
            }
            self.from = Some(Bound::Excluded(key.clone()));
            if let Some(value) = value {
                return Ok(Some((key, value)));
            }
        }
    }

    fn seek(&mut self, key: &[u8]) {
        self.stored.seek(key);
        self.stored_known = false;
        self.stored_next = None;
        let inside = match self.direction {
            Direction::Forward => key.max(&self.start),
            Direction::Reverse => key,
        };
        let beyond = match (&self.end, self.direction) {
            (Some(end), Direction::Reverse) => key >= &end[..],
            (None, _) | (Some(_), Direction::Forward) => false,
        };
        self.from = match (beyond, &self.end) {
            (true, Some(end)) => Some(Bound::Excluded(end.clone())),
            _ => Some(Bound::Included(Bytes::copy_from_slice(inside))),
        };
    }
}

#[cfg(test)]
#[path = "txn_tests.rs"]
mod tests;
