//! The measured size of a group's state. It spares the leader a scan for each retry of a refused snapshot.

use std::sync::MutexGuard;

use caucus_engine::keys;
use caucus_sync::Mutex;
use prost::Message;
use tokio::time::Instant;

use crate::wire;

/// A measurement serves for this multiple of its duration.
const LIFETIME_FACTOR: u32 = 10;
/// A measurement expires early once the engine's estimate has changed by this fraction.
const CHANGE_DIVISOR: u64 = 8;

/// The sizes that a scan of the state has found so far.
pub(super) struct ScannedSize {
    /// The compressed size of the group's tables, without blob files.
    table_bytes: u64,
    total_bytes: u64,
    /// The size of the large values, which blob files store without further compression.
    value_bytes: u64,
}

impl ScannedSize {
    pub(super) fn new(table_bytes: u64) -> ScannedSize {
        ScannedSize {
            table_bytes,
            total_bytes: 0,
            value_bytes: 0,
        }
    }

    pub(super) fn add(&mut self, pairs: &[wire::Pair]) {
        for pair in pairs {
            let bytes = pair.encoded_len() as u64;
            self.total_bytes += bytes;
            if pair.key.first() == Some(&keys::state_kind::VALUE) {
                self.value_bytes += bytes;
            }
        }
    }

    /// Returns the lower of two estimates: the total ignores compression, and the tables include deleted data.
    /// The result never decreases during a scan.
    pub(super) fn bytes(&self) -> u64 {
        self.total_bytes.min(self.table_bytes + self.value_bytes)
    }
}

/// The latest measurement.
#[derive(Default)]
pub(crate) struct StateSize(Mutex<Option<Measurement>>);

#[derive(Clone, Copy)]
struct Measurement {
    bytes: u64,
    estimate: u64,
    expires_at: Instant,
}

impl StateSize {
    fn lock(&self) -> MutexGuard<'_, Option<Measurement>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Returns the measured size, if it is still valid for the present estimate.
    pub(super) fn get(&self, estimate: u64) -> Option<u64> {
        let latest = (*self.lock())?;
        let is_similar = latest.estimate.abs_diff(estimate) <= latest.estimate / CHANGE_DIVISOR;
        (is_similar && Instant::now() < latest.expires_at).then_some(latest.bytes)
    }

    /// Records the result of a scan that has just ended.
    pub(super) fn record(&self, bytes: u64, estimate: u64, started: Instant) {
        *self.lock() = Some(Measurement {
            bytes,
            estimate,
            expires_at: Instant::now() + LIFETIME_FACTOR * started.elapsed(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::advance;

    #[test]
    fn a_scan_counts_compressed_tables_and_omits_deleted_data() {
        // Each pair takes 100 bytes with its tags and lengths.
        let pair = |kind: u8| wire::Pair {
            key: vec![kind].into(),
            value: vec![0u8; 95].into(),
        };
        for (table_bytes, expected) in [(100, 200), (400, 500), (9000, 500)] {
            let mut size = ScannedSize::new(table_bytes);
            size.add(&[keys::state_kind::CURRENT; 4].map(pair));
            size.add(&[pair(keys::state_kind::VALUE)]);
            assert_eq!(size.bytes(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_measurement_serves_until_it_expires_or_the_estimate_changes() {
        let (size, started) = (StateSize::default(), Instant::now());
        assert_eq!(size.get(800), None);
        advance(Duration::from_secs(30)).await;
        size.record(300, 800, started);
        advance(Duration::from_secs(299)).await;
        let found = [699, 700, 900, 901].map(|estimate| size.get(estimate));
        assert_eq!(found, [None, Some(300), Some(300), None]);
        advance(Duration::from_secs(1)).await;
        assert_eq!(size.get(800), None);
    }
}
