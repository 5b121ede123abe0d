//! The steps of forced work on RocksDB. Each step rewrites a bounded amount of data.

use super::blob_policy::{self, BlobLimits, BlobStep};
use super::deletions::KeySpan;
use super::descent::Descent;
use super::policy::{Job, JobOutcome, Sizes};
use crate::Space;
use crate::error::{Error, Result};
use crate::keys::{self, state_kind};
use crate::rocks::levels::LAST_LEVEL;
use crate::rocks::store::RocksStore;
use crate::rocks::{failure, wal};
use bytes::Bytes;
use caucus_metrics::BackgroundTask;
use rocksdb::BottommostLevelCompaction::ForceOptimized;
use rocksdb::{DBRawIterator, ErrorKind, LiveFile, ReadOptions, properties};
use std::time::Duration;

/// The bytes that a step rewrites, as a multiple of the smallest amount that is reclaimed: 128 MiB by default.
const STEP_FACTOR: u64 = 16;
/// The survey compacts a run of this many deleted entries between two live keys.
const RUN_ENTRIES_MIN: u64 = 2000;
/// The bytes that a step of the survey reads.
const SURVEY_STEP_BYTES: usize = 32 << 20;
/// The polling interval of a wait for RocksDB's compactions, and the maximum number of polls.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(50);
pub(super) const POLLS_MAX: u32 = 1200;

/// Waits for a duration, and returns whether the engine is closing.
pub(super) type WaitFn<'a> = dyn Fn(Duration) -> bool + 'a;

impl Sizes for RocksStore {
    fn table_bytes(&self, space: Space) -> u64 {
        self.number(space, properties::LIVE_SST_FILES_SIZE.as_c_str())
    }

    fn span_bytes(&self, space: Space, span: &KeySpan) -> u64 {
        let range = span.first.clone()..span.last.clone();
        self.sizes(space, &[range]).iter().sum()
    }

    fn blob_bytes(&self) -> u64 {
        self.blob_file_bytes()
    }

    fn wal_bytes(&self) -> u64 {
        wal::size_bytes(self.db().path())
    }

    fn blob_step(&self) -> Option<BlobStep> {
        let balance = self.account.balance();
        // With less space, less garbage justifies the rewrite of the older files before it.
        let waste_divisor = match balance.headroom_bytes() {
            _ if self.is_low() => u64::MAX,
            headroom if headroom < balance.reserve_bytes => 10,
            _ => 3,
        };
        let limits = blob_limits(self, self.reclaim_bytes_min(), waste_divisor);
        if self.blob_garbage_bytes() < limits.garbage_bytes_min {
            return None;
        }
        blob_policy::plan(&self.blob_files().ok()?, limits)
    }
}

pub(super) fn blob_limits(
    store: &RocksStore,
    garbage_bytes_min: u64,
    waste_divisor: u64,
) -> BlobLimits {
    let balance = store.account.balance();
    BlobLimits {
        garbage_bytes_min,
        step_bytes: 2 * STEP_FACTOR * store.reclaim_bytes_min(),
        // The rest is for the tables that refer to the files.
        room_bytes: balance.step_room_bytes() / 8 * 7,
        waste_divisor,
    }
}

/// Whether forced work is safe. A compaction that reaches a corrupt block makes RocksDB reject all writes.
pub(super) fn is_healthy(store: &RocksStore) -> bool {
    !store.is_poisoned() && !store.is_blocked() && store.corruption.known().is_none()
}

/// Whether a range of the state may hold a key.
pub(super) fn has_keys(store: &RocksStore, span: &KeySpan) -> bool {
    let Ok(mut iterator) = iterator(store, &span.last, RUN_ENTRIES_MIN) else {
        return true;
    };
    iterator.seek(&span.first);
    iterator.valid() || iterator.status().is_err()
}

/// An uncached iterator over the state. It fails when it skips more than `skipped_max` entries at once; zero is no limit.
fn iterator<'a>(store: &'a RocksStore, end: &[u8], skipped_max: u64) -> Result<DBRawIterator<'a>> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_max_skippable_internal_keys(skipped_max);
    options.set_iterate_upper_bound(end);
    Ok(store
        .db()
        .raw_iterator_cf_opt(store.family(Space::State)?, options))
}

/// Reports the failure of a step, unless closing has aborted it.
pub(super) fn report_failure(error: &Error, wait: &WaitFn<'_>) {
    if !wait(Duration::ZERO) {
        BackgroundTask::Storage.failed(format_args!("cannot reclaim deleted space: {error}"));
    }
}

/// Runs the next step of a job.
pub(super) fn run(store: &RocksStore, job: Job, wait: &WaitFn<'_>) -> JobOutcome {
    let outcome = match &job {
        Job::Compact(space, spans) => compact_step(store, *space, spans, wait),
        Job::Flush => flush(store),
        Job::CollectBlobs(step) => collect_blobs(store, *step, wait),
        Job::Survey(from) => survey(store, from, wait),
    };
    outcome.unwrap_or_else(|error| {
        report_failure(&error, wait);
        JobOutcome::Retry(Some(job).filter(|job| !matches!(job, Job::CollectBlobs(_))))
    })
}

fn flush(store: &RocksStore) -> Result<JobOutcome> {
    for space in Space::ALL {
        if !store.flush_if_it_fits(space)? {
            return Ok(JobOutcome::Retry(Some(Job::Flush)));
        }
    }
    Ok(JobOutcome::Done)
}

/// The tables that overlap a span, sorted by their last key.
fn tables(store: &RocksStore, space: Space, span: &KeySpan) -> Result<Vec<LiveFile>> {
    let mut tables = store.db().live_files().map_err(failure)?;
    tables.retain(|table| {
        table.column_family_name == RocksStore::family_name(space)
            && table.start_key.as_deref().unwrap_or_default() <= &span.last[..]
            && table.end_key.as_deref().unwrap_or_default() >= &span.first[..]
    });
    tables.sort_by(|a, b| a.end_key.cmp(&b.end_key));
    Ok(tables)
}

/// Compacts the start of the first span.
fn compact_step(
    store: &RocksStore,
    space: Space,
    spans: &[KeySpan],
    wait: &WaitFn<'_>,
) -> Result<JobOutcome> {
    let Some((span, others)) = spans.split_first() else {
        return Ok(JobOutcome::Done);
    };
    let (step, remainder) = split_off_step(store, space, span)?;
    let rest = Vec::from_iter(remainder.into_iter().chain(others.iter().cloned()));
    Ok(match compact(store, space, &step, wait)? {
        false => JobOutcome::Retry(Some(Job::Compact(space, spans.to_vec()))),
        true if rest.is_empty() => JobOutcome::Done,
        true => JobOutcome::Continue(Job::Compact(space, rest)),
    })
}

/// Divides a span into a start with the tables of one step, and the rest.
pub(super) fn split_off_step(
    store: &RocksStore,
    space: Space,
    span: &KeySpan,
) -> Result<(KeySpan, Option<KeySpan>)> {
    let (step_bytes, mut bytes) = (STEP_FACTOR * store.reclaim_bytes_min(), 0);
    for table in tables(store, space, span)? {
        bytes += table.size as u64;
        if bytes >= step_bytes
            && let Some(last) = table.end_key.filter(|last| last[..] < span.last[..])
        {
            let rest = KeySpan::new(&keys::successor(&last), &span.last);
            return Ok((KeySpan::new(&span.first, &last.into()), Some(rest)));
        }
    }
    Ok((span.clone(), None))
}

/// Runs work as a descent while RocksDB's own compactions are paused, and returns whether all of its steps have fit.
/// `None` leaves the work to RocksDB, which divides a manual compaction like its own ones, so that the account covers it.
pub(super) fn descend_if_paused(
    store: &RocksStore,
    space: Space,
    wait: &WaitFn<'_>,
    work: impl FnOnce(Descent<'_>) -> Result<bool>,
) -> Result<Option<bool>> {
    store.adjust_limits();
    if !store.governor.pauses_compactions() {
        return Ok(None);
    }
    let is_complete = work(Descent::start(store, space, wait)?)?;
    Ok((is_complete || store.governor.pauses_compactions()).then_some(is_complete))
}

/// Moves a span down to the last level, starting with a flush if a memtable overlaps it. Returns whether there was room.
///
/// RocksDB keeps what an open snapshot can read, and compacts such tables of the last level itself after the snapshot.
pub(super) fn compact(
    store: &RocksStore,
    space: Space,
    span: &KeySpan,
    wait: &WaitFn<'_>,
) -> Result<bool> {
    let in_steps = |descent: Descent<'_>| descent.compact(span, |run| run.has_tombstones);
    if let Some(is_complete) = descend_if_paused(store, space, wait, in_steps)? {
        return Ok(is_complete);
    }
    let bounds = (&span.first[..], Some(&span.last[..]));
    store.compact(space, bounds, None)?;
    // A table that overlaps nothing below it moves down unchanged, with its tombstones.
    let has_tombstones =
        |table: &LiveFile| table.level as usize == LAST_LEVEL && table.num_deletions > 0;
    if tables(store, space, span)?.iter().any(has_tombstones) {
        store.compact(space, bounds, Some(ForceOptimized))?;
    }
    Ok(true)
}

/// Rewrites the tables that refer to the files of a step, and waits until those files are gone.
pub(super) fn collect_blobs(
    store: &RocksStore,
    step: BlobStep,
    wait: &WaitFn<'_>,
) -> Result<JobOutcome> {
    let in_steps = |descent: Descent<'_>| descent.collect_blobs(step);
    match descend_if_paused(store, Space::State, wait, in_steps)? {
        Some(true) => return Ok(JobOutcome::Done),
        Some(false) => return Ok(JobOutcome::Retry(None)),
        None => {}
    }
    // The margin covers rounding and newly flushed files. RocksDB stops by itself at files with less garbage.
    let _collection = store.collect_blobs(step.share, 0.8 * step.garbage_ratio)?;
    let activity = [
        properties::COMPACTION_PENDING,
        properties::NUM_RUNNING_COMPACTIONS,
    ];
    for _ in 0..POLLS_MAX {
        let is_closing = wait(POLL_EVERY);
        let is_idle = activity
            .iter()
            .all(|name| store.number(Space::State, name.as_c_str()) == 0);
        let files = store.blob_files()?;
        if files.first().is_none_or(|oldest| oldest.number > step.last) {
            return Ok(JobOutcome::Done);
        }
        if is_closing || is_idle || !is_healthy(store) || store.governor.pauses_compactions() {
            break;
        }
    }
    Ok(JobOutcome::Retry(None))
}

/// Reads the current keys of one storage id, up to the first long run of tombstones, and compacts that run.
fn survey(store: &RocksStore, from: &[u8], wait: &WaitFn<'_>) -> Result<JobOutcome> {
    let storage = from.first_chunk().map_or(1, |id| u32::from_be_bytes(*id));
    let current = keys::kind_range(storage, state_kind::CURRENT);
    let mut position = from.max(&current.start).to_vec();
    let mut keys = iterator(store, &current.end, RUN_ENTRIES_MIN)?;
    keys.seek(&position);
    let mut bytes = 0;
    while let Some((key, value)) = keys.item() {
        key.clone_into(&mut position);
        bytes += key.len() + value.len();
        if bytes >= SURVEY_STEP_BYTES {
            return Ok(JobOutcome::Continue(Job::Survey(
                keys::successor(key).into(),
            )));
        }
        keys.next();
    }
    let status = keys.status();
    drop(keys);
    let next = match status {
        Ok(()) => next_storage(store, storage)?,
        Err(error) if error.kind() == ErrorKind::Incomplete => {
            let end = first_key(store, &keys::successor(&position), &current.end)?;
            let run = KeySpan::new(&position.into(), &end.unwrap_or(current.end));
            if !compact(store, Space::State, &run, wait)? {
                return Ok(JobOutcome::Retry(Some(Job::Survey(run.first.into()))));
            }
            Some(run.last)
        }
        Err(error) => return Err(store.failure(error)),
    };
    Ok(next.map_or(JobOutcome::Done, |next| {
        JobOutcome::Continue(Job::Survey(next.into()))
    }))
}

/// The start of the next storage id that holds a key.
fn next_storage(store: &RocksStore, storage: keys::StorageId) -> Result<Option<Bytes>> {
    let end = keys::prefix_range(keys::STORAGE_ID_MAX).end;
    let key = first_key(store, &keys::prefix_range(storage).end, &end)?;
    Ok(key.filter(|key| key.len() >= 4).map(|key| key.slice(..4)))
}

fn first_key(store: &RocksStore, from: &[u8], end: &[u8]) -> Result<Option<Bytes>> {
    let mut keys = iterator(store, end, 0)?;
    keys.seek(from);
    keys.status().map_err(|error| store.failure(error))?;
    Ok(keys.key().map(Bytes::copy_from_slice))
}
