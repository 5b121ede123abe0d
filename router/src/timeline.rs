//! Maps an age to a revision, for compaction by age.
//!
//! A router samples the last granted revision. A sample gets its time when the response arrives, so its revision is at least
//! as old as the sample. The samples are in memory and use the monotonic clock, so a restart loses them; compaction
//! therefore also uses the catalog's retention clock, which is coarser. Compaction does not use the
//! recorded times of revisions, because a wall clock that jumps forward would then discard recent history.

use std::sync::MutexGuard;
use std::time::Duration;

use caucus_ring::Revision;
use caucus_sync::Mutex;
use tokio::time::Instant;

/// Thinning leaves no gap above this fraction of its age, so the number of samples is logarithmic in the uptime.
const GAP_DIVISOR: u32 = 20;

/// The result of [`Router::revision_at_age`](crate::Router::revision_at_age).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgeLookup {
    /// The newest sample that is old enough.
    Found {
        /// The last revision that had been granted at the time of the sample.
        revision: Revision,
        /// The age of the sample; never below the requested age.
        age: Duration,
    },
    /// No sample is old enough.
    Unknown {
        /// The age of the oldest sample.
        oldest: Duration,
    },
}

impl AgeLookup {
    /// Extends the lookup of the age `wanted` by another sample.
    pub(crate) fn with_sample(self, revision: Revision, age: Duration, wanted: Duration) -> Self {
        match self {
            Self::Found { revision: best, .. } if age < wanted || revision <= best => self,
            Self::Unknown { oldest } if age < wanted => Self::Unknown {
                oldest: oldest.max(age),
            },
            Self::Found { .. } | Self::Unknown { .. } => Self::Found { revision, age },
        }
    }
}

/// The samples, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Timeline(Mutex<Vec<(Instant, Revision)>>);

impl Timeline {
    fn samples(&self) -> MutexGuard<'_, Vec<(Instant, Revision)>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    pub(crate) fn record(&self, now: Instant, revision: Revision) {
        let mut samples = self.samples();
        // Concurrent callers can arrive out of order. A later time only underestimates the age.
        let now = samples.last().map_or(now, |last| last.0.max(now));
        samples.push((now, revision));
        let mut index = 1;
        while let Some(&(next, _)) = samples.get(index + 1) {
            if next - samples[index - 1].0 <= (now - next) / GAP_DIVISOR {
                samples.remove(index);
            } else {
                index += 1;
            }
        }
    }

    pub(crate) fn lookup(&self, now: Instant, age: Duration) -> AgeLookup {
        let samples = self.samples();
        match samples.iter().rfind(|(at, _)| now - *at >= age) {
            Some(&(at, revision)) => AgeLookup::Found {
                revision,
                age: now - at,
            },
            None => AgeLookup::Unknown {
                oldest: samples.first().map_or(Duration::ZERO, |(at, _)| now - *at),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_beyond_the_oldest_sample_is_unknown() {
        let (timeline, start) = (Timeline::default(), Instant::now());
        timeline.record(start, Revision(7));
        let (oldest, age) = (Duration::from_secs(59), Duration::from_secs(60));
        let early = timeline.lookup(start + oldest, age);
        assert_eq!(early, AgeLookup::Unknown { oldest });
        let revision = Revision(7);
        let in_time = timeline.lookup(start + age, age);
        assert_eq!(in_time, AgeLookup::Found { revision, age });
    }

    #[test]
    fn thinned_samples_are_few_and_never_too_young() {
        const DAY_SECONDS: u64 = 86_400;
        let (timeline, start) = (Timeline::default(), Instant::now());
        // The cluster grants one revision a second.
        for second in (0..=DAY_SECONDS).step_by(10) {
            timeline.record(start + Duration::from_secs(second), Revision(second));
        }
        assert!(timeline.samples().len() < 300);
        let now = start + Duration::from_secs(DAY_SECONDS);
        for keep in (0..=DAY_SECONDS).step_by(27) {
            let found = timeline.lookup(now, Duration::from_secs(keep));
            let AgeLookup::Found { revision, age } = found else {
                panic!("{keep}: {found:?}");
            };
            let kept = DAY_SECONDS - revision.0;
            assert_eq!(kept, age.as_secs());
            let excess_max = (keep / 20).max(10);
            assert!((keep..=keep + excess_max).contains(&kept), "{keep}: {kept}");
        }
    }
}
