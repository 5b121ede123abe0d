//! The data that a node must not delete (router/protocols/group-recovery.md, "Data that is set aside").
//!
//! One record lists the protected replicas and the copies that are set aside. A copy keeps its storage ids, so no data
//! moves, and the record changes in the same batch as the replica's pointer.

use std::sync::Arc;

use caucus_engine::{Error, Reader, Space, WriteBatch, keys};
use prost::Message;

use super::{Inner, Places, ReplicaStorage, corrupt, removal};
use crate::log::Mark;

/// The [`keys::node`] record of the [`RetentionRecord`].
const RETENTION: u8 = keys::NodeRecordId::Retention as u8;

/// The reason why a replica may be the best copy of its group. The values are persisted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProtectionCause {
    /// A group recovery continues from another replica.
    Recovery = 1,
    /// The replicas of the group differ, and no quorum agrees.
    Dispute = 2,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct ProtectedReplica {
    #[prost(uint32, tag = "1")]
    group: u32,
    #[prost(uint64, tag = "2")]
    replica: u64,
    #[prost(uint32, tag = "3")]
    cause: u32,
}

impl ProtectedReplica {
    fn new((group, replica): (u32, u64), cause: ProtectionCause) -> ProtectedReplica {
        ProtectedReplica {
            group,
            replica,
            cause: cause as u32,
        }
    }
}

/// The data of a replica that only an operator can delete.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SetAsideCopy {
    /// The group.
    #[prost(uint32, tag = "1")]
    pub group: u32,
    /// The replica.
    #[prost(uint64, tag = "2")]
    pub replica: u64,
    /// The size of the records before the engine's compression, once it is measured.
    #[prost(uint64, optional, tag = "3")]
    pub bytes: Option<u64>,
    #[prost(message, required, tag = "4")]
    pub(crate) storage: ReplicaStorage,
    #[prost(message, optional, tag = "5")]
    pub(crate) mark: Option<Mark>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct RetentionRecord {
    #[prost(message, repeated, tag = "1")]
    protected: Vec<ProtectedReplica>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) copies: Vec<SetAsideCopy>,
}

impl RetentionRecord {
    pub(crate) fn load(store: &(impl Reader + ?Sized)) -> Result<RetentionRecord, Error> {
        let stored = store.get(Space::State, &keys::node(RETENTION))?;
        RetentionRecord::decode(stored.unwrap_or_default()).map_err(|_| corrupt())
    }

    pub(crate) fn protects(&self, id: (u32, u64)) -> bool {
        self.protected.iter().any(|it| (it.group, it.replica) == id)
    }

    pub(crate) fn has_cause(&self, id: (u32, u64), cause: ProtectionCause) -> bool {
        self.protected.contains(&ProtectedReplica::new(id, cause))
    }

    fn add(&mut self, (group, replica): (u32, u64), storage: ReplicaStorage, mark: Option<Mark>) {
        self.copies.push(SetAsideCopy {
            group,
            replica,
            bytes: None,
            storage,
            mark,
        });
    }
}

impl Places {
    /// Returns the current record. The call never waits for the disk.
    pub(crate) fn retention(&self) -> Arc<RetentionRecord> {
        self.retention.load_full()
    }

    pub(crate) fn storage(&self, id: (u32, u64)) -> Option<ReplicaStorage> {
        self.lock().places.get(&id).copied()
    }

    pub(crate) fn is_disputed(&self, id: (u32, u64)) -> bool {
        self.retention().has_cause(id, ProtectionCause::Dispute)
    }

    /// Writes `batch` together with a change of the record. Writes nothing if the record stays the same.
    fn change_retention(
        &self,
        _locked: &Inner,
        mut batch: WriteBatch,
        change: impl FnOnce(&mut RetentionRecord),
    ) -> Result<(), Error> {
        let before = self.retention();
        let mut record = RetentionRecord::clone(&before);
        change(&mut record);
        if record != *before {
            batch.put(Space::State, keys::node(RETENTION), record.encode_to_vec());
            self.engine.write(batch.essential())?;
            self.retention.store(Arc::new(record));
        }
        Ok(())
    }

    /// Adds or removes one cause for the protection of a stored replica.
    pub(crate) fn protect(
        &self,
        id: (u32, u64),
        cause: ProtectionCause,
        applies: bool,
    ) -> Result<(), Error> {
        let (inner, entry) = (self.lock(), ProtectedReplica::new(id, cause));
        self.change_retention(&inner, WriteBatch::new(), |record| {
            record.protected.retain(|it| *it != entry);
            if applies && inner.places.contains_key(&id) {
                record.protected.push(entry);
            }
        })
    }

    /// Removes a protected replica, and keeps its data. Returns `false`, and changes nothing, for any other replica.
    pub(crate) fn set_aside(&self, id: (u32, u64), mark: Option<Mark>) -> Result<bool, Error> {
        let mut inner = self.lock();
        let storage = inner.places.get(&id).copied();
        let Some(storage) = storage.filter(|_| self.retention().protects(id)) else {
            return Ok(false);
        };
        self.change_retention(&inner, removal(id.0, id.1), |record| {
            record.protected.retain(|it| (it.group, it.replica) != id);
            record.add(id, storage, mark);
        })?;
        inner.places.remove(&id);
        Ok(true)
    }

    /// Points a replica to a snapshot. The state `old` of a protected replica is set aside, but only once, because any later
    /// state is a copy of a leader's.
    pub(crate) fn replace_state(
        &self,
        id: (u32, u64),
        old: keys::StorageId,
        to: ReplicaStorage,
    ) -> Result<(), Error> {
        let record = self.retention();
        if !record.protects(id) || record.copies.iter().any(|it| (it.group, it.replica) == id) {
            return self.point(id.0, id.1, to);
        }
        let (mut inner, mut batch) = (self.lock(), WriteBatch::new());
        let key = keys::pointer(u64::from(id.0), id.1);
        batch.put(Space::State, key, to.encode_to_vec());
        // The log stays with the replica, and the id of a state has no log records.
        let storage = ReplicaStorage {
            log: old,
            state: old,
        };
        self.change_retention(&inner, batch, |record| record.add(id, storage, None))?;
        inner.places.insert(id, to);
        inner.still_read.insert(old);
        Ok(())
    }

    /// Deletes a replaced state that has no readers any more, unless it is set aside.
    pub(crate) fn release_state(&self, old: keys::StorageId) {
        let is_set_aside = self.lock().still_read.remove(&old);
        if !is_set_aside {
            self.unused.delete(old);
        }
    }

    pub(crate) fn record_size(&self, storage: ReplicaStorage, bytes: u64) -> Result<(), Error> {
        self.change_retention(&self.lock(), WriteBatch::new(), |record| {
            if let Some(copy) = record.copies.iter_mut().find(|it| it.storage == storage) {
                copy.bytes = Some(bytes);
            }
        })
    }

    /// Deletes the copies that are set aside, and returns them. `release_state` deletes a state that still has readers.
    pub(crate) fn discard(&self) -> Result<Vec<SetAsideCopy>, Error> {
        let (mut inner, mut batch) = (self.lock(), WriteBatch::new());
        let discarded = self.retention().copies.clone();
        for copy in &discarded {
            if inner.still_read.contains(&copy.storage.state) {
                continue;
            }
            batch.delete_range(Space::Log, keys::prefix_range(copy.storage.log));
            batch.delete_range(Space::State, keys::prefix_range(copy.storage.state));
        }
        self.change_retention(&inner, batch, |record| record.copies.clear())?;
        inner.still_read.clear();
        Ok(discarded)
    }
}
