//! The steps of forced work on RocksDB. Each step rewrites a bounded amount of data.

use super::blob_policy::{self, BlobLimits, BlobStep};
use super::deletions::KeySpan;
use super::policy::{Job, JobOutcome, Sizes};
use crate::Space;
use crate::error::Result;
use crate::keys::{self, state_kind};
use crate::rocks::store::RocksStore;
use crate::rocks::{failure, wal};
use bytes::Bytes;
use caucus_metrics::BackgroundTask;
use rocksdb::BottommostLevelCompaction::ForceOptimized;
use rocksdb::{DBRawIterator, ErrorKind, LiveFile, ReadOptions, properties};
use std::time::Duration;

/// The bytes that a step rewrites, as a multiple of the smallest amount that is reclaimed: 128 MiB by default.
pub(super) const STEP_FACTOR: u64 = 16;
/// RocksDB's default number of levels is seven.
const LAST_LEVEL: i32 = 6;
/// The survey compacts a run of this many deleted entries between two live keys.
const RUN_ENTRIES_MIN: u64 = 2000;
/// The bytes that a step of the survey reads.
const SURVEY_STEP_BYTES: usize = 32 << 20;
/// The polling interval of a blob garbage collection step, and the maximum number of polls.
const POLL_EVERY: Duration = Duration::from_millis(50);
const POLLS_MAX: u32 = 1200;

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
        let limits = BlobLimits {
            garbage_bytes_min: self.reclaim_bytes_min(),
            step_bytes: 2 * STEP_FACTOR * self.reclaim_bytes_min(),
            room_bytes: self.room_bytes(),
            waste_divisor: if self.is_low() { 10 } else { 3 },
        };
        if self.blob_garbage_bytes() < limits.garbage_bytes_min {
            return None;
        }
        blob_policy::plan(&self.blob_files().ok()?, limits)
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

/// Frees the space of deletes on a nearly full disk.
pub(super) fn reclaim_urgently(store: &RocksStore, spans: [Option<KeySpan>; Space::ALL.len()]) {
    for (space, span) in Space::ALL.into_iter().zip(spans) {
        if let Some(span) = span
            && let Err(error) = store.reclaim(space, &span.first, &span.last)
        {
            BackgroundTask::Storage.failed(format_args!(
                "failed to reclaim the space of deleted data: {error}"
            ));
        }
    }
}

/// Runs the next step of a job.
pub(super) fn run(store: &RocksStore, job: Job, wait: &WaitFn<'_>) -> JobOutcome {
    let outcome = match &job {
        Job::Compact(space, spans) => compact_step(store, *space, spans),
        Job::Flush => flush(store),
        Job::CollectBlobs(step) => collect_blobs(store, *step, wait),
        Job::Survey(from) => survey(store, from),
    };
    outcome.unwrap_or_else(|error| {
        if !wait(Duration::ZERO) {
            BackgroundTask::Storage.failed(format_args!("cannot reclaim deleted space: {error}"));
        }
        JobOutcome::Retry(Some(job).filter(|job| !matches!(job, Job::CollectBlobs(_))))
    })
}

/// Whether the disk has room for a flush and for `bytes` of new tables.
fn has_room(store: &RocksStore, bytes: u64) -> bool {
    let memtables = |space| store.number(space, properties::CUR_SIZE_ALL_MEM_TABLES.as_c_str());
    let needed = bytes + Space::ALL.into_iter().map(memtables).sum::<u64>();
    !store.is_low() && needed <= store.room_bytes()
}

fn flush(store: &RocksStore) -> Result<JobOutcome> {
    if !has_room(store, 0) {
        return Ok(JobOutcome::Retry(Some(Job::Flush)));
    }
    for space in Space::ALL {
        store.flush(space)?;
    }
    Ok(JobOutcome::Done)
}

/// The tables that overlap a span, sorted by their last key.
pub(super) fn tables(store: &RocksStore, space: Space, span: &KeySpan) -> Result<Vec<LiveFile>> {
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
fn compact_step(store: &RocksStore, space: Space, spans: &[KeySpan]) -> Result<JobOutcome> {
    let Some((span, others)) = spans.split_first() else {
        return Ok(JobOutcome::Done);
    };
    let (step, remainder) =
        split_off_step(store, space, span, STEP_FACTOR * store.reclaim_bytes_min())?;
    let rest = Vec::from_iter(remainder.into_iter().chain(others.iter().cloned()));
    Ok(match compact(store, space, &step)? {
        false => JobOutcome::Retry(Some(Job::Compact(space, spans.to_vec()))),
        true if rest.is_empty() => JobOutcome::Done,
        true => JobOutcome::Continue(Job::Compact(space, rest)),
    })
}

/// Divides a span into a start with about `step_bytes` of tables, and the rest.
pub(super) fn split_off_step(
    store: &RocksStore,
    space: Space,
    span: &KeySpan,
    step_bytes: u64,
) -> Result<(KeySpan, Option<KeySpan>)> {
    let mut bytes = 0;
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

/// Moves a span down to the last level, starting with a flush if a memtable overlaps it. Returns whether there was room.
///
/// RocksDB keeps what an open snapshot can read, and compacts such tables of the last level itself after the snapshot.
fn compact(store: &RocksStore, space: Space, span: &KeySpan) -> Result<bool> {
    let inputs = tables(store, space, span)?;
    if !has_room(store, inputs.iter().map(|table| table.size as u64).sum()) {
        return Ok(false);
    }
    let bounds = (&span.first[..], Some(&span.last[..]));
    store.compact(space, bounds, None)?;
    // A table that overlaps nothing below it moves down unchanged, with its tombstones.
    let has_tombstones = |table: &LiveFile| table.level == LAST_LEVEL && table.num_deletions > 0;
    if tables(store, space, span)?.iter().any(has_tombstones) {
        store.compact(space, bounds, Some(ForceOptimized))?;
    }
    Ok(true)
}

/// Lets RocksDB rewrite the tables that refer to the files of a step, and waits until those files are gone.
pub(super) fn collect_blobs(
    store: &RocksStore,
    step: BlobStep,
    wait: &WaitFn<'_>,
) -> Result<JobOutcome> {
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
        if is_closing || is_idle || !is_healthy(store) {
            break;
        }
    }
    Ok(JobOutcome::Retry(None))
}

/// Reads the current keys of one storage id, up to the first long run of tombstones, and compacts that run.
fn survey(store: &RocksStore, from: &[u8]) -> Result<JobOutcome> {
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
            if !compact(store, Space::State, &run)? {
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
