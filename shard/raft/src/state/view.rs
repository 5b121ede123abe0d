//! Read access to the state of one replica.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::{Direction, Engine, Error, Scan, Space, keys};
use caucus_sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// The state of one replica as written to the engine. Cheap to clone.
#[derive(Clone)]
pub struct StateView {
    engine: Arc<dyn Engine>,
    shared: Arc<StateViewShared>,
}

#[derive(Default)]
struct StateViewShared {
    /// The storage id, which changes when a snapshot is installed.
    storage: AtomicU32,
    /// The term of the last entry whose changes are in the engine.
    term: AtomicU64,
}

impl StateView {
    /// Creates a view of the state under `storage`. A host creates the views of its replicas; this is for callers that
    /// drive a state machine without a log.
    pub fn new(engine: Arc<dyn Engine>, storage: keys::StorageId) -> StateView {
        let shared = StateViewShared {
            storage: AtomicU32::new(storage),
            ..StateViewShared::default()
        };
        StateView {
            engine,
            shared: Arc::new(shared),
        }
    }

    pub(crate) fn swap(&self, storage: keys::StorageId) {
        self.shared.storage.store(storage, Ordering::Release);
    }

    /// Returns the current storage id, which is the prefix of every key. Installing a snapshot deletes the keys under
    /// the old id. A caller that reads several keys, or a key that must exist, must therefore check afterwards that the
    /// id is unchanged.
    pub fn storage(&self) -> keys::StorageId {
        self.shared.storage.load(Ordering::Acquire)
    }

    /// Returns the term of the last entry whose changes are visible to readers.
    pub(crate) fn term(&self) -> u64 {
        self.shared.term.load(Ordering::Acquire)
    }

    pub(super) fn set_term(&self, term: u64) {
        self.shared.term.store(term, Ordering::Release);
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
