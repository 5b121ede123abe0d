//! The sync thread, which makes writes durable with group commit.
//!
//! Requests queue up while a sync runs, and the next sync serves all of them. A thousand groups that append
//! concurrently therefore cost one fsync, and a single request is not delayed.

use super::store::RocksStore;
use super::worker::{Mailbox, Worker};
use crate::error::{Error, Result};
use crate::{Stats, SyncDone};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A handle to the sync thread. Dropping it serves the pending requests and joins the thread.
pub(super) struct Syncer(Worker<SyncQueue>);

#[derive(Default)]
struct SyncQueue {
    /// The pending callbacks in request order. The queue is bounded, because each caller waits for its own sync.
    waiting: Vec<SyncDone>,
    requests: u64,
    syncs: u64,
    last: Duration,
    total: Duration,
    /// The start time of the sync in progress.
    begun: Option<Instant>,
}

impl Syncer {
    pub(super) fn start(store: Arc<RocksStore>) -> std::io::Result<Self> {
        Worker::start("engine-sync", "sync", move |it| run(it, &store)).map(Self)
    }

    pub(super) fn request(&self, done: SyncDone) {
        let mut queue = self.0.mailbox.lock();
        queue.requests += 1;
        queue.waiting.push(done);
        drop(queue);
        self.0.mailbox.wake.notify_one();
    }

    pub(super) fn stats(&self, stats: &mut Stats) {
        let queue = self.0.mailbox.lock();
        stats.sync_requests = queue.requests;
        stats.syncs = queue.syncs;
        stats.sync_last = queue.last;
        stats.sync_total = queue.total;
        stats.sync_running = queue.begun.map_or(Duration::ZERO, |begun| begun.elapsed());
    }
}

fn run(mailbox: &Mailbox<SyncQueue>, store: &RocksStore) {
    loop {
        let mut queue = mailbox.wait(Duration::MAX, |queue| !queue.waiting.is_empty());
        let batch = std::mem::take(&mut queue.waiting);
        if batch.is_empty() {
            // The engine is closing.
            break;
        }
        // Real time is intentional: it measures a real device, and no decision depends on it.
        #[allow(clippy::disallowed_methods)]
        let begun = Instant::now();
        queue.begun = Some(begun);
        drop(queue);
        let outcome = sync(store);
        {
            let took = begun.elapsed();
            let mut queue = mailbox.lock();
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
        // `sync` logs its failure.
        let _ = sync(store);
        store.note_manifest();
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
