//! Decides when an idle watch sends a progress notification.

/// The progress state of one watch with `progress_notify`. It is checked once per interval.
#[derive(Debug, Default)]
pub(super) struct WatchProgressState {
    /// Whether an event was sent since the last check.
    sent_event: bool,
    /// Whether a progress notification is pending until the watch reaches its revision.
    due: bool,
}

impl WatchProgressState {
    /// Ends an interval, and returns whether the watch was idle and needs a progress notification.
    pub(super) fn look(&mut self) -> bool {
        !std::mem::take(&mut self.sent_event) && !self.due
    }

    /// Marks a progress notification as pending. Returns `false` if an event was sent in the meantime.
    pub(super) fn request_progress(&mut self) -> bool {
        self.due = !self.sent_event;
        self.due
    }

    /// Records that the watch advanced, with or without events. Returns whether to send a separate progress
    /// notification.
    pub(super) fn advance(&mut self, tells: bool) -> bool {
        self.sent_event |= tells;
        std::mem::take(&mut self.due) && !tells
    }

    /// Clears the pending notification when the watch is reopened.
    pub(super) fn restart(&mut self) {
        self.due = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_watch_reports_progress_every_interval() {
        let mut pace = WatchProgressState::default();
        for _ in 0..3 {
            assert!(pace.look() && pace.request_progress());
            assert!(!pace.look(), "a notification is already pending");
            assert!(pace.advance(false));
            assert!(!pace.advance(false), "the notification is sent once");
        }
    }

    #[test]
    fn progress_is_sent_only_without_events() {
        let mut pace = WatchProgressState::default();
        assert!(!pace.advance(true));
        assert!(!pace.look(), "an event was sent in this interval");
        assert!(pace.look(), "the next interval was idle");
        assert!(!pace.advance(true));
        assert!(!pace.request_progress(), "an event arrived first");
        assert!(!pace.look());
        assert!(pace.look() && pace.request_progress());
        assert!(!pace.advance(true), "the event replaces the notification");
        pace.restart();
        assert!(!pace.look());
        assert!(pace.look() && pace.request_progress());
        pace.restart();
        assert!(pace.look(), "a restart clears the pending notification");
    }
}
