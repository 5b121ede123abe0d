//! The queues in which group watches wait for shared reads of their group's history.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};

use caucus_api::shard::Span;
use caucus_ring::GroupId;
use caucus_sync::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::event::{Event, GroupWatchEnd};
use super::group_watches::StartBound;

/// The distances in revisions that separate the lanes, so that a very old watch does not hold back a recent one.
const LANE_DISTANCES: [u64; 3] = [1 << 12, 1 << 17, 1 << 22];

/// The requests of a group that share their reads. Each lane has one read in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum HistoryLane {
    /// Checks of start revisions.
    Start(StartBound),
    /// Pages for watches that have the same routing rules, and are similarly far behind.
    Pages { rules: u64, class: usize },
}

impl HistoryLane {
    pub(crate) fn of_pages(rules: u64, distance: u64) -> HistoryLane {
        let class = LANE_DISTANCES.partition_point(|limit| *limit <= distance);
        HistoryLane::Pages { rules, class }
    }
}

/// The next events of a group watch, and the revision up to which they are complete.
pub(crate) type ReplayedPage = (Vec<Arc<Event>>, u64);

/// A group watch that waits for its next events.
pub(crate) struct PageRequest {
    pub(crate) span: Span,
    pub(crate) previous: bool,
    /// Its position, which advances while shared reads find no event for it.
    pub(crate) at: u64,
    /// The revision to reach, which the group has applied.
    pub(crate) through: u64,
    /// The time of its arrival or its last advance.
    pub(crate) served_at: Instant,
    pub(crate) reply: oneshot::Sender<Result<ReplayedPage, GroupWatchEnd>>,
}

impl PageRequest {
    pub(crate) fn is_awaited(&self) -> bool {
        !self.reply.is_closed()
    }

    pub(crate) fn respond(self, result: Result<Vec<Arc<Event>>, GroupWatchEnd>) {
        // A closed watch has dropped its receiver.
        _ = self.reply.send(result.map(|events| (events, self.at)));
    }
}

type LaneId = (GroupId, HistoryLane);

/// The new requests of each lane. A lane has an entry exactly while its task runs. A group watch has at most one request.
#[derive(Default)]
pub(crate) struct HistoryQueues(Mutex<HashMap<LaneId, Vec<PageRequest>>>);

impl HistoryQueues {
    fn lock(&self) -> MutexGuard<'_, HashMap<LaneId, Vec<PageRequest>>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Adds a request, and returns whether the caller must start the lane's task.
    pub(crate) fn push(&self, lane: LaneId, request: PageRequest) -> bool {
        let mut lanes = self.lock();
        let is_idle = !lanes.contains_key(&lane);
        lanes.entry(lane).or_default().push(request);
        is_idle
    }

    /// Moves the new requests to `waiting`. Returns `false` if nobody waits, and the lane's task must end.
    pub(crate) fn collect(&self, lane: LaneId, waiting: &mut Vec<PageRequest>) -> bool {
        let mut lanes = self.lock();
        waiting.append(lanes.entry(lane).or_default());
        waiting.retain(PageRequest::is_awaited);
        if waiting.is_empty() {
            lanes.remove(&lane);
        }
        !waiting.is_empty()
    }

    /// Drops the new requests of closed watches.
    pub(crate) fn prune(&self, lane: LaneId) {
        if let Some(queue) = self.lock().get_mut(&lane) {
            queue.retain(PageRequest::is_awaited);
        }
    }
}
