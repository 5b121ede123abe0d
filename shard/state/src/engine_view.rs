//! The contents of the engine as of one apply round.
//!
//! All replicas of a node share the engine, so a snapshot that an idle replica kept would pin the garbage of all others. A
//! view therefore reads the engine itself while that shows the same state. The state machine *freezes* the view with a
//! snapshot before its next write, and the snapshot ends with the view's last reader.
//!
//! The removal of history freezes nothing, because it deletes only records below the published compacted revision.

use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use caucus_engine::{Direction, Engine, Error, Reader, Scan, Snapshot, Space};
use caucus_sync::Mutex;

/// Read access to the records of one [`ReplicaView`](crate::ReplicaView).
pub struct EngineView(Mutex<EngineViewState>);

struct EngineViewState {
    source: ViewSource,
    /// Whether a reader may have added a record of this view to the read cache.
    is_cached: bool,
}

#[derive(Clone)]
enum ViewSource {
    Live(Arc<dyn Engine>),
    Frozen(Arc<dyn Snapshot>),
}

impl EngineView {
    /// Creates a view of the engine's current contents, or of no state at all.
    pub(crate) fn new(engine: Option<Arc<dyn Engine>>) -> Arc<EngineView> {
        let unopened = || ViewSource::Frozen(Arc::new(UnopenedState));
        Arc::new(EngineView(Mutex::new(EngineViewState {
            source: engine.map_or_else(unopened, ViewSource::Live),
            is_cached: false,
        })))
    }

    #[track_caller]
    fn lock(&self) -> MutexGuard<'_, EngineViewState> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Returns a snapshot of the view's records, for a long read.
    pub fn snapshot(&self) -> Arc<dyn Snapshot> {
        match &self.lock().source {
            ViewSource::Live(engine) => engine.snapshot(),
            ViewSource::Frozen(snapshot) => snapshot.clone(),
        }
    }

    /// Runs a short read without the cost of a snapshot. The read runs again if a write may have overlapped it.
    pub fn read<T>(&self, read: impl Fn(&dyn Reader) -> T) -> T {
        let source = self.lock().source.clone();
        if let ViewSource::Live(engine) = source {
            let result = read(engine.as_ref());
            if matches!(self.lock().source, ViewSource::Live(_)) {
                return result;
            }
        }
        read(self.snapshot().as_ref())
    }

    /// Whether a record that has just been read may enter the read cache, because no later round has begun to write.
    pub(crate) fn admit_to_cache(&self) -> bool {
        let mut state = self.lock();
        let is_live = matches!(state.source, ViewSource::Live(_));
        state.is_cached |= is_live;
        is_live
    }

    /// Isolates the view from later writes. Returns whether any of its records was admitted to the read cache.
    pub(crate) fn freeze(&self) -> bool {
        let mut state = self.lock();
        if let ViewSource::Live(engine) = &state.source {
            state.source = ViewSource::Frozen(engine.snapshot());
        }
        state.is_cached
    }
}

/// The records of a replica that has applied nothing. Such a replica owns no keys, so no request reads them.
struct UnopenedState;

impl Snapshot for UnopenedState {}

impl Reader for UnopenedState {
    fn get(&self, _: Space, _: &[u8]) -> Result<Option<Bytes>, Error> {
        Err(Error::Closed)
    }

    fn scan<'a>(
        &'a self,
        _: Space,
        _: &[u8],
        _: &[u8],
        _: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>, Error> {
        Err(Error::Closed)
    }
}
