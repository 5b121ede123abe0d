//! The adaptive timeout of oracle requests.
//!
//! A lost request must be abandoned quickly, because snapshot reads wait for it. But the oracle may be distant or slow,
//! and a timeout below its latency would fail forever. The timeout therefore doubles after each expiry, and follows the
//! observed latency after each response.

use std::time::Duration;

/// The timeout as a multiple of the last observed latency.
const SLACK: u32 = 4;
/// The maximum timeout as a multiple of the minimum. A batch waits for the node's request in flight and then for its
/// own, and each can take almost a second.
const GROWTH_MAX: u32 = 40;

/// The timeout of the next oracle request.
#[derive(Debug)]
pub(crate) struct AdaptiveTimeout {
    least: Duration,
    now: Duration,
}

impl AdaptiveTimeout {
    /// Creates a timeout with the given minimum.
    pub(crate) fn new(least: Duration) -> AdaptiveTimeout {
        AdaptiveTimeout { least, now: least }
    }

    /// Returns the timeout for the next request.
    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    /// Records the latency of a response.
    pub(crate) fn answered(&mut self, took: Duration) {
        self.now = self.bounded(took * SLACK);
    }

    /// Records a timeout.
    pub(crate) fn passed(&mut self) {
        self.now = self.bounded(self.now * 2);
    }

    fn bounded(&self, time: Duration) -> Duration {
        time.clamp(self.least, self.least * GROWTH_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn timeout_adapts_to_observed_latency() {
        let mut timeout = AdaptiveTimeout::new(50 * MS);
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
