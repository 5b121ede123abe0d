//! The revisions that a group's follower has been asked to reach.

use std::collections::BTreeSet;

use crate::fan_out::command::FrontierRequest;
use crate::fan_out::group_watches::{GroupWatchId, GroupWatches};

/// The maximum mean number of pending progress requests per group watch.
const PROGRESS_REQUESTS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct ProgressRequests {
    /// Requested revisions with their group watches, some of which may have been removed.
    of_watches: BTreeSet<(u64, GroupWatchId)>,
    /// At most one request of each shared frontier.
    of_frontiers: Vec<FrontierRequest>,
}

impl ProgressRequests {
    pub(super) fn add(&mut self, id: GroupWatchId, revision: u64, watches: &GroupWatches) {
        self.of_watches.insert((revision, id));
        if self.of_watches.len() > PROGRESS_REQUESTS_MAX * watches.len() {
            self.of_watches
                .retain(|(_, id)| watches.spec(*id).is_some());
            self.of_watches = first_and_last(&self.of_watches);
        }
    }

    pub(super) fn add_frontier(&mut self, request: FrontierRequest) {
        self.of_frontiers.retain(|it| !it.advances.is_closed());
        self.of_frontiers.push(request);
    }

    /// Drops the requests of group watches. A shared frontier outlives them, and does not repeat its request.
    pub(super) fn clear_watches(&mut self) {
        self.of_watches.clear();
    }

    pub(super) fn highest(&self) -> Option<u64> {
        let of_watches = self.of_watches.last().map(|(revision, _)| *revision);
        of_watches.max(self.of_frontiers.iter().map(|it| it.target).max())
    }

    /// Removes the requests up to a position, and returns each of their group watches once.
    pub(super) fn take_reached(&mut self, position: u64) -> Vec<GroupWatchId> {
        let mut reached = Vec::new();
        while self.of_watches.first().is_some_and(|it| it.0 <= position) {
            reached.extend(self.of_watches.pop_first().map(|(_, id)| id));
        }
        reached.sort_unstable();
        reached.dedup();
        reached
    }

    /// Reports a position whose events and demotions are all queued.
    pub(super) fn report_frontier(&mut self, group: u32, position: u64) {
        self.of_frontiers.retain_mut(|request| {
            if position > request.known {
                let from = std::mem::replace(&mut request.known, position);
                // The task ends with its last watch.
                _ = request.advances.send((group, from, position));
            }
            position < request.target && !request.advances.is_closed()
        });
    }
}

/// Returns two progress requests of each group watch. The last covers the others, and the first prevents starvation.
fn first_and_last(requests: &BTreeSet<(u64, GroupWatchId)>) -> BTreeSet<(u64, GroupWatchId)> {
    let (mut has_first, mut has_last) = (BTreeSet::new(), BTreeSet::new());
    let first = requests.iter().filter(|(_, id)| has_first.insert(*id));
    let last = requests.iter().rev().filter(|(_, id)| has_last.insert(*id));
    first.chain(last).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reached_requests_cost_each_watch_one_notification() {
        let mut requests = ProgressRequests::default();
        for revision in 1..=40 {
            requests.of_watches.extend([(revision, 1), (revision, 2)]);
        }
        assert_eq!(requests.take_reached(39), [1, 2]);
        assert_eq!(requests.highest(), Some(40));
    }

    #[test]
    fn merged_progress_requests_keep_both_ends_of_each_watch() {
        let requests = BTreeSet::from([(5, 1), (6, 1), (6, 2), (7, 1), (8, 1)]);
        let expected = BTreeSet::from([(5, 1), (6, 2), (8, 1)]);
        assert_eq!(first_and_last(&requests), expected);
    }
}
