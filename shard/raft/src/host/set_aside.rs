//! Protects replicas that may be the best copy of their group, and manages the data that they leave behind.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

use caucus_engine::{Direction, Error, Space, keys};
use caucus_metrics::BackgroundTask;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicU64, Ordering};

use super::Host;
use crate::log::synced;
use crate::state::ReplicaStorage;
use crate::{ProtectionCause, SetAsideCopy, run_blocking};

/// The sizes of the kept data that is not a [`SetAsideCopy`]. Each run measures them again.
#[derive(Default)]
pub(super) struct KeptSizes {
    contradicted: Mutex<BTreeMap<(u32, u64), u64>>,
    earlier_stores: Arc<AtomicU64>,
}

impl KeptSizes {
    fn contradicted(&self) -> MutexGuard<'_, BTreeMap<(u32, u64), u64>> {
        self.contradicted.lock().expect("the mutex is not poisoned")
    }
}

impl Host {
    /// Durably adds or removes a cause for which a replica's data is set aside instead of deleted. `id` is the group and the
    /// replica.
    pub async fn protect(
        &self,
        id: (u32, u64),
        cause: ProtectionCause,
        applies: bool,
    ) -> Result<(), Error> {
        if !applies && !self.places.retention().has_cause(id, cause) {
            return Ok(());
        }
        self.places.protect(id, cause, applies)?;
        synced(self.engine.as_ref()).await
    }

    /// Protects a removed replica whose leader reports a mismatch. Returns `false` if the replica must not be wiped yet.
    pub async fn protect_removed(&self, id: (u32, u64)) -> bool {
        let stored = self.protect(id, ProtectionCause::Dispute, true).await;
        stored
            .inspect_err(|error| BackgroundTask::NodeState.failed(error))
            .is_ok()
    }

    /// Whether a replica differs from others of its group, and may be the correct one.
    pub fn is_disputed(&self, id: (u32, u64)) -> bool {
        self.places.is_disputed(id) || self.contradicted_replicas().contains(&id)
    }

    /// Returns the term of a replica's last vote that is known to be synced. The replica need not run.
    pub fn synced_term(&self, (group, replica): (u32, u64)) -> u64 {
        let vote = self.marks.get(group, replica).and_then(|mark| mark.vote);
        vote.map_or(0, |vote| vote.term)
    }

    /// Returns the copies that are set aside, oldest first.
    pub fn set_aside_copies(&self) -> Vec<SetAsideCopy> {
        self.places.retention().copies.clone()
    }

    /// Returns the measured size of [`Host::set_aside_copies`], the contradicted replicas and the node's earlier stores.
    pub fn set_aside_bytes(&self) -> u64 {
        let copies = self.set_aside_copies();
        let copies: u64 = copies.iter().filter_map(|it| it.bytes).sum();
        let contradicted: u64 = self.kept_sizes.contradicted().values().sum();
        copies + contradicted + self.kept_sizes.earlier_stores.load(Ordering::Relaxed)
    }

    /// Returns a function that records the size of the stores that rejoins have set aside.
    pub fn earlier_stores_hook(&self) -> impl Fn(u64) + Send + use<> {
        let size = self.kept_sizes.earlier_stores.clone();
        move |bytes| size.store(bytes, Ordering::Relaxed)
    }

    /// Durably deletes the copies that are set aside.
    pub async fn discard_set_aside(&self) -> Result<(), Error> {
        for SetAsideCopy { group, replica, .. } in self.places.discard()? {
            tracing::warn!(group, replica, "discarded the data that was set aside");
        }
        synced(self.engine.as_ref()).await
    }

    /// Durably sets a stopped replica aside if it is protected, and returns whether it was.
    pub(super) async fn set_aside(&self, group: u32, replica: u64) -> Result<bool, Error> {
        let mark = self.marks.get(group, replica);
        let is_kept = self.places.set_aside((group, replica), mark)?;
        if is_kept {
            synced(self.engine.as_ref()).await?;
            tracing::warn!(group, replica, "set aside the data of a removed replica");
        }
        Ok(is_kept)
    }

    /// Returns kept data of unknown size, with the replica's ID if it is a contradicted one.
    pub(super) fn next_unmeasured(&self) -> Option<(ReplicaStorage, Option<(u32, u64)>)> {
        let copies = self.set_aside_copies();
        if let Some(copy) = copies.iter().find(|it| it.bytes.is_none()) {
            return Some((copy.storage, None));
        }
        self.contradicted_replicas()
            .into_iter()
            .filter(|id| !self.kept_sizes.contradicted().contains_key(id))
            .find_map(|id| Some((self.places.storage(id)?, Some(id))))
    }

    /// Records the size of kept data. The engine's estimates omit blob files, so the records are read once.
    pub(super) async fn measure(
        self: Arc<Self>,
        storage: ReplicaStorage,
        contradicted: Option<(u32, u64)>,
    ) {
        let host = self.clone();
        let work = move || {
            let mut bytes = 0;
            for (space, id) in [(Space::State, storage.state), (Space::Log, storage.log)] {
                match host.add_size(space, id, &mut bytes) {
                    // A corrupt copy counts up to the damage.
                    Err(error) if error.is_corruption() => {}
                    counted => counted?,
                }
            }
            if let Some(id) = contradicted {
                host.kept_sizes.contradicted().insert(id, bytes);
                return Ok(());
            }
            host.places.record_size(storage, bytes)
        };
        let measured = run_blocking(self.engine.as_ref(), work).await;
        if let Err(error) = measured.unwrap_or(Err(Error::Closed)) {
            BackgroundTask::NodeState.retries(format_args!("size of the data set aside: {error}"));
        }
    }

    fn add_size(&self, space: Space, id: keys::StorageId, bytes: &mut u64) -> Result<(), Error> {
        let range = keys::prefix_range(id);
        let mut scan = self
            .engine
            .scan(space, &range.start, &range.end, Direction::Forward)?;
        while let Some((key, value)) = scan.next()? {
            if self.shutdown.is_cancelled() {
                return Err(Error::Closed);
            }
            *bytes += (key.len() + value.len()) as u64;
        }
        Ok(())
    }
}
