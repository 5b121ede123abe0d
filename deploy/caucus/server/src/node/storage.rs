//! Derives the storage engine and the Raft options from the configuration.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;

use caucus_engine::Engine;
use caucus_engine::memory::MemoryEngine;
use caucus_engine::rocks::{self, RocksEngine};

use rustix::process::{Resource, getrlimit};

use crate::config::{self, ValidatedConfig};
use crate::identity::{DataDir, MARKS};

/// The file descriptors reserved for peer connections and other uses.
const OTHER_FILES: u64 = 8192;
/// The log of one group may use at most the disk size divided by this number.
const LOG_DIVISOR: u64 = 64;
/// The log size that a group is always allowed, however small the disk is.
const LOG_BYTES_MIN: u64 = 256 << 10;
/// The share of the memtable limits that a node uses, in percent, by its ID.
const MEMTABLE_PERCENTS: [usize; 5] = [78, 100, 85, 71, 92];
/// The minimum number of background jobs: one flush and one compaction.
const JOBS_MIN: usize = 2;
/// The maximum derived number of background jobs. Each running compaction needs memory and temporary disk space.
const DERIVED_JOBS_MAX: usize = 8;

/// Opens the configured storage engine.
pub(super) fn open(
    config: &ValidatedConfig,
    data_dir: &DataDir,
) -> Result<Arc<dyn Engine>, caucus_engine::Error> {
    check_store_exists(data_dir)?;
    let storage = &config.storage;
    let memory = config.memory_plan();
    super::telemetry::record_settings(&memory, config);
    let node = data_dir.node().map_or(config.node.id, NonZeroU32::get);
    Ok(match storage.engine {
        config::Engine::Memory => Arc::new(MemoryEngine::new()),
        config::Engine::RocksDb => Arc::new(RocksEngine::open(
            data_dir.store(),
            rocks::Options {
                block_cache_bytes: memory.block_cache_bytes,
                write_buffer_bytes: staggered(memory.write_buffer_bytes, node),
                write_buffers_bytes: staggered(memory.write_buffers_bytes, node),
                reserve_bytes: storage.free_space_reserve_bytes,
                open_files_max: files_max(config),
                background_jobs: background_jobs(
                    storage.background_jobs,
                    config.node.threads_wanted(),
                ),
                ..rocks::Options::default()
            },
        )?),
    })
}

/// Returns the number of threads for flushes and compactions. A setting of 0 derives it from the node's `threads`.
fn background_jobs(setting: u32, threads: usize) -> i32 {
    let jobs = match setting {
        0 => threads.clamp(JOBS_MIN, DERIVED_JOBS_MAX),
        jobs => jobs as usize,
    };
    i32::try_from(jobs).unwrap_or(i32::MAX)
}

/// Returns a node's share of a memtable limit. The replicas of a group receive the same writes, so with equal limits they
/// would all flush and compact at the same time, and no quorum could avoid the delay.
fn staggered(bytes: usize, node: u32) -> usize {
    let percent = MEMTABLE_PERCENTS[node as usize % MEMTABLE_PERCENTS.len()];
    bytes - bytes / 100 * (100 - percent)
}

/// Refuses a registered node without a store, whose replicas would restart empty under their old IDs.
fn check_store_exists(data_dir: &DataDir) -> Result<(), caucus_engine::Error> {
    let store = data_dir.store();
    let is_missing = match std::fs::read_dir(&store) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    match is_missing && data_dir.cluster_id().is_some() {
        true => Err(caucus_engine::Error::Corruption {
            context: format!("{} is missing or empty", store.display()),
        }),
        false => Ok(()),
    }
}

/// Returns the maximum number of open data files: the descriptors that clients, peers and other uses do not need.
fn files_max(config: &ValidatedConfig) -> i32 {
    let all = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let spare = all.saturating_sub(config.connections_max() + OTHER_FILES);
    let least = (rocks::Options::default().open_files_max as u64).min(all / 2);
    i32::try_from(spare.max(least)).unwrap_or(i32::MAX)
}

/// Returns the path of the sync marks file. The memory engine has none.
pub(super) fn marks(config: &ValidatedConfig) -> Option<PathBuf> {
    match config.storage.engine {
        config::Engine::Memory => None,
        config::Engine::RocksDb => Some(config.node.data_dir.join(MARKS)),
    }
}

/// Returns the Raft options of all replicas. On a small disk, the logs are limited so that they cannot fill it.
pub(super) fn raft_options(config: &ValidatedConfig) -> caucus_raft::Options {
    let raft = &config.raft;
    let log_bytes_max = raft.log_bytes_max.min(log_share(config));
    caucus_raft::Options {
        heartbeat_interval_ms: raft.heartbeat_interval_ms,
        election_timeout_ms_min: raft.election_timeout_ms_min,
        // Validation accepts a minimum above the default maximum, so keep the maximum above the minimum.
        election_timeout_ms_max: raft
            .election_timeout_ms_max
            .max(raft.election_timeout_ms_min + 50),
        append_bytes_max: raft.append_bytes_max,
        tail_bytes_max: raft.tail_bytes_max,
        log_bytes_max,
        log_bytes_kept: raft.log_bytes_kept.min(log_bytes_max / 2),
        snapshot_chunk_bytes: raft.snapshot_chunk_bytes,
        snapshot_bytes_per_second: raft.snapshot_bytes_per_second,
    }
}

/// Returns the disk space that the log of one group may use.
fn log_share(config: &ValidatedConfig) -> u64 {
    let disk = match config.storage.engine {
        config::Engine::Memory => return u64::MAX,
        config::Engine::RocksDb => rustix::fs::statvfs(&config.node.data_dir),
    };
    // The engine has just been opened in this directory and would have reported any error.
    disk.map_or(u64::MAX, |disk| {
        let total = disk.f_blocks.saturating_mul(disk.f_frsize);
        (total / LOG_DIVISOR).max(LOG_BYTES_MIN)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_jobs_follow_the_cores_unless_they_are_set() {
        let derived = [1, 2, 3, 8, 64].map(|threads| background_jobs(0, threads));
        assert_eq!(derived, [2, 2, 3, 8, 8]);
        assert_eq!(background_jobs(2, 64), 2);
        assert_eq!(background_jobs(16, 2), 16);
    }

    #[test]
    fn neighbouring_nodes_flush_at_different_sizes_within_the_limit() {
        const LIMIT: usize = 64 << 20;
        for first in [0, 1, 7, u32::MAX - 4] {
            let mut sizes = Vec::from_iter((first..=first + 4).map(|node| staggered(LIMIT, node)));
            sizes.sort_unstable();
            assert!(sizes[0] > LIMIT * 7 / 10 && sizes[4] == LIMIT, "{sizes:?}");
            let is_apart = |pair: &[usize]| pair[1] - pair[0] > LIMIT / 20;
            assert!(sizes.windows(2).all(is_apart), "{sizes:?}");
        }
    }
}
