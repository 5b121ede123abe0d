//! Catch-up: a group watch takes pages of history, at its consumer's pace, until its follower has the remaining events.

use std::pin::pin;

use caucus_planted as planted;
use caucus_ring::{GroupId, Revision};
use futures::FutureExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::history_reader::HistoryReader;
use crate::fan_out::event::{End, GroupWatchEnd, WatchUpdate};
use crate::fan_out::group_watches::{GroupWatchId, GroupWatchSpec};
use crate::fan_out::history_queues::{HistoryLane, PageRequest, ReplayedPage};
use crate::fan_out::lag::LagGuard;
use crate::fan_out::sender::Offered;
use crate::fan_out::{Command, Promoted};
use crate::{HistoryPin, Router};

/// A group watch that is reading history.
pub(super) struct CatchUp {
    pub(super) router: Router,
    pub(super) group: GroupId,
    pub(super) follower: mpsc::UnboundedSender<Command>,
    pub(super) group_watch: GroupWatchId,
    pub(super) spec: GroupWatchSpec,
}

impl CatchUp {
    /// Spawns the task that reads the events after `spec.after`. With `marks`, it first sends a progress notification for
    /// that revision.
    pub(super) fn spawn(self, marks: bool) {
        let pin = self.router.pin(Revision(self.spec.after));
        tokio::spawn(async move {
            let caught_up = tokio::select! {
                biased;
                caught_up = self.run(marks, &pin) => caught_up,
                // The watch is closed, and the group may be unavailable for a long time.
                () = self.spec.sender.closed() => Err(lagging(self.spec.after)),
            };
            if let Err(end) = caught_up {
                self.spec.sender.end(end);
                // If the follower has exited, the group watch is already removed.
                let _ = self.follower.send(Command::Remove(self.group_watch));
            }
        });
    }

    /// Waits for a shared read after revision `at`.
    async fn read(
        &self,
        lane: HistoryLane,
        at: u64,
        through: u64,
    ) -> Result<ReplayedPage, GroupWatchEnd> {
        let (reply, page) = oneshot::channel();
        let request = PageRequest {
            span: self.spec.span.clone(),
            previous: self.spec.previous,
            at,
            through,
            served_at: Instant::now(),
            reply,
        };
        HistoryReader::submit(&self.router, self.group, lane, request);
        page.await.unwrap_or_else(|_| Err(lagging(at)))
    }

    /// Reads history until the group watch is synced or removed. Fails if the watch must end.
    async fn run(&self, marks: bool, pin: &HistoryPin) -> Result<(), GroupWatchEnd> {
        let mut at = self.spec.after;
        let lag = self.router.shared.followers.lag.enter(self.group);
        if let Some(bound) = self.spec.start_bound
            && !planted::is(planted::COMPACTION_NOT_TOLD)
        {
            self.read(HistoryLane::Start(bound), at, at).await?;
        }
        if marks {
            self.deliver((Vec::new(), at), at, &lag).await?;
        }
        loop {
            let (reply_sender, promoted) = oneshot::channel();
            let promote = Command::Promote(self.group_watch, at, reply_sender);
            self.follower.send(promote).map_err(|_| lagging(at))?;
            let through = match promoted.await {
                // A dropped sender means that the group watch was removed.
                Ok(Promoted::Synced) | Err(_) => return Ok(()),
                Ok(Promoted::Behind(position)) => position,
                Ok(Promoted::Moved) => return Err(GroupWatchEnd::moved(at + 1)),
            };
            caucus_sync::invariant!(
                through > at,
                "a watch must read the history only while it is behind the live watches (protocols.md §7)"
            );
            let lane = HistoryLane::of_pages(self.spec.rules, through - at);
            let (events, position) = self.read(lane, at, through).await?;
            self.deliver((events, position), at, &lag).await?;
            at = position;
            pin.advance(at);
        }
    }

    /// Passes on the page after a revision. The watch does not count as behind while it waits for its consumer.
    async fn deliver(
        &self,
        (events, through): ReplayedPage,
        after: u64,
        lag: &LagGuard<'_>,
    ) -> Result<(), GroupWatchEnd> {
        let mut send = pin!(
            self.spec
                .sender
                .send(WatchUpdate::Events { events, through })
        );
        let offered = match send.as_mut().now_or_never() {
            Some(offered) => offered,
            None => lag.pause_during(send).await,
        };
        match offered {
            Offered::Taken => Ok(()),
            Offered::Full | Offered::Gone => Err(lagging(after)),
        }
    }
}

fn lagging(at: u64) -> GroupWatchEnd {
    End::Lagging { resume: at + 1 }.into()
}
