//! An incoming snapshot, staged under its own storage id until it is installed.

use std::sync::Arc;

use caucus_engine::{Engine, Error, Space, WriteBatch, keys};

use super::Places;

/// A storage id that no replica points to yet. Dropping it before installation, as after an interrupted transfer or a
/// snapshot that openraft rejected, deletes its data.
pub(crate) struct Staged {
    /// Whether the state comes from a disputed replica.
    pub(crate) is_disputed: bool,
    engine: Arc<dyn Engine>,
    storage: keys::StorageId,
    kept: bool,
}

impl Staged {
    pub(crate) fn new(engine: Arc<dyn Engine>, places: &Places) -> Result<Staged, Error> {
        Ok(Staged {
            is_disputed: false,
            storage: places.allocate()?,
            engine,
            kept: false,
        })
    }

    pub(crate) fn storage(&self) -> keys::StorageId {
        self.storage
    }

    /// Keeps the data, because a replica now points to it, or may do so after a crash.
    pub(crate) fn keep(mut self) -> keys::StorageId {
        self.kept = true;
        self.storage
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if self.kept {
            return;
        }
        let mut batch = WriteBatch::new();
        batch.delete_range(Space::State, keys::prefix_range(self.storage));
        if let Err(error) = self.engine.write(batch.essential()) {
            // The sweep at the next start removes it.
            tracing::warn!(%error, "failed to remove an unfinished snapshot");
        }
    }
}
