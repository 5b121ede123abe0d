//! Buffered changes to the state of one replica.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::collections::btree_map::{Entry, Range};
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

/// A key in bytewise order, with its first 16 bytes inline, which decide most comparisons.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// The first 16 bytes, padded with zeros.
    first: u128,
    bytes: Bytes,
}

impl From<Bytes> for Key {
    fn from(bytes: Bytes) -> Key {
        let first = bytes.first_chunk::<16>().copied().unwrap_or_else(|| {
            let mut padded = [0_u8; 16];
            padded[..bytes.len()].copy_from_slice(&bytes);
            padded
        });
        Key {
            first: u128::from_be_bytes(first),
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

    /// Calls [`Engine::compress_blob_files`](caucus_engine::Engine::compress_blob_files).
    pub fn compress_blob_files(&self) {
        self.view.engine().compress_blob_files();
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

    fn multi_get(&self, space: Space, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        let mut values = self.view.engine().multi_get(space, keys)?;
        for (key, value) in keys.iter().zip(&mut values) {
            if space == Space::State
                && let Some(changed) = self.changes.get(&key[..])
            {
                value.clone_from(&changed.value);
            }
        }
        Ok(values)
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
        if !end.is_empty() && start >= end {
            return Ok(stored);
        }
        let mut scan = Overlaid {
            stored,
            stored_next: None,
            changes: &self.changes,
            rest: Range::default(),
            start: Bytes::copy_from_slice(start),
            end: (!end.is_empty()).then(|| Bytes::copy_from_slice(end)),
            direction,
        };
        scan.rest = scan.changes_between(start, scan.end_bound());
        Ok(Box::new(scan))
    }
}

/// An engine scan merged with the buffered changes.
struct Overlaid<'a> {
    stored: Box<dyn Scan + Send + 'a>,
    /// The next result of `stored`, if it has been read.
    stored_next: Option<Option<(Bytes, Bytes)>>,
    changes: &'a BufferedChanges,
    /// The changes that the scan has not passed yet.
    rest: Range<'a, Key, BufferedChange>,
    start: Bytes,
    end: Option<Bytes>,
    direction: Direction,
}

impl<'a> Overlaid<'a> {
    fn end_bound(&self) -> Bound<&[u8]> {
        self.end
            .as_deref()
            .map_or(Bound::Unbounded, Bound::Excluded)
    }

    fn changes_between(&self, start: &[u8], end: Bound<&[u8]>) -> Range<'a, Key, BufferedChange> {
        match end {
            // `BTreeMap::range` would panic.
            Bound::Included(end) | Bound::Excluded(end) if end < start => Range::default(),
            _ => self.changes.range::<[u8], _>((Bound::Included(start), end)),
        }
    }
}

impl Scan for Overlaid<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        loop {
            let stored = match self.stored_next.take() {
                Some(stored) => stored,
                None => self.stored.next()?,
            };
            let stored_key = stored.as_ref().map(|(key, _)| key);
            let mut rest = self.rest.clone();
            let change = match self.direction {
                Direction::Forward => rest.next(),
                Direction::Reverse => rest.next_back(),
            };
            let comes_first = |key: &Bytes, stored: &Bytes| match self.direction {
                Direction::Forward => key <= stored,
                Direction::Reverse => key >= stored,
            };
            let change =
                change.filter(|(key, _)| stored_key.is_none_or(|it| comes_first(&key.bytes, it)));
            let Some((key, change)) = change else {
                self.stored_next = stored.is_none().then_some(None);
                return Ok(stored);
            };
            self.rest = rest;
            if stored_key != Some(&key.bytes) {
                self.stored_next = Some(stored);
            }
            if let Some(value) = &change.value {
                return Ok(Some((key.bytes.clone(), value.clone())));
            }
        }
    }

    fn seek(&mut self, key: &[u8]) {
        self.stored.seek(key);
        self.stored_next = None;
        let is_before_end = self.end.as_deref().is_none_or(|end| key < end);
        self.rest = match self.direction {
            Direction::Forward => self.changes_between(key.max(&self.start), self.end_bound()),
            Direction::Reverse if is_before_end => {
                self.changes_between(&self.start, Bound::Included(key))
            }
            Direction::Reverse => self.changes_between(&self.start, self.end_bound()),
        };
    }
}

#[cfg(test)]
#[path = "txn_tests.rs"]
mod tests;
