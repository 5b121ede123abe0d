//! The age of history, which survives restarts and leader changes (placement/protocols/history-holds.md).
//!
//! The *retention clock* is the sum of the intervals that placement leaders have measured on their monotonic clocks. Each
//! interval lies between two consecutive samples, so the retention clock is never faster than real time.

use std::time::Duration;

use prost::Message;

use super::HistoryHolds;

/// Thinning leaves no gap above this fraction of its age, so the number of samples is logarithmic in the oldest age.
const GAP_DIVISOR: u64 = 20;

/// A revision that had been granted when the retention clock showed a time.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct AgeSample {
    #[prost(uint64, tag = "1")]
    revision: u64,
    #[prost(uint64, tag = "2")]
    clock_ms: u64,
}

/// The arguments of [`HoldCommand::Tick`](super::HoldCommand::Tick).
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RetentionTick {
    /// The retention clock as the sender has seen it. The tick has no effect if the clock has advanced since.
    #[prost(uint64, tag = "1")]
    pub from_ms: u64,
    /// The time since the sender saw that value.
    #[prost(uint64, tag = "2")]
    pub elapsed_ms: u64,
    /// A revision that has been granted.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

impl HistoryHolds {
    /// Returns the retention clock, which starts at 0.
    pub fn clock_ms(&self) -> u64 {
        self.ages.last().map_or(0, |last| last.clock_ms)
    }

    /// Returns the latest revision known to have been granted at least `age` ago, or 0.
    pub fn revision_older_than(&self, age: Duration) -> u64 {
        let found = self.revision_ages().rfind(|it| it.1 >= age);
        found.map_or(0, |(revision, _)| revision)
    }

    /// Returns the sampled revisions with a lower bound of their ages, oldest first.
    pub fn revision_ages(&self) -> impl DoubleEndedIterator<Item = (u64, Duration)> {
        let now_ms = self.clock_ms();
        let samples = self.ages.iter();
        samples.map(move |it| (it.revision, Duration::from_millis(now_ms - it.clock_ms)))
    }

    pub(super) fn tick(&mut self, tick: RetentionTick) {
        let clock_ms = tick.from_ms.saturating_add(tick.elapsed_ms);
        if tick.from_ms != self.clock_ms() || clock_ms == tick.from_ms {
            return;
        }
        let (revision, removable) = (tick.revision, self.removable);
        // The oldest sample stays, so that an age beyond the remaining history is known to have nothing to discard.
        let oldest = self.ages.first().copied();
        self.ages
            .retain(|it| it.revision >= removable || Some(*it) == oldest);
        self.ages.push(AgeSample { revision, clock_ms });
        let mut index = 1;
        while let Some(next_ms) = self.ages.get(index + 1).map(|next| next.clock_ms) {
            if next_ms - self.ages[index - 1].clock_ms <= (clock_ms - next_ms) / GAP_DIVISOR {
                self.ages.remove(index);
            } else {
                index += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::holds::HoldCommand;

    fn tick(from_ms: u64, elapsed_ms: u64, revision: u64) -> HoldCommand {
        HoldCommand::Tick(RetentionTick {
            from_ms,
            elapsed_ms,
            revision,
        })
    }

    #[test]
    fn an_interval_counts_only_once() {
        let mut state = HistoryHolds::default();
        assert_eq!(state.apply(&tick(0, 0, 5)), Ok(false));
        assert_eq!(state.apply(&tick(0, 1000, 5)), Ok(true));
        // A retry, and the late tick of a deposed leader.
        assert_eq!(state.apply(&tick(0, 1000, 5)), Ok(false));
        assert_eq!(state.apply(&tick(0, 9000, 6)), Ok(false));
        assert_eq!(state.clock_ms(), 1000);
    }

    #[test]
    fn age_samples_are_few_and_never_too_young() {
        const DAY_S: u64 = 86_400;
        let mut state = HistoryHolds::default();
        // The cluster grants one revision a second.
        for second in (60..=DAY_S).step_by(60) {
            let command = tick(state.clock_ms(), 60_000, second);
            assert_eq!(state.apply(&command), Ok(true));
        }
        assert!(state.ages.len() < 300);
        for keep in (0..DAY_S).step_by(97) {
            let kept = DAY_S - state.revision_older_than(Duration::from_secs(keep));
            let excess_max = (keep / 20).max(60);
            assert!((keep..=keep + excess_max).contains(&kept), "{keep}: {kept}");
        }
        assert_eq!(state.apply(&HoldCommand::Remove(DAY_S)), Ok(true));
        assert_eq!(state.apply(&tick(DAY_S * 1000, 1, DAY_S)), Ok(true));
        assert_eq!(state.ages.len(), 3);
        assert_eq!(state.revision_older_than(Duration::from_secs(3600)), 60);
    }
}
