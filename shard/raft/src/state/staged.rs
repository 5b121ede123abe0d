//! An incoming snapshot, staged under its own storage id until it is installed.

use std::sync::Arc;

use caucus_engine::{Error, keys};

use super::places::{Places, UnusedStates};

/// A storage id that no replica points to yet. Dropping it before installation, as after an interrupted transfer or a
/// snapshot that openraft rejected, deletes its data.
pub(crate) struct Staged {
    /// Whether the state comes from a disputed replica.
    pub(crate) is_disputed: bool,
    unused: Arc<UnusedStates>,
    storage: keys::StorageId,
    kept: bool,
}

impl Staged {
    pub(crate) fn new(places: &Places) -> Result<Staged, Error> {
        Ok(Staged {
            is_disputed: false,
            storage: places.allocate()?,
            unused: places.unused.clone(),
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
        if !self.kept {
            self.unused.delete(self.storage);
        }
    }
}
