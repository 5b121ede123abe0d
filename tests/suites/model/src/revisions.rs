//! Sets of the revisions 1 to 6 as bit masks, and the check of the sets that a watch delivers.

/// Returns the set of one revision.
pub(crate) fn only(revision: u8) -> u8 {
    1 << revision
}

/// Returns the revisions in `(after, through]`.
pub(crate) fn between(after: u8, through: u8) -> u8 {
    (only(through + 1) - 1) & !(only(after + 1) - 1)
}

pub(crate) const SKIPPED: &str = "a watch skips an event";
pub(crate) const UNEXPECTED: &str = "a watch receives an event twice, or an event of other keys";
pub(crate) const REWOUND: &str = "the position of a watch decreases";

/// What the consumer of a watch has received.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct WatchConsumer {
    pub(crate) position: u8,
    pub(crate) violation: Option<&'static str>,
}

impl WatchConsumer {
    /// Takes a message, and compares its events with `changes`, the revisions that changed the watched keys.
    pub(crate) fn receive(&mut self, events: u8, through: u8, changes: u8) {
        let expected = changes & between(self.position, through);
        if through < self.position {
            self.violation = Some(REWOUND);
        } else if expected & !events != 0 {
            self.violation = Some(SKIPPED);
        } else if events != expected {
            self.violation = Some(UNEXPECTED);
        }
        self.position = through;
    }
}
