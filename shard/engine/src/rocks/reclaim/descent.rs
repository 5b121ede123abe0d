//! Compaction in steps of a known size, while RocksDB's own compactions are paused for lack of space.
//!
//! A descent moves the tables of a span down to the last level, level by level. The output of a step is at most
//! its input, except in a split by key, so a step starts only if its input fits. Three moves make an input fit:
//!
//! - Level 0, whose tables span all keys, *spills* into an empty level instead of merging with an occupied one.
//! - A table is *split* within its level, so that each part overlaps less of the next level.
//! - A table that a range tombstone covers does not count, because the step drops it.

use super::blob_policy::BlobStep;
use super::deletions::KeySpan;
use super::steps::{POLL_EVERY, POLLS_MAX, WaitFn};
use crate::Space;
use crate::error::{Error, Result};
use crate::keys;
use crate::rocks::levels::{LAST_LEVEL, Levels, Table, TableRun, total_bytes};
use crate::rocks::store::RocksStore;
use bytes::Bytes;
use rocksdb::{ReadOptions, properties};
use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};

/// The target size of an output table is this fraction of the room, so that later steps fit too.
const TABLE_DIVISOR: u64 = 4;
const TABLE_BYTES_MIN: u64 = 64 << 10;
/// A split by size cuts only between blocks. A run up to this size may therefore be split into one table per key.
const KEY_SPLIT_BYTES_MAX: u64 = 64 << 10;
/// A table of one key takes a whole block of the file system.
const KEY_TABLE_BYTES: u64 = 4 << 10;
/// A table with more point tombstones and deleted entries than this does not count as covered.
const COVERED_ENTRIES_MAX: u64 = 1000;
/// The number of polls for which a step keeps its loan while scans read its inputs.
const RELEASE_POLLS_MAX: u32 = 40;
/// After an error for lack of space, RocksDB demands twice the input of a step.
const DEGRADED_DIVISOR: u64 = 2;

/// One compaction.
struct DescentStep {
    inputs: TableRun,
    level: usize,
    table_bytes: u64,
    /// The upper bound of the output.
    needed_bytes: u64,
}

/// A series of steps in one column family. A store runs one descent at a time.
pub(super) struct Descent<'a> {
    store: &'a RocksStore,
    space: Space,
    wait: &'a WaitFn<'a>,
    /// A snapshot whose writes are all in tables, and a sequence number that is not above its own.
    flushed: Option<(rocksdb::Snapshot<'a>, u64)>,
    /// The tables of level 0 at the start. Later ones wait for the next descent.
    level0: BTreeSet<String>,
    /// The attempted splits: the level, the bounds, and whether the split was by key.
    splits: BTreeSet<(usize, Bytes, Bytes, bool)>,
    room_divisor: u64,
    is_complete: bool,
    _exclusive: MutexGuard<'a, ()>,
}

impl<'a> Descent<'a> {
    /// Flushes the space if that fits, and waits for the end of RocksDB's own compactions.
    pub(super) fn start(store: &'a RocksStore, space: Space, wait: &'a WaitFn<'a>) -> Result<Self> {
        let exclusive = store.descent.lock().unwrap_or_else(PoisonError::into_inner);
        let running = properties::NUM_RUNNING_COMPACTIONS.as_c_str();
        for _ in 0..POLLS_MAX {
            if store.number(space, running) == 0 || !store.governor.pauses_compactions() {
                break;
            }
            if wait(POLL_EVERY) {
                return Err(Error::Closed);
            }
        }
        let sequence = store.db().latest_sequence_number();
        let snapshot = store.db().snapshot();
        let is_flushed = store.flush_if_it_fits(space)?;
        let level0 = TableRun::union(&store.levels(space)?.0[0]);
        Ok(Descent {
            store,
            space,
            wait,
            flushed: is_flushed.then_some((snapshot, sequence)),
            level0: level0.names.into_iter().collect(),
            splits: BTreeSet::new(),
            room_divisor: 1,
            is_complete: is_flushed,
            _exclusive: exclusive,
        })
    }

    /// Empties level 0. Returns whether all steps have fit.
    pub(super) fn relieve_level0(mut self) -> Result<bool> {
        self.drain_level0()?;
        Ok(self.is_complete)
    }

    /// Moves a span to the last level, and rewrites the tables there that `is_due` selects. Returns whether all steps have fit.
    pub(super) fn compact(mut self, span: &KeySpan, is_due: fn(&TableRun) -> bool) -> Result<bool> {
        self.drain_level0()?;
        for level in 1..LAST_LEVEL {
            self.push_level(level, span, &|_| true)?;
        }
        self.push_level(LAST_LEVEL, span, &is_due)?;
        Ok(self.is_complete)
    }

    /// Rewrites the tables that refer to the blob files of a step, which relocates the live records. Returns whether all
    /// steps have fit.
    pub(super) fn collect_blobs(mut self, blobs: BlobStep) -> Result<bool> {
        let store = self.store;
        // A table of level 0 cannot be split.
        self.drain_level0()?;
        let mut loan = None;
        while let Some((levels, room)) = self.survey()? {
            let (files, linked) = (
                store.blob_files()?,
                store.tables_with_blobs_up_to(blobs.last)?,
            );
            let old = &files[..files.partition_point(|file| file.number <= blobs.last)];
            let is_linked = |run: &&TableRun| run.names.iter().any(|name| linked.contains(name));
            let runs = |level: usize| levels.0[level].iter().map(move |run| (level, run));
            let runs = (1..=LAST_LEVEL).flat_map(runs);
            let largest = runs.filter(|(_, run)| is_linked(run));
            let Some((level, run)) = largest.max_by_key(|(_, run)| run.bytes) else {
                return Ok(old.is_empty());
            };
            // The old files remain until the last table is rewritten, so one loan covers all steps.
            let (_, spare) = *loan.get_or_insert_with(|| {
                let live_bytes: u64 = old.iter().map(|file| file.live_bytes()).sum();
                (store.account.lend(room), room.saturating_sub(live_bytes))
            });
            let is_run = if run.bytes <= spare {
                // RocksDB multiplies the share by the number of files and rounds down.
                let share = (old.len() as f64 + 0.5) / files.len() as f64;
                let _collection = store.collect_blobs(share.min(1.0), 1.0)?;
                self.run(&self.step(run.clone(), level, room))?
            } else if let Some(split) = self.split(level, run, room, Some(spare / 2)) {
                self.run(&split)?
            } else {
                self.defer();
                break;
            };
            if !is_run {
                break;
            }
        }
        Ok(false)
    }

    /// Returns the tables and the room for the next step, unless RocksDB's own compactions have resumed.
    fn survey(&mut self) -> Result<Option<(Levels, u64)>> {
        if (self.wait)(std::time::Duration::ZERO) {
            return Err(Error::Closed);
        }
        self.store.adjust_limits();
        if !self.store.governor.pauses_compactions() {
            self.is_complete = false;
            return Ok(None);
        }
        let mut room = self.store.account.balance().step_room_bytes() / self.room_divisor;
        if self.store.is_low() {
            // A long scan may also keep the inputs of the next step, which would then take its space for good.
            room = room.saturating_sub(self.replaced_bytes());
        }
        Ok(Some((self.store.levels(self.space)?, room)))
    }

    /// The size of the replaced tables that open scans keep on disk.
    fn replaced_bytes(&self) -> u64 {
        let sizes = [
            properties::TOTAL_SST_FILES_SIZE,
            properties::LIVE_SST_FILES_SIZE,
        ];
        let [total, live] = sizes.map(|name| self.store.number(self.space, name.as_c_str()));
        total.saturating_sub(live)
    }

    fn defer(&mut self) {
        self.is_complete = false;
        self.store.account.count_deferral();
    }

    fn drain_level0(&mut self) -> Result<()> {
        let mut has_cleared_level1 = false;
        while let Some((levels, room)) = self.survey()? {
            let is_initial = |run: &&TableRun| self.level0.contains(&run.names[0]);
            let count = levels.0[0].iter().take_while(is_initial).count();
            if count == 0 {
                break;
            }
            let oldest = &levels.0[0][0];
            if let Some(step) = self.plan_level0(&levels, count, room) {
                has_cleared_level1 &= !self.borrow_and_run(&step)?;
            } else if oldest.bytes <= room && !std::mem::replace(&mut has_cleared_level1, true) {
                self.push_level(1, &KeySpan::new(&oldest.first, &oldest.last), &|_| true)?;
            } else {
                self.defer();
                break;
            }
        }
        Ok(())
    }

    /// Plans a merge, or else a spill, of as many of the `count` oldest tables of level 0 as fit.
    fn plan_level0(&self, levels: &Levels, count: usize, room: u64) -> Option<DescentStep> {
        let candidates = (1..=count).rev().map(|it| &levels.0[0][..it]);
        let mut candidates = candidates.filter(|runs| total_bytes(runs) <= room);
        let merge = |runs| self.merge(levels, 0, runs, room);
        candidates.clone().find_map(merge).or_else(|| {
            candidates.find_map(|runs| self.spill(levels, 0, TableRun::union(runs), room))
        })
    }

    /// Moves the runs of a level that overlap a span to lower levels. Runs of the last level are rewritten.
    fn push_level(
        &mut self,
        level: usize,
        span: &KeySpan,
        is_due: &dyn Fn(&TableRun) -> bool,
    ) -> Result<()> {
        let mut from = span.first.clone();
        while from <= span.last
            && let Some((levels, room)) = self.survey()?
        {
            let runs = levels.overlapping(level, &from, &span.last);
            let Some(start) = runs.iter().position(is_due) else {
                break;
            };
            let (runs, first) = (&runs[start..], &runs[start]);
            let count = runs.iter().take_while(|run| is_due(run)).count();
            let merges = (1..=count).map_while(|it| {
                Some((
                    self.merge(&levels, level, &runs[..it], room)?,
                    &runs[it - 1],
                ))
            });
            let (step, last) = match merges.last() {
                Some((step, last)) => (Some(step), last),
                None => match self.plan_split(&levels, level, first, room) {
                    Some(split) => {
                        self.borrow_and_run(&split)?;
                        continue;
                    }
                    // Level 0 needs an empty level 1 to spill into.
                    None if level == 1 => (self.spill(&levels, 1, first.clone(), room), first),
                    None => (None, first),
                },
            };
            match step {
                Some(step) if !self.borrow_and_run(&step)? => continue,
                Some(_) => {}
                None => self.defer(),
            }
            from = keys::successor(&last.last);
        }
        Ok(())
    }

    fn step(&self, inputs: TableRun, level: usize, room: u64) -> DescentStep {
        let table_bytes = (room / TABLE_DIVISOR).max(TABLE_BYTES_MIN);
        DescentStep {
            needed_bytes: inputs.bytes,
            table_bytes: table_bytes.min(self.store.table_bytes),
            inputs,
            level,
        }
    }

    /// Plans the merge of runs with the tables below them, if it fits.
    fn merge(
        &self,
        levels: &Levels,
        level: usize,
        runs: &[TableRun],
        room: u64,
    ) -> Option<DescentStep> {
        let upper = TableRun::union(runs);
        let (target, lower) = levels.below(level, &upper);
        let mut needed_bytes = upper.bytes + total_bytes(lower);
        if needed_bytes > room && level > 0 && runs.len() == 1 {
            let tables = runs.iter().chain(lower).flat_map(|run| &run.tables);
            let covered = tables.filter(|it| self.is_covered(levels, &upper, target, it));
            needed_bytes -= covered.map(|table| table.bytes).sum::<u64>();
        }
        (needed_bytes <= room).then(|| DescentStep {
            needed_bytes,
            ..self.step(upper, target, room)
        })
    }

    /// Plans the move of a run to the lowest level that it reaches without a merge.
    fn spill(
        &self,
        levels: &Levels,
        level: usize,
        run: TableRun,
        room: u64,
    ) -> Option<DescentStep> {
        let target = levels.below(level, &run).0 - 1;
        (target > level && run.bytes <= room).then(|| self.step(run, target, room))
    }

    /// Plans a split that makes the merge of `upper` smaller: of a large run below it, or else of `upper` itself.
    fn plan_split(
        &mut self,
        levels: &Levels,
        level: usize,
        upper: &TableRun,
        room: u64,
    ) -> Option<DescentStep> {
        let (target, lower) = levels.below(level, upper);
        // However narrow `upper` becomes, it can straddle the two runs at its ends.
        for run in lower.first().into_iter().chain(lower.last()) {
            if run.bytes > room / 3
                && let Some(step) = self.split(target, run, room, Some(room / 8))
            {
                return Some(step);
            }
        }
        let parts = 4 * (upper.bytes + total_bytes(lower)).div_ceil(room.max(1));
        let by_size = self.split(level, upper, room, Some(upper.bytes / parts.min(64)));
        let is_small = upper.bytes <= KEY_SPLIT_BYTES_MAX && lower.len() > 1;
        by_size.or_else(|| is_small.then(|| self.split(level, upper, room, None))?)
    }

    /// Plans a split into tables of `table_bytes`, or of one key each. A run that a split has left whole is not split again.
    fn split(
        &mut self,
        level: usize,
        run: &TableRun,
        room: u64,
        table_bytes: Option<u64>,
    ) -> Option<DescentStep> {
        let attempt = (
            level,
            run.first.clone(),
            run.last.clone(),
            table_bytes.is_none(),
        );
        let key_tables = table_bytes.map_or(run.entries, |_| 0);
        let needed_bytes = run.bytes + key_tables * KEY_TABLE_BYTES;
        (needed_bytes <= room && self.splits.insert(attempt)).then(|| DescentStep {
            needed_bytes,
            table_bytes: table_bytes.map_or(0, |bytes| bytes.max(1)),
            ..self.step(run.clone(), level, room)
        })
    }

    /// Whether the merge of `upper` into level `target` certainly drops one of its input tables. RocksDB does not list range
    /// tombstones, so the proof is indirect: no key of the table is visible, only the merge's inputs can be the cause, and no
    /// snapshot is older than the deletion.
    fn is_covered(&self, levels: &Levels, upper: &TableRun, target: usize, table: &Table) -> bool {
        let (Some((snapshot, sequence)), Ok(family)) =
            (&self.flushed, self.store.family(self.space))
        else {
            return false;
        };
        let (first, last) = (&table.first[..], &table.last[..]);
        let is_cause =
            |run: &TableRun| self.level0.contains(&run.names[0]) && run.overlaps(first, last);
        let mut above = (1..target).flat_map(|it| levels.overlapping(it, first, last));
        if levels.0[0].iter().any(is_cause)
            || above.any(|run| run.names[0] != upper.names[0])
            || self.store.oldest_snapshot() < *sequence
        {
            return false;
        }
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_max_skippable_internal_keys(COVERED_ENTRIES_MAX);
        options.set_iterate_upper_bound(keys::successor(last));
        let mut keys = snapshot.raw_iterator_cf_opt(family, options);
        keys.seek(first);
        !keys.valid() && keys.status().is_ok()
    }

    fn borrow_and_run(&mut self, step: &DescentStep) -> Result<bool> {
        let _loan = self.store.account.lend(step.needed_bytes);
        let replaced_bytes = self.replaced_bytes();
        let has_run = self.run(step)?;
        // The space returns only when the scans that were open during the step have ended.
        for _ in 0..RELEASE_POLLS_MAX {
            if self.replaced_bytes() <= replaced_bytes || (self.wait)(POLL_EVERY) {
                break;
            }
        }
        Ok(has_run)
    }

    /// Returns whether the step has run. If not, the caller must plan again.
    fn run(&mut self, step: &DescentStep) -> Result<bool> {
        let (store, names) = (self.store, &step.inputs.names);
        match store.compact_tables(self.space, names, step.level, step.table_bytes) {
            Ok(true) => Ok(true),
            Ok(false) if self.room_divisor == 1 => {
                self.room_divisor = DEGRADED_DIVISOR;
                Ok(false)
            }
            Ok(false) => {
                self.defer();
                Err(store.no_space("RocksDB refuses a compaction after one has failed"))
            }
            // An automatic compaction has taken an input.
            Err(error) if !store.governor.pauses_compactions() && !error.needs_reopen() => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}
