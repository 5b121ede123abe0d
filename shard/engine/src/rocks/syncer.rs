//! The sync thread, which makes writes durable with group commit.
//!
//! Requests queue up while a sync runs, and the next sync serves all of them. A thousand groups that append
//! concurrently therefore cost one fsync, and a single request is not delayed.

use super::store::RocksStore;
use crate::error::{Error, Result};
use crate::{Stats, SyncDone};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// A handle to the sync thread. Dropping it serves the pending requests and joins the thread.
pub(super) struct Syncer {
    shared: Arc<SyncerShared>,
    thread: Option<JoinHandle<()>>,
}

struct SyncerShared {
    queue: Mutex<SyncQueue>,
    wake: Condvar,
}

#[derive(Default)]
struct SyncQueue {
    /// The pending callbacks in request order. The queue is bounded, because each caller waits for its own sync.
    waiting: Vec<SyncDone>,
    closing: bool,
    requests: u64,
    syncs: u64,
    last: Duration,
    total: Duration,
    /// The start time of the sync in progress.
    begun: Option<Instant>,
}

impl SyncerShared {
    fn lock(&self) -> MutexGuard<'_, SyncQueue> {
        // No code that can panic runs under this lock.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Syncer {
    pub(super) fn start(store: Arc<RocksStore>) -> Result<Self> {
        let shared = Arc::new(SyncerShared {
            queue: Mutex::default(),
            wake: Condvar::new(),
        });
        let thread = std::thread::Builder::new()
            .name("engine-sync".to_owned())
            .spawn({
                let shared = Arc::clone(&shared);
                move || run(&shared, &store)
            })?;
        Ok(Self {
            shared,
            thread: Some(thread),
        })
    }

    pub(super) fn request(&self, done: SyncDone) {
        let mut queue = self.shared.lock();
        queue.requests += 1;
        queue.waiting.push(done);
        drop(queue);
        self.shared.wake.notify_one();
    }

    pub(super) fn stats(&self, stats: &mut Stats) {
        let queue = self.shared.lock();
        stats.sync_requests = queue.requests;
        stats.syncs = queue.syncs;
        stats.sync_last = queue.last;
        stats.sync_total = queue.total;
        stats.sync_running = queue.begun.map_or(Duration::ZERO, |begun| begun.elapsed());
    }
}

impl Drop for Syncer {
    fn drop(&mut self) {
        self.shared.lock().closing = true;
        self.shared.wake.notify_one();
        let Some(thread) = self.thread.take() else {
            return;
        };
        // A callback may own the last handle of the engine. The thread cannot join itself, and exits right after that
        // callback.
        if thread.thread().id() != std::thread::current().id() && thread.join().is_err() {
            tracing::error!("the sync thread of the storage engine panicked");
        }
    }
}

fn run(shared: &SyncerShared, store: &RocksStore) {
    while let Some(batch) = next(shared) {
        // Real time is intentional: it measures a real device, and no decision depends on it.
        #[allow(clippy::disallowed_methods)]
        let begun = Instant::now();
        shared.lock().begun = Some(begun);
        let outcome = sync(store);
        {
            let took = begun.elapsed();
            let mut queue = shared.lock();
            queue.begun = None;
            queue.syncs += 1;
            queue.last = took;
            queue.total += took;
        }
        for done in batch {
            let outcome = outcome.clone();
            // The thread serves all groups; one caller's bug must not stop the others.
            if catch_unwind(AssertUnwindSafe(move || done(outcome))).is_err() {
                tracing::error!("a sync callback panicked");
            }
        }
    }
    // RocksDB writes its buffer on close but does not sync it. The contract does not require this sync, but the data of
    // a clean shutdown should survive a power loss too.
    if !store.is_poisoned() {
        let _ = sync(store);
        store.note_manifest();
    }
}

/// Waits for and returns all pending callbacks, or `None` if the engine is closing and none are pending.
fn next(shared: &SyncerShared) -> Option<Vec<SyncDone>> {
    let mut queue = shared.lock();
    loop {
        if !queue.waiting.is_empty() {
            return Some(std::mem::take(&mut queue.waiting));
        }
        if queue.closing {
            return None;
        }
        queue = shared
            .wake
            .wait(queue)
            .unwrap_or_else(PoisonError::into_inner);
    }
}

fn sync(store: &RocksStore) -> Result<()> {
    let outcome = store.sync();
    if let Err(error) = &outcome
        && !matches!(error, Error::Closed)
    {
        tracing::error!(%error, "storage sync failed");
    }
    outcome
}
