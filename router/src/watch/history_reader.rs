//! Reads a group's history for all group watches that wait in one lane.
//!
//! A read starts at the position of one watch, and serves every watch at or above that position. Every second read starts
//! at the lowest position, so that the watches converge into one pass. The others start at the watch that has waited
//! longest, so that late arrivals cannot starve it. A watch with events leaves the lane until its consumer has taken them.

use std::time::Duration;

use caucus_planted as planted;
use caucus_ring::GroupId;
use tokio::time::{Instant, sleep};

use super::replay_batch::ReplayBatch;
use crate::attempt::RequestError;
use crate::fan_out::event::{End, GroupWatchEnd};
use crate::fan_out::group_watches::StartBound;
use crate::fan_out::history_queues::{HistoryLane, PageRequest};
use crate::{Reason, Router};

/// The interval at which a lane drops closed watches while its group does not respond.
const PRUNE_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a read for a crowd, in which the watches that have received events return for the next one.
const REJOIN_PAUSE: Duration = Duration::from_millis(1);
/// The number of watches from which a lane pauses between its reads.
const CROWD_MIN: usize = 8;

/// The task of one lane, which runs while requests wait.
pub(super) struct HistoryReader {
    router: Router,
    group: GroupId,
    lane: HistoryLane,
    waiting: Vec<PageRequest>,
    reads: u64,
    /// If the last read failed as compacted: the revision from which the history is complete.
    complete_from: Option<u64>,
}

impl HistoryReader {
    /// Queues a request, and starts the lane's task if necessary.
    pub(super) fn submit(router: &Router, group: GroupId, lane: HistoryLane, request: PageRequest) {
        if router.shared.followers.history.push((group, lane), request) {
            let reader = HistoryReader {
                router: router.clone(),
                group,
                lane,
                waiting: Vec::new(),
                reads: 0,
                complete_from: None,
            };
            tokio::spawn(reader.run());
        }
    }

    async fn run(mut self) {
        let (shared, lane) = (self.router.shared.clone(), (self.group, self.lane));
        // Runnable watches can still join the first read.
        tokio::task::yield_now().await;
        while shared.followers.history.collect(lane, &mut self.waiting) {
            let is_crowded = self.waiting.len() >= CROWD_MIN;
            match self.lane {
                HistoryLane::Start(bound) => self.check_starts(bound).await,
                HistoryLane::Pages { rules, .. } => self.read_page(rules).await,
            }
            if is_crowded {
                sleep(REJOIN_PAUSE).await;
            }
        }
    }

    /// Runs a request, which retries indefinitely, until all of its watches are closed.
    async fn while_awaited<T>(&self, request: impl Future<Output = T>) -> Option<T> {
        let abandoned = async {
            while self.waiting.iter().any(PageRequest::is_awaited) {
                sleep(PRUNE_INTERVAL).await;
                let queues = &self.router.shared.followers.history;
                queues.prune((self.group, self.lane));
            }
        };
        tokio::select! {
            biased;
            result = Box::pin(request) => Some(result),
            () = abandoned => None,
        }
    }

    /// Ends the watches that cannot start at their revisions, and answers the others with an empty page.
    async fn check_starts(&mut self, bound: StartBound) {
        let below_floor = bound == StartBound::Compacted;
        let compacted = self.router.compacted(self.group, below_floor);
        let Some(compacted) = self.while_awaited(compacted).await else {
            return;
        };
        for request in self.waiting.drain(..) {
            let result = match &compacted {
                &Ok(revision) if request.at + 1 < revision => {
                    planted::at(planted::WATCH_COMPACTED);
                    Err(End::Compacted { revision }.into())
                }
                // The following read detects a removed group again.
                Ok(_) | Err(RequestError::Stale { .. }) => Ok(Vec::new()),
                Err(failure) => Err(end(failure, request.at)),
            };
            request.respond(result);
        }
    }

    /// Sorts the watches by position, and returns the position at which the next read starts.
    fn next_start(&mut self) -> u64 {
        self.waiting.sort_by_key(|request| request.at);
        self.reads += 1;
        let first = match self.complete_from.take() {
            // Older history may still exist. A bisection finds its beginning without a read for each watch.
            Some(from) => (self.waiting).get(self.waiting.partition_point(|it| it.at < from) / 2),
            None if self.reads % 2 == 1 => self.waiting.first(),
            None => self.waiting.iter().min_by_key(|request| request.served_at),
        };
        first.map_or(0, |request| request.at)
    }

    async fn read_page(&mut self, rules: u64) {
        let (after, mut batch) = (self.next_start(), ReplayBatch::default());
        let slot = |it: &PageRequest| (it.at >= after).then(|| batch.add(&it.span, it.previous))?;
        let slots: Vec<Option<usize>> = self.waiting.iter().map(slot).collect();
        let through = self
            .waiting
            .iter()
            .fold(after, |max, it| max.max(it.through));
        let read = (self.router).replay(self.group, rules, batch.interests(), (after, through));
        let (page, map) = match self.while_awaited(read).await {
            Some(Ok(read)) => read,
            Some(Err(failure)) => return self.fail(&failure, after),
            None => return,
        };
        batch.distribute(page.events, &map);
        let now = Instant::now();
        for (mut request, slot) in std::mem::take(&mut self.waiting).into_iter().zip(slots) {
            let mut events = Vec::new();
            if let Some(slot) = slot.filter(|_| request.at < page.position) {
                events = batch.events(slot, request.at);
                (request.at, request.served_at) = (page.position, now);
            }
            match events.is_empty() && request.at < request.through {
                true => self.waiting.push(request),
                false => request.respond(Ok(events)),
            }
        }
    }

    /// Ends the watches that the failure of a read after a revision concerns.
    fn fail(&mut self, failure: &RequestError, after: u64) {
        if let End::Compacted { revision } = end(failure, after).end {
            self.complete_from = Some(revision - 1);
        }
        let is_failed = |it: &mut PageRequest| self.complete_from.is_none() || it.at <= after;
        for request in self.waiting.extract_if(.., is_failed) {
            let end = end(failure, request.at);
            request.respond(Err(end));
        }
    }
}

/// Returns the end of a watch whose read after revision `at` has failed.
fn end(failure: &RequestError, at: u64) -> GroupWatchEnd {
    let RequestError::Failed(error) = failure else {
        return GroupWatchEnd::moved(at + 1);
    };
    GroupWatchEnd::from(match &error.reason {
        Reason::Compacted { revision } => End::Compacted {
            revision: *revision,
        },
        Reason::Unavailable(_) | Reason::Busy(_) | Reason::Deadline => {
            End::Lagging { resume: at + 1 }
        }
        reason => End::Refused(reason.to_string()),
    })
}
