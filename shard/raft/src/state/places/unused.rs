//! The deletion of states that no replica points to. A full disk rejects deletions too, so they are retried.

use std::sync::{Arc, MutexGuard};

use caucus_engine::{Engine, Space, WriteBatch, keys};
use caucus_metrics::BackgroundTask;
use caucus_sync::Mutex;

/// The unfinished snapshots and replaced states of a node.
pub(crate) struct UnusedStates {
    engine: Arc<dyn Engine>,
    /// The failed deletions. An engine that rejects writes allocates no more ids, which bounds the list.
    pending: Mutex<Vec<keys::StorageId>>,
}

impl UnusedStates {
    pub(super) fn new(engine: Arc<dyn Engine>) -> UnusedStates {
        let pending = Mutex::new(Vec::new());
        UnusedStates { engine, pending }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<keys::StorageId>> {
        self.pending.lock().expect("the mutex is not poisoned")
    }

    /// Deletes a state now, or in a later [`UnusedStates::retry`].
    pub(crate) fn delete(&self, storage: keys::StorageId) {
        let mut batch = WriteBatch::new();
        batch.delete_range(Space::State, keys::prefix_range(storage));
        if let Err(error) = self.engine.write(batch.essential()) {
            BackgroundTask::Storage.retries(format_args!("cannot delete an unused state: {error}"));
            self.lock().push(storage);
        }
    }

    /// Repeats the failed deletions.
    pub(crate) fn retry(&self) {
        let pending = std::mem::take(&mut *self.lock());
        for storage in pending {
            self.delete(storage);
        }
    }
}
