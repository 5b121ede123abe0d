//! The storage ids of this node's replicas.
//!
//! A storage id is never reused. A replica's pointer record holds the ids of its log and its state. A snapshot is
//! received under a new id and installed with one pointer write. Unreferenced ids are removed when the node starts.

mod retention;
mod unused;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::{Direction, Engine, Error, Reader, Space, WriteBatch, keys};
use caucus_sync::atomic::AtomicU64;
use caucus_sync::{ArcSwap, Mutex};
use prost::Message;

pub(crate) use self::retention::RetentionRecord;
pub use self::retention::{ProtectionCause, SetAsideCopy};
pub(crate) use self::unused::UnusedStates;
use super::refusals::SnapshotRefusals;

/// The [`keys::node`] record of the next storage id.
const NEXT_STORAGE: u8 = keys::NodeRecordId::NextStorage as u8;

/// The storage ids of one replica's log and state.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct ReplicaStorage {
    #[prost(uint32, tag = "1")]
    pub(crate) log: keys::StorageId,
    #[prost(uint32, tag = "2")]
    pub(crate) state: keys::StorageId,
}

impl ReplicaStorage {
    /// Reads the pointer records of all replicas. `invalid` returns the error for a record that cannot be decoded.
    pub(crate) fn list(
        store: &(impl Reader + ?Sized),
        invalid: fn() -> Error,
    ) -> Result<BTreeMap<(u32, u64), ReplicaStorage>, Error> {
        let range = keys::kind_range(keys::NODE_STORAGE, keys::node_kind::POINTER);
        let mut scan = store.scan(Space::State, &range.start, &range.end, Direction::Forward)?;
        let mut places = BTreeMap::new();
        while let Some((key, value)) = scan.next()? {
            let (group, replica) = keys::parse_pointer(&key).ok_or_else(invalid)?;
            let place = ReplicaStorage::decode(value).map_err(|_| invalid())?;
            places.insert((group as u32, replica), place);
        }
        Ok(places)
    }
}

/// The storage ids of a node.
pub(crate) struct Places {
    engine: Arc<dyn Engine>,
    inner: Mutex<Inner>,
    /// Replaced only while `inner` is locked.
    retention: ArcSwap<RetentionRecord>,
    pub(crate) unused: Arc<UnusedStates>,
    /// The disk space that incoming snapshots have claimed, and not yet written.
    pub(crate) claimed_bytes: Arc<AtomicU64>,
    pub(crate) refusals: Arc<SnapshotRefusals>,
}

struct Inner {
    next: keys::StorageId,
    places: BTreeMap<(u32, u64), ReplicaStorage>,
    /// The states that are set aside, but serve reads until their snapshot is installed.
    still_read: BTreeSet<keys::StorageId>,
}

impl Places {
    pub(crate) fn open(engine: Arc<dyn Engine>) -> Result<Places, Error> {
        let next = match engine.get(Space::State, &keys::node(NEXT_STORAGE))? {
            Some(bytes) => u32::from_be_bytes(bytes[..].try_into().map_err(|_| corrupt())?),
            None => 1,
        };
        let places = ReplicaStorage::list(engine.as_ref(), corrupt)?;
        let this = Places {
            retention: ArcSwap::from_pointee(RetentionRecord::load(engine.as_ref())?),
            unused: Arc::new(UnusedStates::new(engine.clone())),
            claimed_bytes: Arc::new(AtomicU64::new(0)),
            refusals: Arc::default(),
            engine,
            inner: Mutex::new(Inner {
                next,
                places,
                still_read: BTreeSet::new(),
            }),
        };
        match this.sweep() {
            // A compaction that has reached a corrupt block fails all writes. The node must still start, to be repaired.
            Err(error) if error.is_corruption() => Ok(this),
            swept => swept.map(|()| this),
        }
    }

    /// Removes unreferenced storage, such as unfinished snapshots and replaced states.
    fn sweep(&self) -> Result<(), Error> {
        let inner = self.lock();
        let (next, retention) = (inner.next, self.retention());
        let set_aside = retention.copies.iter().map(|copy| &copy.storage);
        let places = inner.places.values().chain(set_aside);
        let used = BTreeSet::from_iter(places.flat_map(|place| [place.log, place.state]));
        let mut batch = WriteBatch::new();
        let mut from = 1;
        for id in used.into_iter().chain([next]) {
            if from < id {
                for space in Space::ALL {
                    let start = keys::prefix_range(from).start;
                    let end = keys::prefix_range(id).start;
                    batch.delete_range(space, start..end);
                }
            }
            from = id + 1;
        }
        self.engine.write(batch.essential())
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Inner> {
        self.inner.lock().expect("the mutex is not poisoned")
    }

    /// Returns the storage ids of a replica, allocating them if it has none.
    pub(crate) fn of(&self, group: u32, replica: u64) -> Result<ReplicaStorage, Error> {
        if let Some(place) = self.lock().places.get(&(group, replica)) {
            return Ok(*place);
        }
        let place = ReplicaStorage {
            log: self.allocate()?,
            state: self.allocate()?,
        };
        self.point(group, replica, place)?;
        Ok(place)
    }

    /// Allocates a new storage id.
    pub(crate) fn allocate(&self) -> Result<keys::StorageId, Error> {
        let mut inner = self.lock();
        let id = inner.next;
        let next = id.checked_add(1).ok_or_else(corrupt)?;
        let mut batch = WriteBatch::new();
        batch.put(
            Space::State,
            keys::node(NEXT_STORAGE),
            Bytes::copy_from_slice(&next.to_be_bytes()),
        );
        self.engine.write(batch.essential())?;
        inner.next = next;
        Ok(id)
    }

    /// Writes a replica's pointer record.
    pub(crate) fn point(&self, group: u32, replica: u64, to: ReplicaStorage) -> Result<(), Error> {
        let (mut batch, key) = (WriteBatch::new(), keys::pointer(u64::from(group), replica));
        batch.put(Space::State, key, to.encode_to_vec());
        self.engine.write(batch.essential())?;
        self.lock().places.insert((group, replica), to);
        Ok(())
    }

    /// Returns whether the replica was removed from this node.
    pub(crate) fn was_wiped(&self, group: u32, replica: u64) -> Result<bool, Error> {
        let key = keys::wiped(u64::from(group), replica);
        Ok(self.engine.get(Space::State, &key)?.is_some())
    }

    /// Removes a replica and all its data. A tombstone remains, because a replica that has voted must not be recreated
    /// without its votes.
    pub(crate) fn wipe(&self, group: u32, replica: u64) -> Result<(), Error> {
        let Some(place) = self.storage((group, replica)) else {
            return Ok(());
        };
        let mut batch = removal(group, replica);
        batch.delete_range(Space::Log, keys::prefix_range(place.log));
        batch.delete_range(Space::State, keys::prefix_range(place.state));
        self.engine.write(batch.essential())?;
        self.lock().places.remove(&(group, replica));
        Ok(())
    }

    /// Returns all replicas that have storage on this node.
    pub(crate) fn replicas(&self) -> Vec<(u32, u64)> {
        self.lock().places.keys().copied().collect()
    }
}

/// Returns the batch that replaces a replica's pointer with its tombstone.
fn removal(group: u32, replica: u64) -> WriteBatch {
    let (mut batch, group) = (WriteBatch::new(), u64::from(group));
    batch.delete(Space::State, keys::pointer(group, replica));
    batch.put(Space::State, keys::wiped(group, replica), Bytes::new());
    batch
}

fn corrupt() -> Error {
    Error::Corruption {
        context: "invalid record of the node's storage ids".to_owned(),
    }
}
