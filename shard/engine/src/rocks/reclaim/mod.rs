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
//! While the disk lacks the space for RocksDB's own compactions, each compaction runs in steps of a known size (`descent`), and
//! the thread also takes over the routine work (`sweep`).

mod blob_policy;
mod defragment;
mod deletions;
mod descent;
mod policy;
#[cfg(test)]
mod policy_tests;
mod steps;
mod sweep;
#[cfg(test)]
mod tests;

use super::store::RocksStore;
use super::worker::{Mailbox, Worker};
use crate::error::Result;
use crate::{Space, WriteBatch};
use caucus_sync::atomic::{AtomicU64, Ordering::Relaxed};
use deletions::Deletions;
use policy::ReclaimPolicy;
use std::sync::Arc;
use std::time::{Duration, Instant};
use sweep::Sweeper;

/// The interval at which the policy is consulted.
const TICK: Duration = Duration::from_millis(250);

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
    /// The bytes that those deletes have freed, by space. Deletes of an unknown size count as one byte.
    dead_bytes: [u64; Space::ALL.len()],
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
        let deletes_state = Deletions::concerns(batch);
        if !ranges.is_empty() || deletes_state {
            let mut queue = self.worker.mailbox.lock();
            let freed_bytes = batch.freed_bytes().max(deletes_state.into());
            queue.dead_bytes[Space::State as usize] += freed_bytes;
            for (space, _) in &ranges {
                queue.dead_bytes[*space as usize] += 1;
            }
            queue.deletions.add(batch, ranges);
        }
        Ok(())
    }

    /// Runs [`Engine::compact`](crate::Engine::compact) on the calling thread.
    pub(super) fn defragment(&self) -> Result<bool> {
        let done = defragment::run(&self.store, &|pause| self.worker.mailbox.sleep(pause));
        self.store.refresh_space();
        done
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
        let mut sweepers = Space::ALL.map(Sweeper::new);
        let mut pause = TICK;
        while !self.sleep(pause) {
            let mut queue = self.lock();
            let deletions = std::mem::take(&mut queue.deletions);
            let dead_bytes = std::mem::take(&mut queue.dead_bytes);
            drop(queue);
            policy.observe(started.elapsed(), deletions, logged_bytes.swap(0, Relaxed));
            pause = TICK;
            if !store.is_low() || !steps::is_healthy(store) {
                // Deletes must not wait for a sweep that may never start.
                store.account.release_deletes(u64::MAX);
            }
            for (sweeper, dead_bytes) in sweepers.iter_mut().zip(dead_bytes) {
                sweeper.observe(dead_bytes);
                let has_work = sweeper.may_have_work(store) && steps::is_healthy(store);
                let step = || sweeper.step(store, &|| started.elapsed(), &|t| self.sleep(t));
                if has_work && self.work(store, step) == Some(true) {
                    pause = Duration::ZERO;
                }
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
