//! The fan-out of a group's events to its watches: their buffers, and the commands of the task that feeds them. `watch`
//! contains that task and all network requests.

mod backlog;
pub(crate) mod command;
pub(crate) mod event;
pub(crate) mod frontier;
pub(crate) mod group_watches;
pub(crate) mod history_queues;
pub(crate) mod lag;
pub(crate) mod pacing;
pub(crate) mod sender;

use std::collections::{BTreeSet, HashMap};

use caucus_ring::{ClusterMap, GroupId};
use caucus_sync::atomic::{AtomicU64, Ordering};
use caucus_sync::{Mutex, watch};
use tokio::sync::mpsc;

pub(crate) use self::command::{Command, Promoted};
use self::frontier::SharedFrontiers;
use self::group_watches::GroupWatchId;
use self::history_queues::HistoryQueues;
use self::lag::LagTable;

/// The followers of all groups, created on demand.
#[derive(Default)]
pub(crate) struct GroupFollowers {
    /// The last allocated group watch id.
    last: AtomicU64,
    pub(crate) followers: Mutex<HashMap<GroupId, mpsc::UnboundedSender<Command>>>,
    /// The groups whose watches make no progress.
    pub(crate) stalled: watch::Sender<BTreeSet<GroupId>>,
    pub(crate) frontiers: SharedFrontiers,
    pub(crate) history: HistoryQueues,
    pub(crate) lag: LagTable,
}

impl GroupFollowers {
    /// Allocates a group watch id.
    pub(crate) fn next(&self) -> GroupWatchId {
        self.last.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Releases the followers of removed groups. Each task ends once its last watch has left it. The idle follower of an
    /// existing group must stay, because its frontier may not decrease.
    pub(crate) fn retain_groups_of(&self, map: &ClusterMap) {
        let mut followers = self.followers.lock().expect("the mutex is not poisoned");
        followers.retain(|group, _| map.group(*group).is_some());
    }
}
