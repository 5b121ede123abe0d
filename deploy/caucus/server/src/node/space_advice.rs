//! The advice in the error of a node that exits on a full disk. The status cannot give that advice if no node runs, or if the
//! placement leader has no report of the full disk.

use std::path::PathBuf;

use caucus_process::fatal::Fatal;

use crate::config::ValidatedConfig;

/// The settings that determine the space for the next start.
pub(crate) struct SpaceAdvice {
    data_dir: PathBuf,
    reserve_bytes: u64,
    /// The limit of the memtables, which bounds the data that a start recovers from the logs.
    unflushed_bytes_max: u64,
}

impl SpaceAdvice {
    pub(crate) fn new(config: &ValidatedConfig) -> SpaceAdvice {
        SpaceAdvice {
            data_dir: config.node.data_dir.clone(),
            reserve_bytes: config.storage.free_space_reserve_bytes,
            unflushed_bytes_max: config.memory_plan().write_buffers_bytes as u64,
        }
    }

    /// Appends the advice to an error, if the disk is full now.
    pub(crate) fn add_to(&self, mut fatal: Fatal) -> Fatal {
        if let Ok(disk) = rustix::fs::statvfs(&self.data_dir)
            && !fatal.message.is_empty()
        {
            let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
            if let Some(advice) = self.advice(bytes(disk.f_bavail), bytes(disk.f_blocks)) {
                fatal.message.push_str(&advice);
            }
        }
        fatal
    }

    fn advice(&self, free_bytes: u64, total_bytes: u64) -> Option<String> {
        // The engine limits the reserve and the memtables on a small disk.
        let [reserve, unflushed] =
            [self.reserve_bytes, self.unflushed_bytes_max].map(|it| it.min(total_bytes / 4));
        (free_bytes < reserve).then(|| {
            let mib = (2 * reserve + unflushed - free_bytes).div_ceil(1 << 20);
            format!(
                "; the disk is full: free or add at least {mib} MiB of disk space before the next start"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_needs_twice_the_reserve_and_the_unflushed_data() {
        let space = SpaceAdvice {
            data_dir: PathBuf::new(),
            reserve_bytes: 64 << 20,
            unflushed_bytes_max: 100 << 20,
        };
        for (free_mib, total_mib, needed_mib) in [(0, 2048, 228), (28, 2048, 200), (0, 32, 24)] {
            let advice = space.advice(free_mib << 20, total_mib << 20);
            let expected = format!("at least {needed_mib} MiB");
            assert!(advice.is_some_and(|it| it.contains(&expected)));
        }
        assert_eq!(space.advice(64 << 20, 2048 << 20), None);
    }
}
