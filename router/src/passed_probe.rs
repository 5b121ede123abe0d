//! The last successful probe of a leader, whose latency extends the attempt timeout.

use std::time::Duration;

use caucus_ring::NodeId;
use tokio::time::Instant;

/// The attempt timeout as a multiple of a probe's latency. A probe can take one round trip, and a queued write eleven.
const PROBE_SLACK: u32 = 12;
/// The longest attempt timeout as a multiple of the configured one.
pub(crate) const GROWTH_MAX: u32 = 3;
/// The time for which a probe's latency extends the attempt timeout.
const PROBE_AGE_MAX: Duration = Duration::from_secs(10);

/// A probe for which a node has confirmed its leadership.
#[derive(Clone, Copy)]
pub(crate) struct PassedProbe {
    pub(crate) node: NodeId,
    pub(crate) sent_at: Instant,
    pub(crate) took: Duration,
}

impl PassedProbe {
    pub(crate) fn attempt_timeout(self, least: Duration, now: Instant) -> Duration {
        match now < self.sent_at + PROBE_AGE_MAX {
            true => (self.took * PROBE_SLACK).clamp(least, least * GROWTH_MAX),
            false => least,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_recent_slow_probe_extends_the_attempt_timeout() {
        let (node, sent_at, ms) = (NodeId(1), Instant::now(), Duration::from_millis);
        for (took, age, expected) in [
            (5, 0, 1500),
            (250, 0, 3000),
            (900, 0, 4500),
            (900, 10_000, 1500),
        ] {
            let passed = PassedProbe {
                node,
                sent_at,
                took: ms(took),
            };
            let timeout = passed.attempt_timeout(ms(1500), sent_at + ms(age));
            assert_eq!(timeout, ms(expected));
        }
    }
}
