//! The live events of a group watch that is catching up. Without them, it would pursue an advancing position.

use std::sync::Arc;

use super::event::Event;
use super::sender::CREDIT_BYTES;

/// The size above which a backlog is dropped. Its group watch then reads those events from the history.
const BACKLOG_BYTES_MAX: usize = 4 * CREDIT_BYTES;

/// All events of a group watch from a revision to the follower's position.
pub(super) struct EventBacklog {
    pub(super) after: u64,
    events: Vec<Arc<Event>>,
    bytes: usize,
}

impl EventBacklog {
    pub(super) fn new(after: u64) -> Box<EventBacklog> {
        Box::new(EventBacklog {
            after,
            events: Vec::new(),
            bytes: 0,
        })
    }

    /// Adds an event, and returns whether the backlog is within its limit.
    pub(super) fn push(&mut self, event: &Arc<Event>) -> bool {
        self.bytes += event.size();
        self.events.push(event.clone());
        self.bytes <= BACKLOG_BYTES_MAX
    }

    pub(super) fn above(mut self, revision: u64) -> Vec<Arc<Event>> {
        self.events.retain(|event| event.revision > revision);
        self.events
    }
}
