//! Catch-up: a group watch reads history on its own until it reaches its follower's position.

use std::sync::Arc;

use caucus_api::shard::Interest;
use caucus_planted as planted;
use caucus_ring::GroupId;
use tokio::sync::{mpsc, oneshot};

use crate::attempt::RequestError;
use crate::fan_out::event::{End, Event, GroupWatchEnd, WatchUpdate};
use crate::fan_out::group_watches::{GroupWatchId, GroupWatchSpec, StartBound};
use crate::fan_out::sender::Offered;
use crate::fan_out::{Command, Promoted};
use crate::{Reason, Router};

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
        tokio::spawn(async move {
            let caught_up = tokio::select! {
                biased;
                caught_up = self.run(marks) => caught_up,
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

    /// Fails if the watch cannot start at its revision.
    async fn check_start(&self) -> Result<(), End> {
        if self.spec.start_bound.is_none() || planted::is(planted::COMPACTION_NOT_TOLD) {
            return Ok(());
        }
        let below_floor = self.spec.start_bound == Some(StartBound::Compacted);
        match self.router.compacted(self.group, below_floor).await {
            Ok(revision) if self.spec.after + 1 < revision => {
                planted::at(planted::WATCH_COMPACTED);
                Err(End::Compacted { revision })
            }
            // The following read detects a removed group again.
            Ok(_) | Err(RequestError::Stale { .. }) => Ok(()),
            Err(RequestError::Failed(error)) => Err(end(error, self.spec.after)),
        }
    }

    /// Reads history until the group watch is synced or removed. Fails if the watch must end.
    async fn run(&self, marks: bool) -> Result<(), GroupWatchEnd> {
        self.check_start().await?;
        let (mut at, rules) = (self.spec.after, self.spec.rules);
        if marks {
            self.deliver(Vec::new(), (at, at)).await?;
        }
        let interest = Interest {
            span: Some(self.spec.span.clone()),
            previous: self.spec.previous,
        };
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
            let read = self
                .router
                .replay(self.group, rules, &interest, (at, through));
            let read = read.await.map_err(|failed| match failed {
                RequestError::Stale { .. } => GroupWatchEnd::moved(at + 1),
                RequestError::Failed(error) => end(error, at).into(),
            })?;
            self.deliver(read.events, (at, read.position)).await?;
            at = read.position;
        }
    }

    async fn deliver(
        &self,
        events: Vec<Arc<Event>>,
        (after, through): (u64, u64),
    ) -> Result<(), GroupWatchEnd> {
        let update = WatchUpdate::Events { events, through };
        match self.spec.sender.send(update).await {
            Offered::Taken => Ok(()),
            Offered::Full | Offered::Gone => Err(lagging(after)),
        }
    }
}

fn lagging(at: u64) -> GroupWatchEnd {
    End::Lagging { resume: at + 1 }.into()
}

fn end(error: crate::Error, at: u64) -> End {
    match error.reason {
        Reason::Compacted { revision } => End::Compacted {
            // Nodes of an earlier release keep no events of the compacted revision itself, and reject that revision
            // too.
            revision: revision.max(at + 2),
        },
        Reason::Unavailable(_) | Reason::Busy(_) | Reason::Deadline => {
            End::Lagging { resume: at + 1 }
        }
        reason => End::Refused(reason.to_string()),
    }
}
