//! An incoming snapshot, staged under its own storage id until it is installed.

use std::sync::Arc;

use caucus_engine::{Error, keys};
use caucus_sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::places::{Places, UnusedStates};
use super::refusals::SnapshotRefusals;

/// A storage id that no replica points to yet. Dropping it before installation, as after an interrupted transfer or a
/// snapshot that openraft rejected, deletes its data.
pub(crate) struct Staged {
    /// Whether the state comes from a disputed replica.
    pub(crate) is_disputed: bool,
    unused: Arc<UnusedStates>,
    storage: keys::StorageId,
    kept: bool,
    /// The disk space that this snapshot still needs, and the sum for all snapshots of the node.
    claim_bytes: u64,
    claimed_bytes: Arc<AtomicU64>,
    pub(crate) refusals: Arc<SnapshotRefusals>,
}

impl Staged {
    pub(crate) fn new(places: &Places) -> Result<Staged, Error> {
        Ok(Staged {
            is_disputed: false,
            storage: places.allocate()?,
            unused: places.unused.clone(),
            kept: false,
            claim_bytes: 0,
            claimed_bytes: places.claimed_bytes.clone(),
            refusals: places.refusals.clone(),
        })
    }

    pub(crate) fn storage(&self) -> keys::StorageId {
        self.storage
    }

    /// Claims `bytes` of `room_bytes`. Returns whether they fit beside the claims of the node's other snapshots.
    pub(crate) fn claim(&mut self, bytes: u64, room_bytes: u64) -> bool {
        if bytes > room_bytes {
            return false;
        }
        let others = self.claimed_bytes.fetch_add(bytes, Relaxed);
        self.claim_bytes += bytes;
        let fits = others <= room_bytes - bytes;
        if !fits {
            self.release(bytes);
        }
        fits
    }

    /// Reduces the claim by bytes that the engine now counts as used.
    pub(crate) fn release(&mut self, bytes: u64) {
        let bytes = bytes.min(self.claim_bytes);
        self.claim_bytes -= bytes;
        self.claimed_bytes.fetch_sub(bytes, Relaxed);
    }

    /// Keeps the data, because a replica now points to it, or may do so after a crash.
    pub(crate) fn keep(mut self) -> keys::StorageId {
        self.kept = true;
        self.storage
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        self.release(u64::MAX);
        if !self.kept {
            self.unused.delete(self.storage);
        }
    }
}
