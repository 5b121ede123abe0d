//! The adaptive timeout of oracle requests.
//!
//! A lost request must be abandoned quickly, because snapshot reads wait for it. But the oracle may be distant or slow,
//! and a timeout below its latency would fail forever. The timeout therefore doubles after each expiry, and follows the
//! observed latency after each response.

use std::time::Duration;

/// The timeout as a multiple of the last observed latency.
const SLACK: u32 = 4;
/// The longest wait of a batch, which waits for the node's request in flight and then for its own.
pub(crate) const BATCH_WAIT_MAX: Duration = Duration::from_secs(2);

/// The timeout of the next oracle request.
#[derive(Debug)]
pub struct AdaptiveTimeout {
    least: Duration,
    most: Duration,
    now: Duration,
}

impl AdaptiveTimeout {
    /// Creates a timeout with the given bounds. The minimum takes precedence.
    pub fn new(least: Duration, most: Duration) -> AdaptiveTimeout {
        AdaptiveTimeout {
            least,
            most,
            now: least,
        }
    }

    /// Returns the timeout for the next request.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Records the latency of a response.
    pub fn answered(&mut self, took: Duration) {
        self.now = self.bounded(took * SLACK);
    }

    /// Records a timeout.
    pub fn passed(&mut self) {
        self.now = self.bounded(self.now * 2);
    }

    fn bounded(&self, time: Duration) -> Duration {
        time.min(self.most).max(self.least)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_small_minimum_does_not_lower_the_maximum() {
        for (least, expected) in [(10_u32, 2000), (5000, 5000)] {
            let mut timeout = AdaptiveTimeout::new(least * MS, BATCH_WAIT_MAX);
            (0..40).for_each(|_| timeout.passed());
            assert_eq!(timeout.now().as_millis(), expected);
        }
    }

    #[test]
    fn timeout_adapts_to_observed_latency() {
        let mut timeout = AdaptiveTimeout::new(50 * MS, BATCH_WAIT_MAX);
        assert_eq!(timeout.now(), 50 * MS);
        timeout.passed();
        timeout.passed();
        assert_eq!(timeout.now(), 200 * MS);
        timeout.answered(120 * MS);
        assert_eq!(timeout.now(), 480 * MS);
        timeout.answered(2 * MS);
        assert_eq!(
            timeout.now(),
            50 * MS,
            "the timeout must return to its minimum"
        );
        (0..40).for_each(|_| timeout.passed());
        assert_eq!(timeout.now(), 2000 * MS, "the timeout must be capped");
    }
}
