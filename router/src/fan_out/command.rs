//! The commands of the task that follows a group.

use tokio::sync::{mpsc, oneshot};

use super::group_watches::{GroupWatchId, GroupWatchSpec};

/// A command to a group's follower. Each group watch has only a few commands pending, so the number of group watches
/// bounds the queue.
pub(crate) enum Command {
    Add(GroupWatchId, GroupWatchSpec),
    /// A group watch has caught up to a revision.
    Promote(GroupWatchId, u64, oneshot::Sender<Promoted>),
    /// A group watch requests a progress notification at a granted revision.
    Reach(GroupWatchId, u64),
    Advance(FrontierRequest),
    Remove(GroupWatchId),
}

/// The response to a group watch that has caught up to a revision.
pub(crate) enum Promoted {
    /// The follower forwards the leader's events to the group watch from now on.
    Synced,
    /// The group watch must first read the history up to this revision.
    Behind(u64),
    /// The watched keys have moved to another group.
    Moved,
}

/// A shared frontier's request to reach a granted revision.
pub(crate) struct FrontierRequest {
    /// The last position that it has received.
    pub(crate) known: u64,
    pub(crate) target: u64,
    /// Receives the group, its last position and its new one, until the target is reached.
    pub(crate) advances: mpsc::UnboundedSender<(u32, u64, u64)>,
}
