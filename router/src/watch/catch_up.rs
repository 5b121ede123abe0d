//! Catch-up: a group watch takes pages of history, at its consumer's pace, until its follower has the remaining events.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::MutexGuard;

use caucus_planted as planted;
use caucus_ring::{GroupId, Revision};
use caucus_sync::Mutex;
use futures::FutureExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::history_reader::HistoryReader;
use crate::fan_out::event::{End, GroupWatchEnd, WatchUpdate};
use crate::fan_out::group_watches::{GroupWatchId, GroupWatchSpec, StartBound};
use crate::fan_out::history_queues::{HistoryLane, PageRequest, ReplayedPage};
use crate::fan_out::lag::LagGuard;
use crate::fan_out::sender::Offered;
use crate::fan_out::{Command, Promoted};
use crate::state::ANNOUNCE_INTERVAL;
use crate::{HistoryPin, Router};

/// A group watch that is reading history.
pub(super) struct CatchUp {
    pub(super) router: Router,
    pub(super) group: GroupId,
    pub(super) follower: mpsc::UnboundedSender<Command>,
    pub(super) group_watch: GroupWatchId,
    pub(super) spec: GroupWatchSpec,
    /// Whether the router has chosen the start revision. Any other revision is pinned only if it is not compacted, so that
    /// a client cannot keep old history by reconnecting.
    pub(super) is_start_trusted: bool,
}

/// The position of a catch-up, and its pin once it has one.
struct CatchUpPin(Mutex<(u64, Option<HistoryPin>)>);

impl CatchUpPin {
    fn position(&self) -> u64 {
        self.lock().0
    }

    fn is_held(&self) -> bool {
        self.lock().1.is_some()
    }

    fn acquire(&self, router: &Router) {
        let (position, pin) = &mut *self.lock();
        pin.get_or_insert_with(|| router.pin(Revision(*position)));
    }

    fn advance(&self, at: u64) {
        let (position, pin) = &mut *self.lock();
        *position = at;
        if let Some(pin) = pin {
            pin.advance(at);
        }
    }

    fn lock(&self) -> MutexGuard<'_, (u64, Option<HistoryPin>)> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

impl CatchUp {
    /// Spawns the task that reads the events after `spec.after`. With `marks`, it first sends a progress notification for
    /// that revision.
    pub(super) fn spawn(self, marks: bool) {
        let pin = CatchUpPin(Mutex::new((self.spec.after, None)));
        if self.is_start_trusted {
            pin.acquire(&self.router);
        }
        tokio::spawn(async move {
            let caught_up = tokio::select! {
                biased;
                caught_up = self.run(marks, &pin) => caught_up,
                // The watch is closed, and the group may be unavailable for a long time.
                () = self.spec.sender.closed() => Err(lagging(self.spec.after)),
                never = self.pin_unless_compacted(&pin) => match never {},
            };
            if let Err(end) = caught_up {
                self.spec.sender.end(end);
                // If the follower has exited, the group watch is already removed.
                let _ = self.follower.send(Command::Remove(self.group_watch));
            }
        });
    }

    /// Pins a long catch-up that had no start check, unless its position is compacted. A short catch-up needs no pin.
    async fn pin_unless_compacted(&self, pin: &CatchUpPin) -> Infallible {
        if self.spec.start_bound.is_none() && !pin.is_held() {
            sleep(ANNOUNCE_INTERVAL).await;
            let (lane, at) = (HistoryLane::Start(StartBound::Compacted), pin.position());
            if self.read(lane, at, at).await.is_ok() {
                pin.acquire(&self.router);
            }
        }
        std::future::pending().await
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
    async fn run(&self, marks: bool, pin: &CatchUpPin) -> Result<(), GroupWatchEnd> {
        let mut at = self.spec.after;
        let lag = self.router.shared.followers.lag.enter(self.group);
        if let Some(bound) = self.spec.start_bound
            && !planted::is(planted::COMPACTION_NOT_TOLD)
        {
            self.read(HistoryLane::Start(bound), at, at).await?;
            pin.acquire(&self.router);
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
                "a watch must read the history only while it is behind the live watches (shard/protocols/watches.md)"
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
