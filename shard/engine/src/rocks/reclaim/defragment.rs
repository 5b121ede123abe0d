//! Defragmentation: all tables, and the blob files with garbage, are rewritten in steps that fit the free disk space.

use super::blob_policy;
use super::deletions::KeySpan;
use super::descent::Descent;
use super::policy::JobOutcome;
use super::steps::{self, WaitFn};
use crate::Space;
use crate::error::{Error, Result};
use crate::rocks::store::RocksStore;
use rocksdb::BottommostLevelCompaction;

/// The number of times in a row that a step over blob files may stay incomplete.
const ATTEMPTS_MAX: u32 = 10;
const NO_ROOM: &str = "the next step of the defragmentation does not fit";

/// Returns whether the log was rewritten too.
pub(super) fn run(store: &RocksStore, wait: &WaitFn<'_>) -> Result<bool> {
    let errors = store.background_errors();
    // Each flushed table of the log spans all replicas, so a part of the log would cost as much as the whole.
    let includes_log = rewrite(store, Space::Log, &KeySpan::all(), wait)?;
    let mut rest = Some(KeySpan::all());
    store.flush(Space::State)?;
    while let Some(span) = rest {
        let step;
        (step, rest) = steps::split_off_step(store, Space::State, &span)?;
        if !rewrite(store, Space::State, &step, wait)? {
            return Err(store.no_space(NO_ROOM));
        }
    }
    // RocksDB may have skipped a step, and then recovered.
    store.check_background_errors(errors)?;
    // Only the compaction of the tables reveals the garbage.
    collect_garbage(store, wait)?;
    Ok(includes_log)
}

/// Rewrites all tables of a span. Returns whether there was room.
pub(super) fn rewrite(
    store: &RocksStore,
    space: Space,
    span: &KeySpan,
    wait: &WaitFn<'_>,
) -> Result<bool> {
    let in_steps = |descent: Descent<'_>| descent.compact(span, |_| true);
    if let Some(is_complete) = steps::descend_if_paused(store, space, wait, in_steps)? {
        return Ok(is_complete);
    }
    // Without an upper bound, RocksDB flushes first.
    let last = Some(&span.last[..]).filter(|last| *last != KeySpan::all().last);
    let force = Some(BottommostLevelCompaction::Force);
    store.compact(space, (&span.first, last), force)?;
    // After an earlier failure, RocksDB skips a compaction without counting an error. A flush reports that state.
    store.flush(space)?;
    Ok(true)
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
        let limits = steps::blob_limits(store, 1, u64::MAX);
        let Some(step) = blob_policy::plan(&files, limits) else {
            store.account.count_deferral();
            return Err(store.no_space(NO_ROOM));
        };
        match steps::collect_blobs(store, step, wait)? {
            JobOutcome::Done => failures = 0,
            JobOutcome::Continue(_) | JobOutcome::Retry(_) => failures += 1,
        }
    }
    let context = "the defragmentation is incomplete: blob files were not collected".to_owned();
    Err(Error::Io { context })
}
