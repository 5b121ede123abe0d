//! The watch of a whole tree, which feeds the watches of all clients of a node.

use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use caucus_access::{Accessor, Watches};
use caucus_api::range::prefix_end;
use caucus_metrics::BackgroundTask;
use caucus_ring::Revision;
use caucus_router::watch::{Event, WatchSpec, WatchUpdate};
use caucus_sync::{Mutex, PublishedU64, watch};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::cache::{ZnodeCaches, ZnodeSummary};
use super::changes;
use super::table::ZkWatchTable;

/// The id of the single underlying watch.
const WATCH: u64 = 0;
/// The maximum number of connections that restore watches at once.
const RESTORATIONS_MAX: usize = 4;

/// The watch of a tree, with the table of client watches.
pub(crate) struct TreeWatch {
    accessor: Accessor,
    root: Bytes,
    table: Mutex<ZkWatchTable>,
    caches: Mutex<ZnodeCaches>,
    pub(super) restorations: Semaphore,
    opening: tokio::sync::Mutex<()>,
    /// The revision up to which all events have been dispatched.
    through: watch::Sender<u64>,
    /// The revision of the last event, or the one before the start of the watch.
    dispatched: PublishedU64,
    /// The highest revision that a request is waiting for.
    wanted: watch::Sender<u64>,
}

impl TreeWatch {
    pub(crate) fn new(accessor: &Accessor, root: Bytes) -> TreeWatch {
        TreeWatch {
            accessor: accessor.as_system(),
            root,
            table: Mutex::new(ZkWatchTable::new()),
            caches: Mutex::default(),
            restorations: Semaphore::new(RESTORATIONS_MAX),
            opening: tokio::sync::Mutex::default(),
            through: watch::channel(0).0,
            dispatched: PublishedU64::default(),
            wanted: watch::channel(0).0,
        }
    }

    /// Returns an accessor that acts as the system.
    pub(crate) fn accessor(&self) -> &Accessor {
        &self.accessor
    }

    /// Locks the table of client watches.
    pub(crate) fn table(&self) -> MutexGuard<'_, ZkWatchTable> {
        self.table.lock().expect("the mutex is not poisoned")
    }

    /// Locks the caches. A caller that needs the table too locks the table first.
    pub(crate) fn caches(&self) -> MutexGuard<'_, ZnodeCaches> {
        self.caches.lock().expect("the mutex is not poisoned")
    }

    /// Shares the further listings of a path if the tree watch is running, and counts the size of a cached one.
    pub(crate) fn track_listing(&self, path: &str, cached: Option<&ZnodeSummary>) {
        let (table, mut caches) = (self.table(), self.caches());
        if table.is_running() && (cached.is_some() || !caches.listings.is_tracked(path)) {
            caches
                .listings
                .track(path, cached.map_or(0, ZnodeSummary::bytes));
        }
    }

    /// Starts the tree watch unless it is running. No change after a subsequent read is missed.
    pub(crate) async fn ensure_started(
        self: &Arc<TreeWatch>,
        deadline: Instant,
    ) -> Result<(), caucus_router::Error> {
        if self.table().is_running() {
            return Ok(());
        }
        let _opening = self.opening.lock().await;
        if self.table().is_running() {
            return Ok(());
        }
        let mut watches = self.accessor.watches();
        let spec = WatchSpec {
            start: self.root.clone(),
            end: Some(prefix_end(&self.root).unwrap_or_default()),
            previous: true,
            // Responses wait for this watch, so an unrelated transaction must not hold back its progress.
            reports_read_ahead: true,
            ..WatchSpec::default()
        };
        let from = watches.open(WATCH, &spec, deadline).await?;
        let before = from.0.saturating_sub(1);
        self.dispatched.raise(before);
        *self.caches() = ZnodeCaches::default();
        self.through.send_replace(before);
        let mut wants = self.wanted.subscribe();
        wants.mark_changed();
        self.table().start();
        let this = self.clone();
        tokio::spawn(async move { this.follow(watches, wants).await });
        Ok(())
    }

    async fn follow(&self, mut watches: Watches, mut wants: watch::Receiver<u64>) {
        loop {
            let message = tokio::select! {
                message = watches.next() => message,
                Ok(()) = wants.changed() => {
                    let revision = *wants.borrow_and_update();
                    watches.reach(WATCH, Revision(revision));
                    continue;
                }
            };
            match message.update {
                WatchUpdate::Events { events, through } => {
                    self.deliver(&events);
                    self.through.send_if_modified(|known| {
                        let is_new = through > *known;
                        *known = through.max(*known);
                        is_new
                    });
                }
                WatchUpdate::Ended(end) => {
                    BackgroundTask::WatchFeed
                        .retries(format_args!("the tree watch has ended: {end:?}"));
                    break;
                }
            }
        }
        // Events may have been lost. Disconnect the watchers, so that they reconnect and restore their watches.
        self.table().stop();
        *self.caches() = ZnodeCaches::default();
    }

    fn deliver(&self, events: &[Arc<Event>]) {
        let mut table = self.table();
        if let Some(last) = events.last() {
            self.dispatched.raise(last.revision);
        }
        self.caches().invalidate(&self.root, events);
        if table.len() == 0 {
            return;
        }
        for together in events.chunk_by(|one, other| one.revision == other.revision) {
            changes::each(&self.root, together, &mut |change| table.deliver(change));
        }
    }

    /// Returns a revision at or above every event that a watch registered from now on cannot receive.
    pub(crate) fn dispatched(&self) -> u64 {
        self.dispatched.get()
    }

    /// Waits until all events up to a granted revision have been dispatched.
    pub(crate) async fn reach(&self, revision: u64) {
        let mut through = self.through.subscribe();
        if *through.borrow_and_update() >= revision {
            return;
        }
        // If the tree watch has ended, the watchers are being disconnected.
        self.wanted.send_if_modified(|wanted| {
            let is_higher = revision > *wanted;
            *wanted = revision.max(*wanted);
            is_higher
        });
        // The sender lives as long as `self`.
        _ = through.wait_for(|through| *through >= revision).await;
    }
}
