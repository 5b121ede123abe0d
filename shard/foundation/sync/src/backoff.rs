//! Exponential backoff with jitter, for the retry loops of the server, the commands and the SDK.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

/// A ceiling stops growing after this many retries, which bounds the cost of computing it.
const GROWTH_STEPS_MAX: u32 = 64;

/// The delays of one retry loop. Each delay lies between half of its ceiling and the ceiling, which grows with each retry.
///
/// Jitter only shortens a delay, so the maximum bounds the time that a loop needs to notice a recovery.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    /// Each retry raises the ceiling by `ceiling / growth_divisor`.
    growth_divisor: u32,
    retries: u32,
}

impl Backoff {
    /// Creates a backoff whose ceiling doubles from `first` up to `max`.
    pub const fn new(first: Duration, max: Duration) -> Backoff {
        Backoff {
            first,
            max,
            growth_divisor: 1,
            retries: 0,
        }
    }

    /// Like [`new`](Self::new), but the ceiling grows by half. It suits a poll whose last delay adds to a request's latency.
    pub const fn gradual(first: Duration, max: Duration) -> Backoff {
        Backoff {
            growth_divisor: 2,
            ..Backoff::new(first, max)
        }
    }

    /// Returns one delay of a loop whose ceiling does not grow.
    pub fn jitter(ceiling: Duration) -> Duration {
        Backoff::new(ceiling, ceiling).next_delay()
    }

    /// Returns a server's `Retry-After` plus up to half of that time, so that clients that were refused together return apart.
    pub fn jitter_above(retry_after: Duration) -> Duration {
        retry_after.saturating_add(share_of(retry_after / 2, random_seed()))
    }

    /// Returns the delay before the next retry.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.seeded_delay(self.retries, random_seed());
        self.retries = self.retries.saturating_add(1);
        delay
    }

    /// Returns the number of delays since the last reset.
    pub fn retries(&self) -> u32 {
        self.retries
    }

    /// Returns to the first ceiling.
    pub fn reset(&mut self) {
        self.retries = 0;
    }

    /// Returns the delay that follows `retries` earlier ones, as a pure function of a seed.
    pub fn seeded_delay(&self, retries: u32, seed: u64) -> Duration {
        let half = self.ceiling(retries) / 2;
        half + share_of(half, seed.wrapping_add(u64::from(retries) + 1))
    }

    /// Returns the longest delay that follows `retries` earlier ones. A caller uses it directly if jitter would do harm.
    pub fn ceiling(&self, retries: u32) -> Duration {
        let grow = |it: Duration, _| it.saturating_add(it / self.growth_divisor);
        let steps = 0..retries.min(GROWTH_STEPS_MAX);
        steps.fold(self.first, grow).min(self.max)
    }
}

/// The standard library seeds its hashers from `getrandom`, which the simulator replaces, so simulations stay deterministic.
fn random_seed() -> u64 {
    RandomState::new().hash_one(0_u8)
}

/// Returns a uniformly distributed part of `whole`. SplitMix64's output function separates consecutive seeds.
fn share_of(whole: Duration, seed: u64) -> Duration {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^= z >> 31;
    whole.mul_f64((z >> 11) as f64 / (1_u64 << 53) as f64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn ceilings_grow_up_to_the_maximum() {
        let ceilings = |it: Backoff| [0, 1, 2, 3, u32::MAX].map(|n| it.ceiling(n).as_millis());
        assert_eq!(ceilings(Backoff::new(8 * MS, 50 * MS)), [8, 16, 32, 50, 50]);
        assert_eq!(
            ceilings(Backoff::gradual(8 * MS, 50 * MS)),
            [8, 12, 18, 27, 50]
        );
    }

    #[test]
    fn a_delay_is_in_the_upper_half_of_its_ceiling() {
        for max in [Duration::ZERO, 5000 * MS, Duration::MAX] {
            let mut backoff = Backoff::new(2000 * MS, max);
            for retries in 0..100 {
                assert_eq!(backoff.retries(), retries);
                let ceiling = backoff.ceiling(retries);
                assert!((ceiling / 2..=ceiling).contains(&backoff.next_delay()));
            }
            backoff.reset();
            assert!(backoff.next_delay() <= 2000 * MS);
        }
    }

    /// Returns the tenths of a second in which 1,000 clients retry.
    fn tenths(delay: impl Fn(u64) -> Duration) -> BTreeSet<u128> {
        let tenth = |client| delay(client).as_millis() / 100;
        (0..1000).map(tenth).collect()
    }

    #[test]
    fn clients_that_fail_together_retry_apart() {
        let backoff = Backoff::new(998 * MS, 998 * MS);
        for found in [
            tenths(|seed| backoff.seeded_delay(0, seed) + MS),
            tenths(|_| Backoff::jitter(998 * MS) + MS),
        ] {
            assert_eq!(found, BTreeSet::from([5, 6, 7, 8, 9]));
        }
    }

    #[test]
    fn jitter_never_shortens_retry_after() {
        let found = tenths(|_| Backoff::jitter_above(900 * MS));
        assert_eq!(found, BTreeSet::from([9, 10, 11, 12, 13]));
    }
}
