//! The leases that this router has opened in groups other than their home.

use std::collections::{BTreeSet, HashMap};
use std::sync::MutexGuard;

use caucus_ring::GroupId;
use caucus_sync::Mutex;

/// The maximum number of cached (lease, group) pairs.
const REMEMBERED_MAX: usize = 100_000;

/// A cache of the groups in which this router has opened each lease.
#[derive(Debug, Default)]
pub(crate) struct Opened {
    known: Mutex<HashMap<(u64, GroupId), AttachRevisions>>,
}

/// The grant and open revisions that an attach carries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AttachRevisions {
    pub(crate) grant: u64,
    pub(crate) open: u64,
}

impl Opened {
    fn lock(&self) -> MutexGuard<'_, HashMap<(u64, GroupId), AttachRevisions>> {
        self.known.lock().expect("the mutex is not poisoned")
    }

    pub(crate) fn get(&self, lease: u64, group: GroupId) -> Option<AttachRevisions> {
        self.lock().get(&(lease, group)).copied()
    }

    pub(crate) fn set(&self, lease: u64, group: GroupId, names: AttachRevisions) {
        let mut known = self.lock();
        if known.len() >= REMEMBERED_MAX {
            known.clear();
        }
        known.insert((lease, group), names);
    }

    pub(crate) fn forget(&self, leases: &BTreeSet<u64>) {
        self.lock().retain(|(lease, _), _| !leases.contains(lease));
    }
}
