//! Selects the updates of a watch's position that become `progress` messages.

use std::time::Duration;

use caucus_access::ProgressTimer;

/// The schedule of `progress` messages. A long interval is divided into ticks, each of which refreshes the position.
pub(super) struct NotificationSchedule {
    /// The number of ticks per notification, or 0 without notifications.
    period: u16,
    /// The number of ticks since the last notification.
    ticks: u16,
}

impl NotificationSchedule {
    /// Returns the schedule for the client's interval, and the duration of a tick.
    pub(super) fn new(every: Option<Duration>) -> (NotificationSchedule, Duration) {
        let seconds = every.unwrap_or_default().as_secs();
        let period = seconds.div_ceil(ProgressTimer::INTERVAL.as_secs()) as u16;
        let tick = every.and_then(|every| every.checked_div(period.into()));
        (
            NotificationSchedule { period, ticks: 0 },
            tick.unwrap_or(ProgressTimer::INTERVAL),
        )
    }

    /// Counts a tick, and returns whether a notification is due.
    pub(super) fn tick(&mut self) -> bool {
        self.ticks = self.period.min(self.ticks + 1);
        self.period > 0 && self.ticks == self.period
    }

    /// Returns whether an update without events becomes a message. One that no tick has requested comes from a catch-up.
    pub(super) fn take_update(&mut self) -> bool {
        if self.ticks == self.period {
            self.ticks = 0;
        }
        self.period > 0 && self.ticks == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_updates_add_no_notifications() {
        for (every, tick_seconds, expected) in [
            (None, 10, vec![]),
            (Some(2), 2, vec![1, 2, 3, 4, 5, 6]),
            (Some(24), 8, vec![3, 6]),
            (Some(60), 10, vec![6]),
        ] {
            let (mut schedule, tick) = NotificationSchedule::new(every.map(Duration::from_secs));
            assert_eq!(tick, Duration::from_secs(tick_seconds));
            for number in 1..=6 {
                assert_eq!(schedule.tick(), expected.contains(&number));
                assert_eq!(schedule.take_update(), expected.contains(&number));
            }
        }
    }
}
