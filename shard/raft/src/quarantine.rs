//! Quarantine of replicas that must not take part in their group.
//!
//! The synced marks detect most lost log tails when a replica starts (`log::mark`), but they lag by a second. A loss within
//! that second is detected on contact with the leader, because a heartbeat names the last entry that the replica
//! acknowledged to that leader. A replica that lacks the entry stops. It is not backfilled: it may have forgotten
//! promises, and a quorum that includes it could lack acknowledged writes. Its mark is raised to the missing entry, so
//! that it stays stopped after a restart.
//!
//! A replica whose state differs from that of a quorum is quarantined in the same way, with the mark [`crate::log::DIVERGED`].
//!
//! A replica whose committed log a leader contradicts (`log::committed`) gets the mark [`CONTRADICTED`]. Unlike the others,
//! this replica is intact, and may hold the only copy of acknowledged writes. Its node never deletes it.

use std::collections::BTreeMap;
use std::sync::MutexGuard;

use caucus_sync::Mutex;

use crate::log::{CONTRADICTED, Marks};
use crate::wire::LogId;

/// The quarantined replicas of a node.
#[derive(Debug)]
pub(crate) struct Quarantine(Mutex<BTreeMap<(u32, u64), Option<LogId>>>);

impl Quarantine {
    /// Starts with the contradicted replicas, which need protection even if nothing tries to start them.
    pub(crate) fn open(marks: &Marks) -> Quarantine {
        let marks = marks.all().into_iter();
        let kept = marks.filter(|mark| mark.last == Some(CONTRADICTED));
        let kept = kept.map(|mark| ((mark.group, mark.replica), mark.last));
        Quarantine(Mutex::new(kept.collect()))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u32, u64), Option<LogId>>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Quarantines a replica. `missing` is the lost entry, if known. Returns false if the replica was already
    /// quarantined. No later cause replaces a contradiction, because the replica would then be rebuilt.
    pub(crate) fn note(&self, group: u32, replica: u64, missing: Option<LogId>) -> bool {
        let (mut all, id) = (self.lock(), (group, replica));
        all.get(&id) != Some(&Some(CONTRADICTED)) && all.insert(id, missing).is_none()
    }

    /// Returns the replicas with the mark [`CONTRADICTED`].
    pub(crate) fn contradicted(&self) -> Vec<(u32, u64)> {
        let all = self.lock();
        let found = all.iter().filter(|(_, mark)| **mark == Some(CONTRADICTED));
        found.map(|(id, _)| *id).collect()
    }

    /// Returns the lost entry for which a replica was quarantined, if any.
    pub(crate) fn missing(&self, group: u32, replica: u64) -> Option<LogId> {
        self.lock().get(&(group, replica)).copied().flatten()
    }

    pub(crate) fn contains(&self, group: u32, replica: u64) -> bool {
        self.lock().contains_key(&(group, replica))
    }

    pub(crate) fn forget(&self, group: u32, replica: u64) {
        self.lock().remove(&(group, replica));
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }
}
