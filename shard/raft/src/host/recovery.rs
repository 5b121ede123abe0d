//! Replicas that have stopped: their restart, and the failures that need a new process.
//!
//! A write that fails for lack of space stops its replica, because later writes would follow a hole. Nothing of the failed
//! write is in the engine, so the stored replica is what a crash at that moment would have left. The replica is therefore
//! restarted from the engine, as after a crash, once the engine accepts writes again. The same holds after a panic
//! or an I/O error:
//!
//! ```text
//!   stopped ─▶ the engine has room ─▶ restart_due ─▶ release: no more writes, sync ─▶ the owner calls start
//! ```

use caucus_engine::SpaceState;
use caucus_sync::atomic::{AtomicU32, Ordering};
use tokio::sync::Notify;

use super::Host;
use crate::Group;
use crate::log::synced;

/// The number of restart announcements, one per second, after which no owner is assumed to restart the replica.
const ANNOUNCEMENTS_MAX: u32 = 60;

#[derive(Default)]
pub(super) struct Recovery {
    due: Notify,
    /// Announcements since the last restart.
    unanswered: AtomicU32,
}

impl Host {
    /// The replicas, by group and id, that stopped for lack of disk space or at a panic or an I/O error, and can run again.
    pub fn restartable(&self) -> Vec<(u32, u64)> {
        let groups = self.lock();
        let stopped = groups.iter().filter(|(_, it)| self.awaits_restart(it));
        let has_room = |_: &(u32, u64)| self.engine.space() != SpaceState::Full;
        stopped.map(|(id, _)| *id).filter(has_room).collect()
    }

    fn awaits_restart(&self, group: &Group) -> bool {
        let is_quarantined = || self.quarantined.contains(group.id(), group.replica());
        group.log.stop.awaits_space() || (group.log.stop.is_restart_due() && !is_quarantined())
    }

    /// Completes within a second while [`Host::restartable`] is not empty.
    pub async fn restart_due(&self) {
        self.recovery.due.notified().await;
    }

    /// Prepares a replica of [`Host::restartable`] for another [`Host::start`]. Returns `false` if it must not start.
    pub async fn release(&self, group: u32, replica: u64) -> bool {
        let Some(stopped) = self.group(group, replica) else {
            return false;
        };
        // Any error here is the one that stopped the replica.
        let _ = stopped.raft().shutdown().await;
        stopped.log.give_up().await;
        // Opening a log assumes that everything in the engine is durable.
        if synced(self.engine.as_ref()).await.is_err() {
            return false;
        }
        self.end(group, replica).await;
        self.recovery.unanswered.store(0, Ordering::Relaxed);
        tracing::info!(group, replica, "restarting a stopped replica");
        true
    }

    /// The reason to restart the whole node, if there is one: a replica hangs, or all replicas have stopped, so the engine has
    /// failed.
    ///
    /// A full disk, corruption, a quarantine and read errors are no such reason. A new process would repair none of them, and
    /// a running node reports them.
    pub fn failure(&self) -> Option<String> {
        let groups = self.lock();
        let reason = |group: &Group| group.progress().stopped;
        if let Some(hung) = groups.values().find(|it| it.log.stalls.is_core_lost()) {
            return Some(format!("the replica of group {} hangs", hung.id()));
        }
        if self.recovery.unanswered.load(Ordering::Relaxed) > ANNOUNCEMENTS_MAX {
            let mut waiting = groups.values().filter(|it| self.awaits_restart(it));
            return waiting.find_map(reason);
        }
        let failed = |group: &Group| {
            let stop = &group.log.stop;
            let is_corrupt =
                stop.is_corruption() || self.quarantined.contains(group.id(), group.replica());
            let is_unreadable = stop.may_restart() && self.has_read_errors(group);
            reason(group).filter(|_| !stop.awaits_space() && !is_corrupt && !is_unreadable)
        };
        let reasons: Option<Vec<String>> = groups.values().map(failed).collect();
        reasons?.into_iter().next()
    }

    /// Notifies the owner of restartable replicas. Runs once per second.
    pub(super) fn announce_restarts(&self) {
        if self.restartable().is_empty() {
            self.recovery.unanswered.store(0, Ordering::Relaxed);
        } else {
            self.recovery.unanswered.fetch_add(1, Ordering::Relaxed);
            self.recovery.due.notify_waiters();
        }
    }
}
