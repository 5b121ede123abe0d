//! Defragmentation: all tables, and the blob files with garbage, are rewritten in steps that fit the free disk space.

use super::blob_policy::{self, BlobLimits};
use super::deletions::KeySpan;
use super::policy::{JobOutcome, Sizes};
use super::steps::{self, STEP_FACTOR, WaitFn};
use crate::Space;
use crate::error::{Error, Result};
use crate::rocks::store::RocksStore;
use rocksdb::BottommostLevelCompaction;

/// The number of times in a row that a step over blob files may stay incomplete.
const ATTEMPTS_MAX: u32 = 10;
const NO_ROOM: &str = "the next step of the defragmentation does not fit";

/// Returns whether the log was rewritten too.
pub(super) fn run(store: &RocksStore, wait: &WaitFn<'_>) -> Result<bool> {
    store.refresh_space();
    let errors = store.background_errors();
    let includes_log = rewrite_log(store, room_bytes(store))?;
    rewrite_state(store)?;
    // RocksDB may have skipped a step, and then recovered.
    store.check_background_errors(errors)?;
    // Only the compaction of the tables reveals the garbage.
    collect_garbage(store, wait)?;
    Ok(includes_log)
}

/// A disk that is just above its reserve gets as much room as one that is just below.
fn room_bytes(store: &RocksStore) -> u64 {
    store.room_bytes().max(store.free_reserve_bytes() / 2)
}

/// Rewrites the log only if all of it fits. Each flushed table spans all replicas, so any step can involve all tables, and
/// so can the compaction that RocksDB starts after a flush.
pub(super) fn rewrite_log(store: &RocksStore, room_bytes: u64) -> Result<bool> {
    let fits = || store.table_bytes(Space::Log) <= room_bytes;
    if !fits() {
        return Ok(false);
    }
    // The memtable does not count, because its flush omits purged entries and releases the write-ahead log.
    store.flush(Space::Log)?;
    if !fits() {
        return Ok(false);
    }
    rewrite(store, Space::Log, (&[], None))?;
    Ok(true)
}

fn rewrite_state(store: &RocksStore) -> Result<()> {
    store.flush(Space::State)?;
    let mut rest = Some(KeySpan::all());
    while let Some(span) = rest {
        store.refresh_space();
        let step_bytes = (STEP_FACTOR * store.reclaim_bytes_min()).min(room_bytes(store) / 2);
        let step;
        (step, rest) = steps::split_off_step(store, Space::State, &span, step_bytes)?;
        let inputs = steps::tables(store, Space::State, &step)?;
        if inputs.iter().map(|table| table.size as u64).sum::<u64>() > room_bytes(store) {
            return Err(store.no_space(NO_ROOM));
        }
        let bounds = (&step.first[..], rest.as_ref().map(|_| &step.last[..]));
        rewrite(store, Space::State, bounds)?;
    }
    Ok(())
}

pub(super) fn rewrite(
    store: &RocksStore,
    space: Space,
    bounds: (&[u8], Option<&[u8]>),
) -> Result<()> {
    store.compact(space, bounds, Some(BottommostLevelCompaction::Force))?;
    // After an earlier failure, RocksDB skips a compaction without counting an error. A flush reports that state.
    store.flush(space)
}

fn collect_garbage(store: &RocksStore, wait: &WaitFn<'_>) -> Result<()> {
    let newest = store.blob_files()?.last().map_or(0, |file| file.number);
    let mut failures = 0;
    while failures < ATTEMPTS_MAX {
        // The garbage of later writes does not count, because it would never end.
        let mut files = store.blob_files()?;
        let later = files.iter_mut().filter(|file| file.number > newest);
        later.for_each(|file| file.garbage_bytes = 0);
        if files.iter().all(|file| file.garbage_bytes == 0) {
            return Ok(());
        }
        store.refresh_space();
        let limits = BlobLimits {
            garbage_bytes_min: 1,
            step_bytes: 2 * STEP_FACTOR * store.reclaim_bytes_min(),
            room_bytes: room_bytes(store),
            waste_divisor: u64::MAX,
        };
        let step = blob_policy::plan(&files, limits).ok_or_else(|| store.no_space(NO_ROOM))?;
        match steps::collect_blobs(store, step, wait)? {
            JobOutcome::Done => failures = 0,
            JobOutcome::Continue(_) | JobOutcome::Retry(_) => failures += 1,
        }
    }
    let context = "the defragmentation is incomplete: blob files were not collected".to_owned();
    Err(Error::Io { context })
}
