//! The pacing of watches across groups, which keeps their request rate independent of the number of groups.
//!
//! An event of such a watch needs a progress notification from every other group. Without a limit, a busy watch would
//! poll each group once per round trip. Instead, it polls them all once per *interval*, which grows with their number.
//! An event that follows a quiet interval is not delayed, and neither is a watch on a single group.
//!
//! A busy group needs no progress request, because its next event reports a higher position anyway.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// The interval for each group of a watch.
const INTERVAL_PER_GROUP: Duration = Duration::from_micros(500);
/// The longest interval. Pacing delays an event by at most two intervals.
const INTERVAL_MAX: Duration = Duration::from_millis(100);
/// A group is busy while the mean gap between its responses with events is below this time.
const BUSY_GAP: Duration = Duration::from_millis(5);
/// The longest wait for the next event of a busy group.
const EVENT_WAIT_MAX: Duration = Duration::from_millis(10);

/// Returns the interval of a watch that merges this many groups.
pub(crate) fn interval(groups: usize) -> Duration {
    let groups = u32::try_from(groups).unwrap_or(u32::MAX);
    (INTERVAL_PER_GROUP * groups).min(INTERVAL_MAX)
}

/// The intervals of the watches on one group, each with its number of watches.
#[derive(Debug, Default)]
pub(crate) struct PollIntervals(BTreeMap<Duration, usize>);

impl PollIntervals {
    pub(crate) fn add(&mut self, interval: Duration) {
        *self.0.entry(interval).or_default() += 1;
    }

    pub(crate) fn remove(&mut self, interval: Duration) {
        match self.0.get_mut(&interval) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => _ = self.0.remove(&interval),
        }
    }

    /// Returns the interval that satisfies all watches.
    pub(crate) fn shortest(&self) -> Duration {
        self.0.keys().next().copied().unwrap_or_default()
    }
}

/// The time of a group's last response with events, and the moving average of the gaps between such responses.
#[derive(Debug, Default)]
pub(crate) struct EventRate(Option<(Instant, Duration)>);

impl EventRate {
    /// Records a response with events.
    pub(crate) fn record(&mut self, now: Instant) {
        let mean = self.0.map_or(EVENT_WAIT_MAX, |(last, mean)| {
            (mean * 7 + now.duration_since(last).min(BUSY_GAP * 8)) / 8
        });
        self.0 = Some((now, mean));
    }

    /// Returns the time by which the next event is expected, or `None` if the group is not busy.
    pub(crate) fn next_expected_by(&self) -> Option<Instant> {
        let (last, mean) = self.0?;
        (mean < BUSY_GAP).then(|| last + EVENT_WAIT_MAX.min(mean * 3))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_group_has_an_expected_event() {
        let (mut rate, mut now) = (EventRate::default(), Instant::now());
        for (gap_ms, responses, wait) in [
            (1, 3, None),
            (4, 50, Some(EVENT_WAIT_MAX)),
            (1000, 1, None),
            (6, 50, None),
        ] {
            for _ in 0..responses {
                now += Duration::from_millis(gap_ms);
                rate.record(now);
            }
            assert_eq!(rate.next_expected_by().map(|by| by - now), wait);
        }
    }

    #[test]
    fn interval_grows_with_the_groups_up_to_a_limit() {
        let milliseconds = [6, 12, 200, usize::MAX].map(|groups| interval(groups).as_millis());
        assert_eq!(milliseconds, [3, 6, 100, 100]);
    }

    #[test]
    fn most_urgent_watch_determines_the_interval() {
        let mut intervals = PollIntervals::default();
        for added in [interval(6), Duration::ZERO, Duration::ZERO] {
            intervals.add(added);
        }
        intervals.remove(Duration::ZERO);
        assert_eq!(intervals.shortest(), Duration::ZERO);
        intervals.remove(Duration::ZERO);
        assert_eq!(intervals.shortest(), interval(6));
    }
}
