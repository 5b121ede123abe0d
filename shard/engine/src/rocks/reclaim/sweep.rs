//! The work that replaces RocksDB's own compactions while they are paused for lack of space.
//!
//! Level 0 is emptied regularly, which keeps reads fast. A *sweep* compacts a whole space: the log after each purge, and the
//! state once its deleted data exceeds the headroom. On a low disk, every delete therefore starts a sweep.

use super::deletions::KeySpan;
use super::descent::Descent;
use super::policy::{Job, JobOutcome, Sizes};
use super::steps::{self, WaitFn};
use crate::Space;
use crate::error::Result;
use crate::rocks::levels::LAST_LEVEL;
use crate::rocks::store::RocksStore;
use rocksdb::properties;
use std::time::Duration;

/// Level 0 is emptied at this many tables, which is RocksDB's default trigger.
const LEVEL0_TABLES: u64 = 4;
/// The minimum pause after a sweep, and the pause after work that did not fit.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Unless the disk is low, the pause after a sweep is this multiple of its duration.
const PAUSE_FACTOR: u32 = 3;

/// Returns the time since the store was opened.
pub(super) type Clock<'a> = dyn Fn() -> Duration + 'a;

/// The sweeps of one space.
pub(super) struct Sweeper {
    space: Space,
    /// The bytes that were deleted since the start of the last sweep. Deletes of an unknown size count as one byte.
    dead_bytes: u64,
    running: Option<Sweep>,
    not_before: Duration,
    /// Whether level 0 was emptied since compactions paused. Its older tables may soon be too large for a step.
    is_relieved: bool,
    relief_not_before: Duration,
}

struct Sweep {
    rest: KeySpan,
    started: Duration,
    /// Whether the tombstones in the memtables have reached a table, without which the sweep cannot remove them.
    is_flushed: bool,
    /// The account's backlog of deletes at the start.
    delete_backlog_bytes: u64,
    is_complete: bool,
}

impl Sweeper {
    pub(super) fn new(space: Space) -> Sweeper {
        Sweeper {
            space,
            // The deletes from before the open are unknown.
            dead_bytes: 1,
            running: None,
            not_before: Duration::ZERO,
            is_relieved: false,
            relief_not_before: Duration::ZERO,
        }
    }

    pub(super) fn observe(&mut self, dead_bytes: u64) {
        self.dead_bytes = self.dead_bytes.saturating_add(dead_bytes);
    }

    /// Whether compactions are paused, or a sweep from such a time is unfinished.
    pub(super) fn may_have_work(&mut self, store: &RocksStore) -> bool {
        let is_paused = store.governor.pauses_compactions();
        self.is_relieved &= is_paused;
        is_paused || self.running.is_some()
    }

    /// Runs the work that is due. Returns whether more work should follow without a pause.
    pub(super) fn step(&mut self, store: &RocksStore, now: &Clock<'_>, wait: &WaitFn<'_>) -> bool {
        let stepped = self.try_step(store, now, wait);
        stepped.unwrap_or_else(|error| {
            steps::report_failure(&error, wait);
            self.finish(store, now(), false);
            self.relief_not_before = self.not_before;
            false
        })
    }

    fn try_step(&mut self, store: &RocksStore, now: &Clock<'_>, wait: &WaitFn<'_>) -> Result<bool> {
        if store.governor.pauses_compactions() {
            self.relieve(store, now, wait)?;
            if self.running.is_none() && now() >= self.not_before && self.is_due(store) {
                self.start(store, now())?;
            }
        }
        let Some(sweep) = &mut self.running else {
            return Ok(self.collect_blobs(store, now, wait));
        };
        let (step, rest) = steps::split_off_step(store, self.space, &sweep.rest)?;
        sweep.is_complete &= steps::compact(store, self.space, &step, wait)?;
        if let Some(rest) = rest {
            sweep.rest = rest;
            return Ok(true);
        }
        // An open snapshot keeps deleted data in the last level, which then needs another sweep.
        let levels = store.levels(self.space)?;
        let is_pinned = levels.0[LAST_LEVEL].iter().any(|run| run.has_tombstones);
        let is_complete = sweep.is_complete && !is_pinned;
        self.finish(store, now(), is_complete);
        Ok(false)
    }

    fn relieve(&mut self, store: &RocksStore, now: &Clock<'_>, wait: &WaitFn<'_>) -> Result<()> {
        let tables = store.number(self.space, properties::num_files_at_level(0).as_c_str());
        let tables_min = if self.is_relieved { LEVEL0_TABLES } else { 1 };
        if tables < tables_min {
            self.is_relieved = true;
        } else if now() >= self.relief_not_before {
            self.is_relieved = Descent::start(store, self.space, wait)?.relieve_level0()?;
            if !self.is_relieved {
                self.relief_not_before = now() + RETRY_AFTER;
            }
        }
        Ok(())
    }

    fn is_due(&self, store: &RocksStore) -> bool {
        let headroom = store.account.balance().headroom_bytes();
        match self.space {
            Space::Log => self.dead_bytes > 0,
            Space::State => {
                let is_awaited = store.account.awaits_sweep() || store.account.delays_deletes();
                self.dead_bytes > headroom || is_awaited
            }
        }
    }

    fn start(&mut self, store: &RocksStore, now: Duration) -> Result<()> {
        let delete_backlog_bytes = store.account.delete_backlog_bytes();
        // Only a flush of both spaces deletes the WAL.
        let mut is_flushed = false;
        for space in Space::ALL {
            is_flushed |= store.flush_if_it_fits(space)? && space == self.space;
        }
        self.dead_bytes = 0;
        self.running = Some(Sweep {
            rest: KeySpan::all(),
            started: now,
            is_flushed,
            delete_backlog_bytes,
            is_complete: true,
        });
        Ok(())
    }

    fn finish(&mut self, store: &RocksStore, now: Duration, is_complete: bool) {
        let sweep = self.running.take();
        if self.space == Space::State {
            // An incomplete sweep also releases its backlog, because only further deletes may be able to free space.
            let backlog = sweep.as_ref().map(|it| it.delete_backlog_bytes);
            store.account.release_deletes(backlog.unwrap_or(u64::MAX));
        }
        let (started, is_flushed) = sweep.map_or((now, false), |it| (it.started, it.is_flushed));
        let factor = if store.is_low() { 0 } else { PAUSE_FACTOR };
        let pause_min = if is_complete { PAUSE_MIN } else { RETRY_AFTER };
        self.not_before = now + pause_min.max(factor * (now - started));
        self.observe(u64::from(!is_complete));
        if self.space == Space::State && is_flushed {
            store.account.record_sweep();
        }
    }

    /// Collects blob files on a low disk, where no writes need protection from that work. Returns whether a step is done.
    fn collect_blobs(&mut self, store: &RocksStore, now: &Clock<'_>, wait: &WaitFn<'_>) -> bool {
        if self.space != Space::State || !store.is_low() || now() < self.relief_not_before {
            return false;
        }
        let Some(step) = store.blob_step() else {
            return false;
        };
        let is_done = steps::run(store, Job::CollectBlobs(step), wait) == JobOutcome::Done;
        if !is_done {
            self.relief_not_before = now() + RETRY_AFTER;
        }
        is_done
    }
}
