//! The pacing of watches across groups, which keeps their request rate independent of the number of groups.
//!
//! An event of such a watch needs a progress notification from every other group. Without a limit, a busy watch would
//! poll each group once per round trip. Instead, it polls them all once per *interval*, which grows with their number.
//! An event that follows a quiet interval is not delayed, and neither is a watch on a single group.

use std::collections::BTreeMap;
use std::time::Duration;

/// The interval for each group of a watch.
const INTERVAL_PER_GROUP: Duration = Duration::from_micros(500);
/// The longest interval. Pacing delays an event by at most two intervals.
const INTERVAL_MAX: Duration = Duration::from_millis(100);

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

#[cfg(test)]
mod tests {
    use super::*;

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
