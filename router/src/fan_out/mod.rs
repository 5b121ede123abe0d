//! The fan-out of a group's events to its watches: their buffers, and the commands of the task that feeds them. `watch`
//! contains that task and all network requests.

pub(crate) mod event;
pub(crate) mod group_watches;
pub(crate) mod pacing;
pub(crate) mod sender;

use std::collections::{BTreeSet, HashMap};

use caucus_ring::GroupId;
use caucus_sync::atomic::{AtomicU64, Ordering};
use caucus_sync::{Mutex, watch};
use tokio::sync::{mpsc, oneshot};

use self::group_watches::{GroupWatchId, GroupWatchSpec};

/// A command to a group's follower. Each group watch has only a few commands pending, so the number of group watches
/// bounds the queue.
pub(crate) enum Command {
    Add(GroupWatchId, GroupWatchSpec),
    /// A group watch has caught up to a revision.
    Promote(GroupWatchId, u64, oneshot::Sender<Promoted>),
    /// A group watch requests a progress notification at a granted revision.
    Reach(GroupWatchId, u64),
    Remove(GroupWatchId),
}

/// The response to a group watch that has caught up to a revision.
pub(crate) enum Promoted {
    /// The follower forwards the leader's events to the group watch from now on.
    Synced,
    /// The follower is ahead, at this position.
    Behind(u64),
    /// The watched keys have moved to another group.
    Moved,
}

/// The followers of all groups, created on demand.
#[derive(Default)]
pub(crate) struct GroupFollowers {
    /// The last allocated group watch id.
    last: AtomicU64,
    pub(crate) followers: Mutex<HashMap<GroupId, mpsc::UnboundedSender<Command>>>,
    /// The groups whose watches make no progress.
    pub(crate) stalled: watch::Sender<BTreeSet<GroupId>>,
}

impl GroupFollowers {
    /// Allocates a group watch id.
    pub(crate) fn next(&self) -> GroupWatchId {
        self.last.fetch_add(1, Ordering::Relaxed) + 1
    }
}
