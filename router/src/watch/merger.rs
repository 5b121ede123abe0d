//! Merges a watch across groups: a revision's events are delivered once all groups have reached that revision.
//!
//! Events that wait for a lagging group keep holding the credits of their group watch. A group watch that runs out of
//! credits is therefore paused, and later catches up from history. The slowest group watch has no waiting events, so it
//! always makes progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caucus_planted as planted;
use tokio::sync::mpsc;

use super::event::{End, Event, GroupWatchEnd, WatchUpdate};
use super::group_follower::Command;
use super::group_watches::GroupWatchId;
use super::sender::{Credit, Offered, WatchMessage, WatchSender};

/// The maximum number of pending progress requests. Beyond it, a new request replaces the highest one.
const WANTED_MAX: usize = 16;

/// The merger's input from one group.
pub(super) struct MergeInput {
    pub(super) group: u32,
    pub(super) follower: mpsc::UnboundedSender<Command>,
    pub(super) group_watch: GroupWatchId,
    /// The revision up to which this group has delivered all events.
    pub(super) position: u64,
    /// The highest progress revision requested from this group.
    pub(super) requested_revision: u64,
}

/// Merges the group watches of one watch in revision order.
pub(super) struct Merger {
    pub(super) parts: Vec<MergeInput>,
    pub(super) sender: WatchSender,
    pub(super) pending: MergeBuffer,
    /// The revision up to which all events have been delivered.
    pub(super) delivered: u64,
    /// The revisions for which a progress notification is requested, even if they are already reached.
    pub(super) wanted: BTreeSet<u64>,
}

/// Buffered events by revision, and the credits that they hold, keyed by the last revision of each message.
#[derive(Debug, Default)]
pub(super) struct MergeBuffer {
    events: BTreeMap<u64, Vec<Arc<Event>>>,
    shares: BTreeMap<u64, Vec<Credit>>,
}

impl Merger {
    /// Runs until the watch ends. `wants` receives the revisions of progress requests.
    pub(super) async fn run(
        mut self,
        mut messages: mpsc::UnboundedReceiver<WatchMessage>,
        mut wants: mpsc::UnboundedReceiver<u64>,
    ) {
        loop {
            let message = tokio::select! {
                message = messages.recv() => message,
                wanted = wants.recv() => match wanted {
                    Some(wanted) => {
                        if self.wanted.len() >= WANTED_MAX {
                            self.wanted.pop_last();
                        }
                        self.wanted.insert(wanted);
                        None
                    }
                    // The watch was closed.
                    None => return,
                }
            };
            let stepped = match message {
                Some(message) => self.take(message),
                None => Ok(()),
            };
            let stepped = match stepped {
                Ok(()) => self.deliver_ready().await,
                Err(ending) => Err(ending),
            };
            if let Err(ending) = stepped {
                return self.sender.end(ending);
            }
            self.request_progress();
        }
    }

    fn take(&mut self, message: WatchMessage) -> Result<(), GroupWatchEnd> {
        let (events, through) = match message.update {
            WatchUpdate::Events { events, through } => (events, through),
            // This group may be ahead of the merged stream, so the watch resumes from the merged position.
            WatchUpdate::Ended(End::Lagging { .. }) => {
                return Err(GroupWatchEnd {
                    has_moved: message.has_moved,
                    ..self.lagging()
                });
            }
            WatchUpdate::Ended(end) => return Err(end.into()),
        };
        self.pending.add(events, message.credit);
        let mut parts = self.parts.iter_mut();
        if let Some(part) = parts.find(|part| part.group == message.group) {
            part.position = part.position.max(through);
        }
        Ok(())
    }

    fn lagging(&self) -> GroupWatchEnd {
        let resume = self.delivered + 1;
        End::Lagging { resume }.into()
    }

    /// Delivers the events up to the revision that all groups have reached.
    async fn deliver_ready(&mut self) -> Result<(), GroupWatchEnd> {
        let positions = self.parts.iter().map(|part| part.position);
        let through = match planted::is(planted::GROUPS_NOT_MERGED) {
            true => positions.max(),
            false => positions.min(),
        };
        let through = through.unwrap_or(0);
        let events = self.pending.up_to(through);
        debug_assert!(
            events.is_sorted_by_key(|event| event.revision),
            "a watch must deliver events in revision order (protocols.md §7)"
        );
        debug_assert!(
            planted::any()
                || events.last().is_none_or(|last| self
                    .parts
                    .iter()
                    .all(|part| part.position >= last.revision)),
            "an event must wait until all groups have reached it (protocols.md §7)"
        );
        let later = self.wanted.split_off(&through.saturating_add(1));
        let reached = std::mem::replace(&mut self.wanted, later);
        if events.is_empty() && reached.is_empty() {
            return Ok(());
        }
        match self
            .sender
            .send(WatchUpdate::Events { events, through })
            .await
        {
            Offered::Taken => {
                self.delivered = through;
                Ok(())
            }
            Offered::Full | Offered::Gone => Err(self.lagging()),
        }
    }

    /// Requests progress notifications from lagging groups.
    fn request_progress(&mut self) {
        let newest = self.pending.events.last_key_value();
        let newest = newest.map_or(0, |(revision, _)| *revision);
        let wanted = newest.max(self.wanted.last().copied().unwrap_or(0));
        for part in &mut self.parts {
            if part.position < wanted && part.requested_revision < wanted {
                part.requested_revision = wanted;
                // A closed channel means that the router is shutting down.
                let _ = part.follower.send(Command::Reach(part.group_watch, wanted));
            }
        }
    }
}

impl Drop for Merger {
    fn drop(&mut self) {
        for part in &self.parts {
            let _ = part.follower.send(Command::Remove(part.group_watch));
        }
    }
}

impl MergeBuffer {
    fn add(&mut self, events: Vec<Arc<Event>>, share: Option<Credit>) {
        // Events arrive in revision order. A message without events releases its credit immediately.
        if let (Some(last), Some(share)) = (events.last(), share) {
            self.shares.entry(last.revision).or_default().push(share);
        }
        for event in events {
            self.events.entry(event.revision).or_default().push(event);
        }
    }

    fn up_to(&mut self, through: u64) -> Vec<Arc<Event>> {
        let later = self.events.split_off(&through.saturating_add(1));
        let ready = std::mem::replace(&mut self.events, later);
        self.shares = self.shares.split_off(&through.saturating_add(1));
        ready.into_values().flatten().collect()
    }
}
