//! The thread that turns deletes into free disk space and removes tombstones.
//!
//! ```text
//!   write ──▶ deletions ──▶ policy: the job that is due ──▶ steps: one bounded compaction ──▶ pause
//! ```
//!
//! A delete is a record of its own, a tombstone, until a flush and compactions bring it to the record that it deletes.
//! RocksDB starts these only in response to writes. Without this thread a quiet store would keep its deleted data, and its
//! scans would keep skipping the tombstones.
//!
//! While the disk is nearly full, every delete is flushed at once, and on a small disk its span is also compacted. On a large
//! disk that compaction could need more than the reserve, so the flushes must trigger RocksDB's own. One such round over
//! both spaces follows when the deletes of clients pause. It covers the deletes from before the disk filled up.

mod blob_policy;
mod defragment;
mod deletions;
mod policy;
#[cfg(test)]
mod policy_tests;
mod steps;
#[cfg(test)]
mod tests;

use super::store::RocksStore;
use super::worker::{Mailbox, Worker};
use crate::error::Result;
use crate::{Op, Space, WriteBatch};
use caucus_sync::atomic::{AtomicU64, Ordering::Relaxed};
use deletions::{Deletions, KeySpan};
use policy::ReclaimPolicy;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The interval at which the policy is consulted.
const TICK: Duration = Duration::from_millis(250);
/// The minimum pause after each round on a nearly full disk.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// The pause is also at least this multiple of the round's duration.
const PAUSE_FACTOR: u32 = 5;

/// A handle to the reclaiming thread. Dropping it joins the thread.
pub(super) struct Reclaim {
    worker: Worker<ReclaimQueue>,
    store: Arc<RocksStore>,
    /// The bytes written to the write-ahead log since the last tick.
    logged_bytes: Arc<AtomicU64>,
}

#[derive(Default)]
struct ReclaimQueue {
    /// The deletes since the last tick.
    deletions: Deletions,
    /// The spans deleted on a nearly full disk since the last tick, by space.
    urgent: [Option<KeySpan>; Space::ALL.len()],
    is_working: bool,
}

impl Reclaim {
    pub(super) fn start(store: Arc<RocksStore>) -> std::io::Result<Self> {
        let logged_bytes = Arc::new(AtomicU64::new(0));
        let shared = (Arc::clone(&store), Arc::clone(&logged_bytes));
        let run = move |mailbox: &Mailbox<ReclaimQueue>| mailbox.run(&shared.0, &shared.1);
        Ok(Self {
            worker: Worker::start("engine-reclaim", "reclaiming", run)?,
            store,
            logged_bytes,
        })
    }

    /// Writes a batch to the store and records what it deletes.
    pub(super) fn write(&self, batch: &WriteBatch) -> Result<()> {
        let store = &*self.store;
        // Every start deletes the ranges of unused storage ids, and those are almost always empty.
        let ranges = deletions::ranges(batch);
        let ranges =
            ranges.filter(|(space, span)| *space == Space::Log || steps::has_keys(store, span));
        let ranges: Vec<_> = ranges.collect();
        store.write(batch)?;
        if batch.is_logged() {
            let bytes = batch.size_bytes() as u64;
            self.logged_bytes.fetch_add(bytes, Relaxed);
        }
        if !ranges.is_empty() || Deletions::concerns(batch) {
            self.worker.mailbox.lock().deletions.add(batch, ranges);
        }
        if store.is_low() {
            self.reclaim_urgently(batch);
        }
        Ok(())
    }

    /// Runs [`Engine::compact`](crate::Engine::compact) on the calling thread.
    pub(super) fn defragment(&self) -> Result<bool> {
        let done = defragment::run(&self.store, &|pause| self.worker.mailbox.sleep(pause));
        self.store.refresh_space();
        done
    }

    fn reclaim_urgently(&self, batch: &WriteBatch) {
        for op in batch.ops() {
            let (space, first, last) = match op {
                Op::Put { .. } => continue,
                Op::Delete { space, key } => (space, key, key),
                Op::DeleteRange { space, start, end } => (space, start, end),
            };
            let urgent = &mut self.worker.mailbox.lock().urgent[*space as usize];
            let span = urgent.get_or_insert_with(|| KeySpan::new(first, last));
            span.cover(first, last);
        }
    }
}

impl Drop for Reclaim {
    fn drop(&mut self) {
        if self.worker.mailbox.close().is_working {
            // This is also the first step of closing the database: it flushes unlogged writes and aborts compactions.
            self.store.db().cancel_all_background_work(false);
        }
    }
}

impl Mailbox<ReclaimQueue> {
    fn run(&self, store: &RocksStore, logged_bytes: &AtomicU64) {
        // Real time is intentional: it measures work on a real device.
        #[allow(clippy::disallowed_methods)]
        let started = Instant::now();
        let mut policy = ReclaimPolicy::new(store.reclaim_bytes_min());
        let mut pause = TICK;
        while !self.sleep(pause) {
            let mut queue = self.lock();
            let deletions = std::mem::take(&mut queue.deletions);
            let mut urgent = std::mem::take(&mut queue.urgent);
            drop(queue);
            let now = started.elapsed();
            policy.observe(now, deletions, logged_bytes.swap(0, Relaxed));
            if store.is_low() && policy.take_low_space_sweep(now) {
                urgent = Space::ALL.map(|_| Some(KeySpan::all()));
            }
            pause = TICK;
            if urgent.iter().any(Option::is_some) {
                self.work(store, || steps::reclaim_urgently(store, urgent));
                pause = PAUSE_MIN.max(PAUSE_FACTOR * (started.elapsed() - now));
            }
            let now = started.elapsed();
            if steps::is_healthy(store)
                && let Some(job) = policy.next(now, store)
                && let Some(outcome) =
                    self.work(store, || steps::run(store, job, &|t| self.sleep(t)))
            {
                policy.finish(now..started.elapsed(), outcome);
            }
        }
    }

    /// Runs work that closing must abort, unless the engine is already closing.
    fn work<T>(&self, store: &RocksStore, work: impl FnOnce() -> T) -> Option<T> {
        let mut queue = self.lock();
        if self.is_closing() {
            return None;
        }
        queue.is_working = true;
        drop(queue);
        let result = work();
        store.refresh_space();
        self.lock().is_working = false;
        Some(result)
    }

    /// Waits for `pause`. Returns whether the engine is closing.
    fn sleep(&self, pause: Duration) -> bool {
        drop(self.wait(pause, |_| false));
        self.is_closing()
    }
}
