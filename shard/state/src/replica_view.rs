//! The part of a group's state that readers access without going through the state machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use caucus_api::shard;
use caucus_engine::keys;
use caucus_raft::Position;
use caucus_ring::{Vnode, VnodeRanges, VnodeSet};
use caucus_sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use caucus_sync::{ArcSwap, Mutex};
use foldhash::HashMap;

use super::leases::LeaseTable;
use super::prepared::PreparedTxns;
use super::read_cache::{NodeReadCache, ReadCache};
use crate::feed::Feed;
use crate::idempotency_keys::IdempotencyKeys;
use crate::load::RequestCounters;
use crate::removal_gate::RemovalGate;
use crate::scope::Scope;

/// The read side of one replica. Only the state machine writes it, after the changes have reached the engine.
#[derive(Debug, Default)]
pub struct ReplicaView {
    scope: ArcSwap<Scope>,
    /// The storage that this view was loaded from; 0 before the first load.
    storage: AtomicU32,
    highest: AtomicU64,
    /// The highest revision that the engine may show. It precedes `highest` while a write is in progress.
    visible_max: AtomicU64,
    compacted: AtomicU64,
    history_floor: AtomicU64,
    prepared: PreparedTxns,
    leases: LeaseTable,
    names: Mutex<IdempotencyKeys>,
    feed: Feed,
    records: ReadCache,
    hash: Mutex<Hashed>,
    /// Shrinks only when the state is reloaded.
    occupied: Mutex<Arc<VnodeSet>>,
    /// The last move in which the group gained vnodes.
    taken: AtomicU64,
    moves: Mutex<LocalMoves>,
    load: RequestCounters,
    is_following: AtomicBool,
    removal_gate: RemovalGate,
    separates_values: AtomicBool,
    value_bytes: Mutex<HashMap<Vnode, u64>>,
}

/// The moves that a group takes part in.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalMoves {
    /// The incoming moves.
    pub arriving: Vec<u64>,
    /// The frozen vnodes, by move.
    pub frozen: BTreeMap<u64, VnodeRanges>,
    /// The vnodes that are closed for a change of the routing rules.
    pub closed: VnodeRanges,
}

/// A hash of the whole state, with the log position at which it was taken.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Hashed {
    /// The log index.
    pub index: u64,
    /// The term of the entry at that index.
    pub term: u64,
    /// The hash.
    pub hash: u128,
}

impl ReplicaView {
    /// Creates an empty view that caches its records in `cache`.
    pub(super) fn with_cache(cache: Arc<NodeReadCache>) -> ReplicaView {
        ReplicaView {
            records: ReadCache::new(cache),
            ..ReplicaView::default()
        }
    }

    /// Returns the highest applied revision. Load it *before* reading data, so that the data is at least that new.
    pub fn highest(&self) -> u64 {
        self.highest.load(Ordering::Acquire)
    }

    /// Returns the storage that this view describes. After a snapshot is installed, the state view points to the new
    /// storage slightly before this view is reloaded, and the two ids differ until then.
    pub fn storage(&self) -> keys::StorageId {
        self.storage.load(Ordering::Acquire)
    }

    pub(super) fn set_storage(&self, storage: keys::StorageId) {
        self.storage.store(storage, Ordering::Release);
    }

    /// Returns the compacted revision, below which reads are impossible. Load it *after* reading history: data read
    /// below it may be incomplete.
    pub fn compacted(&self) -> u64 {
        self.compacted.load(Ordering::Acquire)
    }

    /// Returns the revision below which clients cannot read. It is at least [`compacted`](Self::compacted).
    pub fn history_floor(&self) -> u64 {
        self.history_floor.load(Ordering::Acquire)
    }

    /// Returns the lowest revision for a reader that may, or may not, read below the floor.
    pub fn oldest_readable(&self, below_floor: bool) -> u64 {
        match below_floor {
            true => self.compacted(),
            false => self.history_floor(),
        }
    }

    /// Returns the count and time range of the retained idempotency keys.
    pub fn names(&self) -> IdempotencyKeys {
        *self.names.lock().expect("the mutex is not poisoned")
    }

    pub(super) fn set_names(&self, names: IdempotencyKeys) {
        *self.names.lock().expect("the mutex is not poisoned") = names;
    }

    /// Whether the group follows another store, which then assigns the revisions and runs the TTLs of the leases.
    pub fn is_following(&self) -> bool {
        self.is_following.load(Ordering::Acquire)
    }

    pub(super) fn set_following(&self, is_following: bool) {
        if self.is_following.swap(is_following, Ordering::AcqRel) != is_following {
            self.leases.notify();
        }
    }

    pub(super) fn removal_gate(&self) -> &RemovalGate {
        &self.removal_gate
    }

    /// Whether the group stores large values separately: its conversion has started.
    pub fn separates_values(&self) -> bool {
        self.separates_values.load(Ordering::Acquire)
    }

    pub(super) fn set_separates_values(&self, separates: bool) {
        self.separates_values.store(separates, Ordering::Release);
    }

    /// Returns, for each vnode, the packed size of the separately stored values of its live keys.
    pub fn value_bytes(&self) -> std::sync::MutexGuard<'_, HashMap<Vnode, u64>> {
        self.value_bytes.lock().expect("the mutex is not poisoned")
    }

    /// Returns the group's request counters.
    pub fn load(&self) -> &RequestCounters {
        &self.load
    }

    /// Returns the change feed.
    pub fn feed(&self) -> &Feed {
        &self.feed
    }

    /// Returns the read cache.
    pub fn records(&self) -> &ReadCache {
        &self.records
    }

    /// Returns the prepared and decided cross-group transactions.
    pub fn prepared(&self) -> &PreparedTxns {
        &self.prepared
    }

    /// Returns the leases in the applied state.
    pub fn leases(&self) -> &LeaseTable {
        &self.leases
    }

    /// Returns the key space of the group.
    pub fn scope(&self) -> caucus_sync::Guard<Arc<Scope>> {
        self.scope.load()
    }

    /// Returns the last move in which the group gained vnodes, or 0 if none.
    pub fn taken(&self) -> u64 {
        self.taken.load(Ordering::Acquire)
    }

    /// Returns the moves that the group takes part in.
    pub fn moves(&self) -> LocalMoves {
        self.moves
            .lock()
            .expect("the mutex is not poisoned")
            .clone()
    }

    /// Whether a move has frozen the home of a request, given its smallest key or its lease key.
    pub fn is_frozen(&self, key: &[u8], rules_version: u64) -> bool {
        let moves = self.moves.lock().expect("the mutex is not poisoned");
        moves.frozen.values().any(|frozen| {
            let scope = self.scope();
            let routing = scope.routing(rules_version);
            !key.is_empty() && routing.is_ok_and(|routing| routing.has_home(frozen, key))
        })
    }

    pub(super) fn set_moves(&self, taken: u64, moves: LocalMoves) {
        self.taken.store(taken, Ordering::Release);
        *self.moves.lock().expect("the mutex is not poisoned") = moves;
    }

    /// Returns the latest hash of the state.
    pub fn hash(&self) -> Hashed {
        *self.hash.lock().expect("the mutex is not poisoned")
    }

    /// Returns the log position of the last applied entry.
    pub fn position(&self) -> shard::Position {
        let Hashed { index, term, .. } = self.hash();
        shard::Position {
            term,
            index,
            ..shard::Position::default()
        }
    }

    /// Returns a superset of the vnodes that hold keys or uncompacted history. Call it *after* taking an engine
    /// snapshot: a vnode is added before its data reaches the engine.
    pub fn occupied(&self) -> Arc<VnodeSet> {
        self.lock_occupied().clone()
    }

    pub(super) fn set_occupied(&self, occupied: VnodeSet) {
        *self.lock_occupied() = Arc::new(occupied);
    }

    pub(super) fn occupy(&self, vnode: Vnode) {
        Arc::make_mut(&mut self.lock_occupied()).insert(vnode);
    }

    fn lock_occupied(&self) -> std::sync::MutexGuard<'_, Arc<VnodeSet>> {
        self.occupied.lock().expect("the mutex is not poisoned")
    }

    pub(super) fn set_scope(&self, scope: Scope) {
        self.scope.store(Arc::new(scope));
    }

    /// Publishes the compacted revision and the history floor. Must be called before any record below them is removed.
    pub(super) fn set_compacted(&self, revision: u64, floor: u64) {
        self.history_floor.store(floor, Ordering::Release);
        self.compacted.store(revision, Ordering::Release);
    }

    /// Returns the highest revision that an earlier read of the engine may have observed.
    pub fn visible_max(&self) -> u64 {
        self.visible_max.load(Ordering::SeqCst)
    }

    pub(super) fn set_visible_max(&self, revision: u64) {
        self.visible_max.store(revision, Ordering::SeqCst);
    }

    pub(super) fn set_position(&self, at: Position, highest: u64, hash: u128) {
        self.highest.store(highest, Ordering::Release);
        *self.hash.lock().expect("the mutex is not poisoned") = Hashed {
            index: at.index,
            term: at.term,
            hash,
        };
    }
}
