//! Everything that a replica's state machine shares with other threads.

use std::sync::{Arc, MutexGuard};

use caucus_api::shard::RequestId;
use caucus_ring::Vnode;
use caucus_sync::atomic::{AtomicBool, Ordering};
use caucus_sync::{Mutex, invariant, watch};
use foldhash::HashMap;

use crate::feed::{Feed, FeedChange, Since};
use crate::idempotency::IdempotencyIndex;
use crate::leases::LeaseTable;
use crate::load::RequestCounters;
use crate::prepared::PreparedTxns;
use crate::removal_gate::RemovalGate;
use crate::replica_view::ReplicaView;
use crate::txn::ReadWriteSet;

/// The read side of one replica. Reads and watches use only its [`ReplicaView`] and the feed, which change together. The
/// tables serve the leader's tasks. They may be one apply round ahead of the view, and show only committed entries.
pub struct PublishedState {
    /// Held by every thread that replaces the view.
    feed: Mutex<FeedState>,
    /// A lock of its own, so that a read does not wait while changes enter or leave the feed.
    view: Mutex<Arc<ReplicaView>>,
    replaced: watch::Sender<()>,
    unlocked: watch::Sender<()>,
    is_watched: AtomicBool,
    expects_watchers: AtomicBool,
    prepared: PreparedTxns,
    leases: LeaseTable,
    pub(crate) requests: IdempotencyIndex,
    load: RequestCounters,
    removal_gate: RemovalGate,
    value_bytes: Mutex<HashMap<Vnode, u64>>,
}

#[derive(Default)]
struct FeedState {
    feed: Feed,
    is_closed: bool,
}

impl PublishedState {
    pub(crate) fn new(view: ReplicaView) -> PublishedState {
        PublishedState {
            feed: Mutex::default(),
            view: Mutex::new(Arc::new(view)),
            replaced: watch::Sender::new(()),
            unlocked: watch::Sender::new(()),
            is_watched: AtomicBool::new(true),
            expects_watchers: AtomicBool::new(true),
            prepared: PreparedTxns::default(),
            leases: LeaseTable::default(),
            requests: IdempotencyIndex::default(),
            load: RequestCounters::default(),
            removal_gate: RemovalGate::default(),
            value_bytes: Mutex::default(),
        }
    }

    /// Returns the latest view.
    #[track_caller]
    pub fn view(&self) -> Arc<ReplicaView> {
        self.view.lock().expect("the mutex is not poisoned").clone()
    }

    #[track_caller]
    fn lock_feed(&self) -> MutexGuard<'_, FeedState> {
        self.feed.lock().expect("the mutex is not poisoned")
    }

    /// Updates the feed and replaces the view in one step. The feed determines the view's resolved revision.
    pub(crate) fn publish(&self, update: impl FnOnce(&mut Feed, &ReplicaView) -> ReplicaView) {
        let mut state = self.lock_feed();
        state.feed.skips_ring = !self.expects_watchers.load(Ordering::Relaxed);
        let old = self.view();
        let mut view = update(&mut state.feed, &old);
        view.resolved = state.feed.position();
        invariant!(
            view.resolved >= old.resolved,
            "the resolved revision must not decrease (shard/protocols/watches.md)"
        );
        if state.is_closed {
            view.engine.freeze();
        }
        let has_unlocked = !view.locks.includes(&old.locks);
        let affects_expiry =
            view.is_following != old.is_following || !Arc::ptr_eq(&view.scope, &old.scope);
        *self.view.lock().expect("the mutex is not poisoned") = Arc::new(view);
        drop(state);
        self.replaced.send_replace(());
        if has_unlocked {
            self.unlocked.send_replace(());
        }
        if affects_expiry {
            self.leases.notify();
        }
    }

    /// Whether the replica stores an idempotency record for a request.
    pub fn has_request(&self, id: &RequestId) -> Result<bool, caucus_engine::Error> {
        let (view, id) = (self.view(), (id.session, id.sequence));
        if view.idempotency.count == 0 {
            return Ok(false);
        }
        let time = view
            .engine
            .read(|reader| self.requests.get(reader, view.storage, id))?;
        Ok(time.is_some())
    }

    /// Raises the resolved revision to one that was resolved by other means than the log.
    pub fn resolve_up_to(&self, revision: u64) {
        if self.view().resolved < revision {
            self.publish(|feed, view| {
                feed.advance(revision);
                view.clone()
            });
        }
    }

    /// Isolates the remaining readers from the engine, before the replica's data is deleted or another state machine
    /// opens it.
    pub fn close(&self) {
        let mut state = self.lock_feed();
        state.is_closed = true;
        self.view().engine.freeze();
    }

    /// Returns the latest view, and its changes above a revision.
    pub fn changes_since(
        &self,
        after: u64,
        wants: &dyn Fn(&FeedChange) -> bool,
    ) -> (Arc<ReplicaView>, Since) {
        let state = self.lock_feed();
        (self.view(), state.feed.since(after, wants))
    }

    /// Whether applied changes are waiting for the resolved revision.
    pub fn is_holding(&self) -> bool {
        self.lock_feed().feed.is_holding()
    }

    /// Subscribes to new views.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.replaced.subscribe()
    }

    /// Waits for a view that includes the entry at `index`.
    pub async fn applied(&self, index: u64) {
        let is_applied = |view: &ReplicaView| view.applied.index >= index;
        self.until(&self.replaced, is_applied).await;
    }

    /// Waits for a view in which `holder` has no locks.
    pub async fn unlocked(&self, holder: u64) {
        let is_unlocked = |view: &ReplicaView| !view.locks.holds(holder);
        self.until(&self.unlocked, is_unlocked).await;
    }

    /// Waits for the current locks that conflict with a read at a revision, or of the latest state, and for no later ones.
    pub async fn await_current_locks(
        &self,
        at: Option<u64>,
        conflicts: impl Fn(&ReadWriteSet) -> bool,
    ) {
        let mark = self.view().locks.mark();
        let is_free = |view: &ReplicaView| view.locks.blocker(mark, at, &conflicts).is_none();
        self.until(&self.unlocked, is_free).await;
    }

    async fn until(&self, changes: &watch::Sender<()>, is_met: impl Fn(&ReplicaView) -> bool) {
        let mut changes = changes.subscribe();
        while !is_met(&self.view()) {
            changes.changed().await.expect("the sender is borrowed");
        }
    }

    /// Declares whether the feed has watchers. The setting affects only the cost of writes and watches.
    pub fn set_watched(&self, is_watched: bool) {
        self.is_watched.store(is_watched, Ordering::Relaxed);
    }

    /// Declares whether the feed should keep recent changes in memory. This setting also affects only costs.
    pub fn expect_watchers(&self, are_expected: bool) {
        self.expects_watchers.store(are_expected, Ordering::Relaxed);
    }

    /// Whether new changes should include their separately stored values.
    pub fn is_watched(&self) -> bool {
        self.is_watched.load(Ordering::Relaxed)
    }

    /// Returns the prepared and decided cross-group transactions.
    pub fn prepared(&self) -> &PreparedTxns {
        &self.prepared
    }

    /// Returns the leases in the applied state.
    pub fn leases(&self) -> &LeaseTable {
        &self.leases
    }

    /// Returns the group's request counters.
    pub fn load(&self) -> &RequestCounters {
        &self.load
    }

    /// Returns, for each vnode, the packed size of the separately stored values of its live keys.
    pub fn value_bytes(&self) -> MutexGuard<'_, HashMap<Vnode, u64>> {
        self.value_bytes.lock().expect("the mutex is not poisoned")
    }

    pub(crate) fn removal_gate(&self) -> &RemovalGate {
        &self.removal_gate
    }
}
