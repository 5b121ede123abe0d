//! The incoming snapshots that do not fit on the disk. The node reports their size, so that the status can ask for the space.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use caucus_sync::Mutex;
use tokio::time::Instant;

/// A refusal expires after this time. A leader retries within a minute, and may scan its state first.
const LIFETIME: Duration = Duration::from_secs(180);

/// The latest refusal of a snapshot for each group.
#[derive(Default)]
pub(crate) struct SnapshotRefusals(Mutex<BTreeMap<u32, Refusal>>);

struct Refusal {
    at: Instant,
    announced_bytes: u64,
    /// The smaller of the last two announcements, because a leader alternates between an upper bound and the exact size.
    /// After a single refusal, the size is 0, because the exact size may still fit.
    size_bytes: u64,
}

impl SnapshotRefusals {
    fn current(&self) -> MutexGuard<'_, BTreeMap<u32, Refusal>> {
        let mut all = self.0.lock().expect("the mutex is not poisoned");
        all.retain(|_, it| it.at.elapsed() < LIFETIME);
        all
    }

    /// Records the size that a leader has announced, and the room at that time.
    pub(crate) fn record(&self, group: u32, announced_bytes: u64, room_bytes: u64) {
        let mut all = self.current();
        let previous_bytes = all.remove(&group).map_or(0, |it| it.announced_bytes);
        if announced_bytes > room_bytes {
            let refusal = Refusal {
                at: Instant::now(),
                announced_bytes,
                size_bytes: announced_bytes.min(previous_bytes),
            };
            all.insert(group, refusal);
        }
    }

    pub(crate) fn forget(&self, group: u32) {
        self.current().remove(&group);
    }

    /// Returns the total size of the refused snapshots that still exceed the room.
    pub(crate) fn bytes(&self, room_bytes: u64) -> u64 {
        let all = self.current();
        let sizes = all.values().map(|it| it.size_bytes);
        let refused = sizes.filter(|bytes| *bytes > room_bytes);
        refused.fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_repeated_refusal_counts_with_its_exact_size_until_it_fits_or_expires() {
        let refusals = SnapshotRefusals::default();
        for (announced, expected) in [(900, 0), (300, 300), (900, 300), (50, 0), (900, 0)] {
            refusals.record(1, announced, 100);
            assert_eq!(refusals.bytes(100), expected, "{announced}");
        }
        for (group, announced) in [(1, 300), (2, 200), (2, 200)] {
            refusals.record(group, announced, 100);
        }
        let totals = [100, 200, 300].map(|room| refusals.bytes(room));
        assert_eq!(totals, [500, 300, 0]);
        refusals.forget(1);
        assert_eq!(refusals.bytes(100), 200);
        tokio::time::advance(LIFETIME).await;
        assert_eq!(refusals.bytes(100), 0);
    }
}
