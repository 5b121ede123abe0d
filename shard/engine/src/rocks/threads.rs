//! Starts RocksDB's flush and compaction threads at a lower CPU priority, so that they delay requests less.
//!
//! RocksDB's own option selects the idle scheduling class, in which a saturated node would never flush.

use std::sync::Once;

/// At this increase of the nice value, a thread gets a third of the CPU time of a competing one.
const NICE_INCREMENT: i32 = 5;

/// Starts the thread pools that all databases of the process share. Only the first call has an effect. After a failure,
/// RocksDB starts them at the normal priority.
pub(super) fn start_background_pools(jobs: i32) {
    static STARTED: Once = Once::new();
    // Only Linux has a nice value per thread, which new threads inherit.
    if !cfg!(target_os = "linux") {
        return;
    }
    let start = move || {
        if rustix::process::nice(NICE_INCREMENT).is_ok()
            && let Ok(mut pools) = rocksdb::Env::new()
        {
            // RocksDB divides the jobs in the same way.
            let flushes = (jobs / 4).max(1);
            pools.set_high_priority_background_threads(flushes);
            pools.set_background_threads((jobs - flushes).max(1));
        }
    };
    STARTED.call_once(|| {
        if let Ok(starting) = std::thread::Builder::new().spawn(start) {
            _ = starting.join();
        }
    });
}
