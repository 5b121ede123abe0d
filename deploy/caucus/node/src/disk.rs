//! The node's report of its disk, from which the status derives its advice.

use caucus_api::placement::DiskReport;
use caucus_engine::Stats;

/// The estimated sizes of what occupies a node's disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskUsage {
    /// The current keys and values in the data files.
    pub live_bytes: u64,
    /// The history in the data files.
    pub history_bytes: u64,
    /// The files outside the store on the same file system.
    pub other_bytes: u64,
}

impl DiskUsage {
    pub(crate) fn report(self, stats: &Stats, snapshot_bytes: u64) -> DiskReport {
        // Writes resume at 1.25 times the reserve. The target is higher, so that the next flush does not stop them again.
        let target = stats.reserve_bytes.saturating_mul(2);
        let target = target.saturating_add(stats.memtable_bytes);
        let target = target.saturating_add(snapshot_bytes);
        let needed_bytes = target.saturating_sub(stats.free_bytes);
        DiskReport {
            is_low: stats.low_space,
            free_bytes: stats.free_bytes,
            needed_bytes: needed_bytes.max(stats.reserve_bytes / 4).max(1),
            live_bytes: self.live_bytes,
            history_bytes: self.history_bytes,
            other_bytes: self.other_bytes,
            snapshot_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_needed_space_covers_refused_snapshots() {
        let stats = Stats {
            reserve_bytes: 64,
            free_bytes: 100,
            memtable_bytes: 10,
            ..Stats::default()
        };
        let needed = |bytes| DiskUsage::default().report(&stats, bytes).needed_bytes;
        assert_eq!([0, 500].map(needed), [38, 538]);
    }
}
