//! Checks that the keys of an abandoned lease are deleted within the bound of the guarantees page.
//!
//! The bound depends on the network and on the failures, so only a test that controls both can apply it. All times are in ms.

/// The fixed part of the bound.
const DELAY_MS: u64 = 3_000;
/// The round trips for the steps that end a lease, and for the transactions that hold locks on its keys.
const ROUND_TRIPS: u64 = 50;

/// The conditions that determine how late a lease may end.
#[derive(Debug, Clone, Copy, Default)]
pub struct ExpiryBound {
    /// The longest round trip between two nodes, including a disk sync.
    pub round_trip_ms: u64,
    /// The time for which a group was unavailable.
    pub outage_ms: u64,
    /// The number of leader changes, stalls and vnode moves, each of which can restart the TTL.
    pub restarts: u64,
}

/// A lease that its client no longer renews.
#[derive(Debug, Clone, Copy)]
pub struct AbandonedLease {
    /// The lease's ID.
    pub id: u64,
    /// The TTL, as the slowest clock of a node measures it.
    pub ttl_ms: u64,
    /// The time of the response to the grant or to the last keepalive.
    pub renewed_at_ms: u64,
}

impl ExpiryBound {
    /// Returns the longest time from the last keepalive to the deletion of the keys.
    pub fn lifetime_ms_max(&self, ttl_ms: u64) -> u64 {
        let ttls = (1 + self.restarts) * (ttl_ms + ttl_ms / 50);
        ttls + DELAY_MS + ROUND_TRIPS * self.round_trip_ms + self.outage_ms
    }

    /// Checks a request that has found a key of the lease: a linearizable read, or a write that the key fences.
    pub fn check_key_seen(&self, lease: &AbandonedLease, sent_at_ms: u64) -> Result<(), String> {
        let lifetime = sent_at_ms.saturating_sub(lease.renewed_at_ms);
        let max = self.lifetime_ms_max(lease.ttl_ms);
        match lifetime <= max {
            true => Ok(()),
            false => Err(format!(
                "lease {} had a key {lifetime} ms after its last keepalive; the bound is {max} ms",
                lease.id
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_after_the_bound_is_a_violation() {
        let lease = AbandonedLease {
            id: 7,
            ttl_ms: 5_000,
            renewed_at_ms: 1_000,
        };
        for (outage_ms, restarts, last) in [(0, 0, 9_600), (2_000, 1, 16_700)] {
            let bound = ExpiryBound {
                round_trip_ms: 10,
                outage_ms,
                restarts,
            };
            assert_eq!(bound.check_key_seen(&lease, last), Ok(()));
            assert!(bound.check_key_seen(&lease, last + 1).is_err());
        }
    }
}
