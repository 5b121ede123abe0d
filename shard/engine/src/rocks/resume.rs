//! Recovery from a flush that failed for lack of space.
//!
//! After such a failure RocksDB rejects every write until its own retry, which runs every few seconds, succeeds. The binding
//! exposes neither that state nor its end, so the keeper probes it with an empty write. The engine reports
//! [`SpaceState::Full`](crate::SpaceState::Full) in between, and the layer above restarts its replicas afterwards.
//!
//! RocksDB never retries some failures, such as one of the write-ahead log. If writes still fail although the disk has had
//! room for a while, the engine is poisoned, which makes the node exit and reopen it.

use super::store::RocksStore;
use crate::error::Error;

/// The number of consecutive probes, one per second, that may fail while the disk has free space.
const FAILED_PROBES_MAX: u32 = 30;

/// The state of the write probe.
#[derive(Default)]
pub(super) struct WriteProbe {
    /// RocksDB's count of background errors at the last probe.
    errors_seen: u64,
    /// The number of consecutive probes that failed while the disk had free space.
    failed_with_room: u32,
}

impl WriteProbe {
    /// Probes if writes are blocked, or if a flush or compaction has failed since the last probe.
    pub(super) fn step(&mut self, store: &RocksStore) {
        let errors = store.background_errors();
        let has_new_errors = std::mem::replace(&mut self.errors_seen, errors) != errors;
        if store.is_poisoned() || !(has_new_errors || store.is_blocked()) {
            return;
        }
        let probed = store.probe();
        match probed {
            Err(error) if store.is_blocked() && store.has_room_to_resume() => {
                self.failed_with_room += 1;
                if self.failed_with_room >= FAILED_PROBES_MAX {
                    store.poison(Error::NoSpace {
                        context: format!("writes did not resume after space was freed ({error})"),
                    });
                }
            }
            Ok(()) | Err(_) => self.failed_with_room = 0,
        }
    }
}
