//! Replicas whose data cannot be trusted. The node reports them, so that the placement leader can have them rebuilt.

use std::collections::BTreeMap;
use std::sync::MutexGuard;

use caucus_engine::SpaceState;
use caucus_sync::atomic::Ordering::Relaxed;

use super::Host;
use crate::state::{CorruptionMonitor, ReadErrors};
use crate::{Group, HostError};

/// A replica that is quarantined, has stopped at corrupt data, or cannot read its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorruptReplica {
    /// The group.
    pub group: u32,
    /// The replica.
    pub replica: u64,
    /// The cause, as a message for operators.
    pub reason: String,
}

impl Host {
    pub(super) fn failed_starts(&self) -> MutexGuard<'_, BTreeMap<(u32, u64), String>> {
        self.failed_starts
            .lock()
            .expect("the mutex is not poisoned")
    }

    pub(super) fn read_errors(&self) -> MutexGuard<'_, BTreeMap<(u32, u64), ReadErrors>> {
        self.read_errors.lock().expect("the mutex is not poisoned")
    }

    /// Returns a monitor that continues the replica's record of read errors.
    pub(super) fn monitor(&self, group: u32, replica: u64) -> CorruptionMonitor {
        let mut all = self.read_errors();
        CorruptionMonitor::new(all.entry((group, replica)).or_default().clone())
    }

    /// Returns whether a read of the replica has recently failed with an I/O error.
    pub fn has_read_errors(&self, group: &Group) -> bool {
        let id = (group.id(), group.replica());
        let all = self.read_errors();
        all.get(&id).is_some_and(ReadErrors::are_recent)
    }

    /// Returns whether the last start of a replica has failed because its data is corrupt or unreadable.
    pub fn has_bad_data(&self, group: u32, replica: u64) -> bool {
        let id = (group, replica);
        let is_unreadable = self
            .read_errors()
            .get(&id)
            .is_some_and(ReadErrors::are_recent);
        is_unreadable || self.failed_starts().contains_key(&id)
    }

    /// Returns the replicas with a lasting read error. Unlike the [`Host::corrupt_replicas`], they keep running or restarting,
    /// because their data may be intact, and may be the last copy.
    ///
    /// The result is empty while disk space is low, because a new replica would not fit.
    pub fn unreadable_replicas(&self) -> Vec<CorruptReplica> {
        if self.engine.space() != SpaceState::Ok {
            return Vec::new();
        }
        let all = self.read_errors();
        let lasting = all.iter().filter_map(|(&(group, replica), errors)| {
            Some(CorruptReplica {
                group,
                replica,
                reason: errors.lasting()?,
            })
        });
        lasting.collect()
    }

    /// Returns whether any replica has failed to start since the host was opened.
    pub fn has_failed_start(&self) -> bool {
        self.has_failed_start.load(Relaxed)
    }

    /// Records the result of a start.
    pub(super) fn observe_start(&self, id: (u32, u64), started: &Result<Group, HostError>) {
        if started.is_err() {
            self.has_failed_start.store(true, Relaxed);
        }
        if let Err(HostError::Engine(error)) = started {
            self.read_errors().entry(id).or_default().record(error);
        }
        match started {
            Err(HostError::Quarantined { reason, .. }) => {
                let reason = format!("the replica is quarantined: {reason}");
                self.failed_starts().insert(id, reason)
            }
            Err(HostError::Engine(error)) if error.is_corruption() => {
                self.failed_starts().insert(id, error.to_string())
            }
            Ok(_)
            | Err(HostError::Engine(_) | HostError::Removed { .. } | HostError::Fatal { .. }) => {
                self.failed_starts().remove(&id)
            }
        };
    }

    /// Returns the replicas, by group and id, that have committed entries which their leader lacks. They may be among the
    /// [`Host::corrupt_replicas`], but must not be rebuilt.
    pub fn contradicted_replicas(&self) -> Vec<(u32, u64)> {
        self.quarantined.contradicted()
    }

    /// Returns the replicas that have stopped, or failed to start, because of their data.
    pub fn corrupt_replicas(&self) -> Vec<CorruptReplica> {
        let mut found = self.failed_starts().clone();
        for group in self.groups() {
            let id = (group.id(), group.replica());
            if group.log.stop.is_corruption() || self.quarantined.contains(id.0, id.1) {
                found.extend(group.progress().stopped.map(|reason| (id, reason)));
            }
        }
        let describe = |((group, replica), reason)| CorruptReplica {
            group,
            replica,
            reason,
        };
        found.into_iter().map(describe).collect()
    }
}
