//! The index from the ID of an idempotency record to its chunk.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};

use bytes::Buf;
use caucus_engine::{Error, Reader, Space, keys};
use caucus_raft::Txn;
use caucus_sync::Mutex;

use super::chunk::ChunkPlace;
use super::{IdempotencyId, is_indexed};
use crate::record::corrupt;

/// The size of a timestamp and a chunk number.
const PLACE_BYTES: usize = 12;

/// The index of one replica. Only the entries of legacy records are in memory, where clones share them.
#[derive(Clone, Default)]
pub(crate) struct IdempotencyIndex(Arc<Mutex<HashMap<IdempotencyId, u64>>>);

impl IdempotencyIndex {
    #[track_caller]
    pub(super) fn in_memory(&self) -> MutexGuard<'_, HashMap<IdempotencyId, u64>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Returns the place of a stored record, which may have expired.
    pub(crate) fn get(
        &self,
        reader: &dyn Reader,
        storage: keys::StorageId,
        id: IdempotencyId,
    ) -> Result<Option<ChunkPlace>, Error> {
        if let Some(&time) = self.in_memory().get(&id) {
            return Ok(Some(ChunkPlace { time, suffix: id }));
        }
        let Some(mut stored) =
            reader.get(Space::State, &keys::idempotency_index(storage, id.0, id.1))?
        else {
            return Ok(None);
        };
        if stored.len() != PLACE_BYTES {
            return Err(corrupt("the index of an idempotency record"));
        }
        let (time, suffix) = (stored.get_u64(), (0, stored.get_u32().into()));
        Ok(Some(ChunkPlace { time, suffix }))
    }

    /// Returns those of the IDs that have no record.
    pub(super) fn absent(
        &self,
        txn: &Txn,
        mut ids: Vec<IdempotencyId>,
    ) -> Result<Vec<IdempotencyId>, Error> {
        ids.sort_unstable();
        let key = |id: &IdempotencyId| keys::idempotency_index(txn.storage(), id.0, id.1);
        let stored = txn.multi_get(Space::State, &Vec::from_iter(ids.iter().map(key)))?;
        let (mut stored, in_memory) = (stored.into_iter(), self.in_memory());
        ids.retain(|id| stored.next() == Some(None) && !in_memory.contains_key(id));
        Ok(ids)
    }

    pub(super) fn insert(&self, txn: &mut Txn, id: IdempotencyId, place: ChunkPlace) {
        let (time, number) = (place.time, place.suffix.1 as u32);
        if is_indexed(time) {
            let key = keys::idempotency_index(txn.storage(), id.0, id.1);
            txn.put(
                key,
                [&time.to_be_bytes()[..], &number.to_be_bytes()[..]].concat(),
            );
        } else {
            self.in_memory().insert(id, time);
        }
    }

    pub(super) fn remove(&self, txn: &mut Txn, id: IdempotencyId, time: u64) {
        if is_indexed(time) {
            return txn.delete(keys::idempotency_index(txn.storage(), id.0, id.1));
        }
        let mut entries = self.in_memory();
        entries.remove(&id);
        if entries.is_empty() {
            entries.shrink_to_fit();
        }
    }
}
