//! The side of a group's state that readers see without asking the state machine.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use caucus_api::{Failure, shard};
use caucus_engine::keys;
use caucus_raft::Position;
use caucus_ring::{Ring, Rules, Vnode, VnodeSet, parse_lease_key};
use foldhash::HashMap;

use super::known_records::KnownRecords;
use super::leases::LeaseTable;
use super::prepared::PreparedTxns;
use crate::load::Load;
use crate::watch::Feed;
use crate::write::idempotency_clock::IdempotencyKeys;

/// The read side of one replica. Written by its state machine only, after the engine has what it says.
#[derive(Debug, Default)]
pub struct ReplicaView {
    scope: ArcSwap<Scope>,
    /// Of the state that all this was read from; 0: of none yet.
    storage: AtomicU32,
    highest: AtomicU64,
    compacted: AtomicU64,
    prepared: PreparedTxns,
    leases: LeaseTable,
    names: Mutex<IdempotencyKeys>,
    feed: Feed,
    records: KnownRecords,
    hash: Mutex<Hashed>,
    /// Never shrinks but when the state is read anew.
    occupied: Mutex<Arc<VnodeSet>>,
    /// The last move by which the group got vnodes.
    taken: AtomicU64,
    moves: Mutex<MovesHere>,
    load: Load,
    separates_values: AtomicBool,
    value_bytes: Mutex<HashMap<Vnode, u64>>,
}

/// The moves that a group has a part in.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MovesHere {
    /// Those that bring it vnodes.
    pub(crate) arriving: Vec<u64>,
    /// Vnodes that stand still, by their move.
    pub(crate) frozen: BTreeMap<u64, VnodeSet>,
}

/// The keys of a group: changes with moves and rules, not with writes.
#[derive(Debug, Default)]
pub struct Scope {
    /// The way from keys to vnodes; `None` before the group's first command.
    pub routing: Option<Routing>,
    /// The vnodes that it owns.
    pub owned: VnodeSet,
}

/// The way from keys to vnodes.
#[derive(Debug, Clone)]
pub struct Routing {
    /// The ring.
    pub ring: Arc<Ring>,
    /// The rules.
    pub rules: Arc<Rules>,
}

impl Scope {
    /// The way from keys to vnodes, if a request was made under the same rules.
    pub(crate) fn routing(&self, rules_version: u64) -> Result<&Routing, Failure> {
        let routing = self.routing.as_ref().ok_or(Failure::Moved { epoch: 0 })?;
        match routing.rules.version() == rules_version {
            true => Ok(routing),
            false => Err(Failure::Rules),
        }
    }

    /// The vnode of a key, if it is this group's.
    pub(crate) fn vnode(&self, key: &[u8], rules_version: u64) -> Result<Vnode, Failure> {
        let vnode = self.routing(rules_version)?.vnode(key);
        match self.owned.contains(vnode) {
            true => Ok(vnode),
            false => Err(Failure::Moved { epoch: 0 }),
        }
    }

    /// The vnodes that a sender named, if all are this group's.
    pub(crate) fn vnodes(&self, packed: &[u8], rules_version: u64) -> Result<VnodeSet, Failure> {
        let asked =
            VnodeSet::from_packed(packed).map_err(|error| Failure::Invalid(error.to_string()))?;
        self.routing(rules_version)?;
        match asked.is_subset(&self.owned) {
            true => Ok(asked),
            false => Err(Failure::Moved { epoch: 0 }),
        }
    }
}

impl Routing {
    /// The vnode that a key is in.
    pub(crate) fn vnode(&self, key: &[u8]) -> Vnode {
        self.ring.vnode(self.rules.routing_key(key))
    }

    /// The home of a request, given its smallest key or the name of its lease.
    pub(crate) fn home_vnode(&self, key: &[u8]) -> Vnode {
        match parse_lease_key(key) {
            Some(lease) => self.ring.lease_vnode(lease),
            None => self.vnode(key),
        }
    }
}

/// A hash of the whole state, and where in the log it was taken.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Hashed {
    /// The log index.
    pub index: u64,
    /// The term of the entry there.
    pub term: u64,
    /// The hash.
    pub hash: u128,
}

impl ReplicaView {
    /// The highest revision applied. Load it *before* reading data: what is read is then at or above
    /// it.
    pub fn highest(&self) -> u64 {
        self.highest.load(Ordering::Acquire)
    }

    /// The storage of the state that all this is about. A snapshot that takes its place is read a little later than
    /// the view names it: until then the two differ.
    pub(crate) fn storage(&self) -> keys::StorageId {
        self.storage.load(Ordering::Acquire)
    }

    pub(super) fn set_storage(&self, storage: keys::StorageId) {
        self.storage.store(storage, Ordering::Release);
    }

    /// The revision below which replaced records aren't kept: nothing below it can be read. Load it
    /// *after* reading data of the past: if that lies below, it may be incomplete.
    pub fn compacted(&self) -> u64 {
        self.compacted.load(Ordering::Acquire)
    }

    /// The requests that clients named and that are remembered.
    pub(crate) fn names(&self) -> IdempotencyKeys {
        *self.names.lock().expect("no panic under this lock")
    }

    pub(super) fn set_names(&self, names: IdempotencyKeys) {
        *self.names.lock().expect("no panic under this lock") = names;
    }

    /// Whether the group stores large values separately: its conversion has started.
    pub(crate) fn separates_values(&self) -> bool {
        self.separates_values.load(Ordering::Acquire)
    }

    pub(super) fn set_separates_values(&self, separates: bool) {
        self.separates_values.store(separates, Ordering::Release);
    }

    /// For each vnode, the packed bytes of the separately stored values of its live keys.
    pub(crate) fn value_bytes(&self) -> std::sync::MutexGuard<'_, HashMap<Vnode, u64>> {
        self.value_bytes.lock().expect("no panic under this lock")
    }

    /// The requests for its keys.
    pub(crate) fn load(&self) -> &Load {
        &self.load
    }

    /// The changes.
    pub(crate) fn feed(&self) -> &Feed {
        &self.feed
    }

    /// The records that were read last.
    pub(crate) fn records(&self) -> &KnownRecords {
        &self.records
    }

    /// The transactions over groups that stand in the state.
    pub(crate) fn prepared(&self) -> &PreparedTxns {
        &self.prepared
    }

    /// The leases in the state, as of what is applied.
    pub(crate) fn leases(&self) -> &LeaseTable {
        &self.leases
    }

    /// The keys of the group.
    pub fn scope(&self) -> arc_swap::Guard<Arc<Scope>> {
        self.scope.load()
    }

    /// The last move by which the group got vnodes; 0: none.
    pub(crate) fn taken(&self) -> u64 {
        self.taken.load(Ordering::Acquire)
    }

    /// The moves that the group has a part in.
    pub(crate) fn moves(&self) -> MovesHere {
        self.moves.lock().expect("no panic under this lock").clone()
    }

    pub(super) fn set_moves(&self, taken: u64, moves: MovesHere) {
        self.taken.store(taken, Ordering::Release);
        *self.moves.lock().expect("no panic under this lock") = moves;
    }

    /// The latest hash of the state.
    pub fn hash(&self) -> Hashed {
        *self.hash.lock().expect("no panic under this lock")
    }

    /// The last entry that is applied.
    pub(crate) fn position(&self) -> shard::Position {
        let Hashed { index, term, .. } = self.hash();
        shard::Position {
            term,
            index,
            ..shard::Position::default()
        }
    }

    /// Vnodes that hold keys or did as far as that isn't compacted, and perhaps some more. Read it *after* taking an engine snapshot: it
    /// is raised before the engine has what makes a vnode occupied.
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
        self.occupied.lock().expect("no panic under this lock")
    }

    pub(super) fn set_scope(&self, scope: Scope) {
        self.scope.store(Arc::new(scope));
    }

    /// Before anything that it allows to go has gone.
    pub(super) fn set_compacted(&self, revision: u64) {
        self.compacted.store(revision, Ordering::Release);
    }

    pub(super) fn set_position(&self, at: Position, highest: u64, hash: u128) {
        self.highest.store(highest, Ordering::Release);
        *self.hash.lock().expect("no panic under this lock") = Hashed {
            index: at.index,
            term: at.term,
            hash,
        };
    }
}
