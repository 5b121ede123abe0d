//! Catch-up: a group watch reads history on its own until it reaches its follower's position.

use caucus_api::shard::Interest;
use caucus_planted as planted;
use caucus_ring::GroupId;
use tokio::sync::{mpsc, oneshot};

use super::follow::{FollowResponse, ReplayError};
use crate::fan_out::event::{End, GroupWatchEnd, WatchUpdate};
use crate::fan_out::group_watches::{GroupWatchId, GroupWatchSpec};
use crate::fan_out::sender::Offered;
use crate::fan_out::{Command, Promoted};
use crate::{Reason, Router};

/// A group watch that is reading history.
pub(super) struct CatchUp {
    router: Router,
    group: GroupId,
    follower: mpsc::UnboundedSender<Command>,
    group_watch: GroupWatchId,
    spec: GroupWatchSpec,
}

impl CatchUp {
    pub(super) fn new(
        router: Router,
        group: GroupId,
        follower: mpsc::UnboundedSender<Command>,
        group_watch: GroupWatchId,
        spec: GroupWatchSpec,
    ) -> CatchUp {
        CatchUp {
            router,
            group,
            follower,
            group_watch,
            spec,
        }
    }

    /// Spawns the catch-up task for a new group watch.
    pub(super) fn begin(self) {
        tokio::spawn(async move {
            let ended = match self.refusal().await {
                Some(end) => Some(end.into()),
                None => self.run(self.spec.after, false).await,
            };
            self.ended(ended);
        });
    }

    /// Spawns a catch-up task that resumes after revision `at`. With `marks`, it first sends a progress notification
    /// for `at`.
    pub(super) fn resume_from(self, at: u64, marks: bool) {
        tokio::spawn(async move {
            let ended = self.run(at, marks).await;
            self.ended(ended);
        });
    }

    fn ended(&self, end: Option<GroupWatchEnd>) {
        if let Some(end) = end {
            self.spec.sender.end(end);
            let _ = self.follower.send(Command::Remove(self.group_watch));
        }
    }

    /// Returns the reason why the watch cannot start at its revision, if any.
    async fn refusal(&self) -> Option<End> {
        if !self.spec.strict || planted::is(planted::COMPACTION_NOT_TOLD) {
            return None;
        }
        let compacted = tokio::select! {
            compacted = self.router.compacted(self.group) => compacted,
            () = self.spec.sender.closed() => {
                self.gone();
                return None;
            }
        };
        match compacted {
            Ok(revision) if self.spec.after + 1 < revision => {
                planted::at(planted::WATCH_COMPACTED);
                Some(End::Compacted { revision })
            }
            Ok(_) => None,
            // The following read detects the move again.
            Err(ReplayError::Moved) => None,
            Err(ReplayError::Failed(error)) => Some(end(error, self.spec.after)),
        }
    }

    /// Reads history until the group watch is synced or its consumer is gone. Returns `Some` if the watch must end for
    /// another reason.
    async fn run(&self, mut at: u64, marks: bool) -> Option<GroupWatchEnd> {
        if marks {
            let mark = WatchUpdate::Events {
                events: Vec::new(),
                through: at,
            };
            match self.spec.sender.send(mark).await {
                Offered::Taken => {}
                Offered::Full => return Some(lagging(at)),
                Offered::Gone => return self.gone(),
            }
        }
        let interest = Interest {
            span: Some(self.spec.span.clone()),
            previous: self.spec.previous,
        };
        loop {
            let (reply_sender, promoted) = oneshot::channel();
            if self
                .follower
                .send(Command::Promote(self.group_watch, at, reply_sender))
                .is_err()
            {
                return Some(lagging(at));
            }
            // A dropped sender means that the group watch was removed.
            let through = match promoted.await.ok()? {
                Promoted::Synced => return None,
                Promoted::Behind(position) => position,
                Promoted::Moved => return Some(GroupWatchEnd::moved(at + 1)),
            };
            let rules = self.spec.rules;
            let read = self
                .router
                .replay(self.group, rules, &interest, (at, through));
            let read = tokio::select! {
                read = read => read,
                // The consumer is gone, and the group may be unavailable for a long time.
                () = self.spec.sender.closed() => return self.gone(),
            };
            let FollowResponse {
                events, position, ..
            } = match read {
                Ok(follow_response) => follow_response,
                Err(ReplayError::Moved) => return Some(GroupWatchEnd::moved(at + 1)),
                Err(ReplayError::Failed(error)) => return Some(end(error, at).into()),
            };
            let reply_sender = WatchUpdate::Events {
                events,
                through: position,
            };
            match self.spec.sender.send(reply_sender).await {
                Offered::Taken => at = position,
                Offered::Full => return Some(lagging(at)),
                Offered::Gone => return self.gone(),
            }
        }
    }

    /// Removes the group watch after its consumer is gone.
    fn gone(&self) -> Option<GroupWatchEnd> {
        // If the follower has exited, the group watch is already removed.
        let _ = self.follower.send(Command::Remove(self.group_watch));
        None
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
