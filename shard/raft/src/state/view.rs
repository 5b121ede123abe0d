//! Read access to the state of one replica.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::{Direction, Engine, Error, Scan, Space, keys};
use caucus_sync::PublishedU64;

/// The state of one replica as written to the engine. Cheap to clone.
#[derive(Clone)]
pub struct StateView {
    engine: Arc<dyn Engine>,
    shared: Arc<StateViewShared>,
}

#[derive(Default)]
struct StateViewShared {
    /// The storage id, which changes when a snapshot is installed.
    storage: PublishedU64,
    /// The term of the last entry whose changes are in the engine.
    term: PublishedU64,
}

impl StateView {
    /// Creates a view of the state under `storage`. A host creates the views of its replicas; this is for callers that
    /// drive a state machine without a log.
    pub fn new(engine: Arc<dyn Engine>, storage: keys::StorageId) -> StateView {
        let shared = StateViewShared::default();
        shared.storage.set(storage.into());
        StateView {
            engine,
            shared: Arc::new(shared),
        }
    }

    pub(crate) fn swap(&self, storage: keys::StorageId) {
        self.shared.storage.set(storage.into());
    }

    /// Returns the current storage id, which is the prefix of every key. Installing a snapshot deletes the keys under
    /// the old id. A caller that reads several keys, or a key that must exist, must therefore check afterwards that the
    /// id is unchanged.
    pub fn storage(&self) -> keys::StorageId {
        self.shared.storage.get() as keys::StorageId
    }

    /// Returns the term of the last entry whose changes are visible to readers.
    pub(crate) fn term(&self) -> u64 {
        self.shared.term.get()
    }

    pub(super) fn set_term(&self, term: u64) {
        self.shared.term.set(term);
    }

    /// Returns the underlying engine.
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// Returns the value of a state key.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.engine.get(Space::State, key)
    }

    /// Scans a range in ascending order.
    pub fn scan<'a>(&'a self, range: &Range<Bytes>) -> Result<Box<dyn Scan + Send + 'a>, Error> {
        self.engine
            .scan(Space::State, &range.start, &range.end, Direction::Forward)
    }
}
