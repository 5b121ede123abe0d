//! The state of a replica after one apply round, as one immutable value.

use std::collections::BTreeMap;
use std::sync::Arc;

use caucus_api::shard;
use caucus_engine::keys;
use caucus_ring::{VnodeRanges, VnodeSet};

use crate::engine_view::EngineView;
use crate::key_counts::KeyCounts;
use crate::read_cache::{CachedRecords, ReadCache};
use crate::scope::Scope;
use crate::txn::ReadBlockers;

/// The state of a replica at one log position. A reader loads it once, and takes everything from it. A superseded view
/// pins an engine snapshot, so a task must not keep one while it waits.
#[derive(Clone)]
pub struct ReplicaView {
    /// The stored records.
    pub engine: Arc<EngineView>,
    /// The prefix of the records' keys; 0 before the first entry.
    pub storage: keys::StorageId,
    /// The key space. Views share the value until it changes.
    pub scope: Arc<Scope>,
    /// A superset of the vnodes that hold keys or uncompacted history.
    pub occupied: Arc<VnodeSet>,
    /// The number of keys in each large vnode.
    pub key_counts: KeyCounts,
    /// The last applied entry, and the hash of the state after it.
    pub applied: Hashed,
    /// The highest applied revision.
    pub highest: u64,
    /// The revision at or below which no change follows.
    pub resolved: u64,
    /// The compacted revision, below which reads are impossible.
    pub compacted: u64,
    /// The revision below which clients cannot read; at least `compacted`.
    pub history_floor: u64,
    /// The revision below which no pin keeps history; at most `compacted`.
    pub pins_broken_below: u64,
    /// The locks of the changes that may still commit.
    pub locks: ReadBlockers,
    /// The moves that the group takes part in.
    pub moves: Arc<LocalMoves>,
    /// The last move in which the group gained vnodes, or 0 if none.
    pub taken: u64,
    /// The count and time range of the retained idempotency keys.
    pub idempotency: IdempotencyKeys,
    /// Whether the group follows another store, which then assigns the revisions and runs the TTLs of the leases.
    pub is_following: bool,
    /// The driver and the number of the last applied step of follower mode.
    pub last_ingest: (u64, u64),
    /// Whether the group stores large values separately: its conversion has started.
    pub separates_values: bool,
    pub(crate) cache: ReadCache,
}

/// The moves that a group takes part in.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalMoves {
    /// The incoming moves.
    pub arriving: Vec<u64>,
    /// The moves whose deletion has begun and may be incomplete. Replicas can differ in the completed ones that they list.
    pub dropped: Vec<u64>,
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

/// A summary of a replica's idempotency records. Times are in the group's milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IdempotencyKeys {
    /// The number of stored records, including the expired ones that await their deletion.
    pub count: usize,
    /// The number of those records that came with a key range or from another cluster. Their former group has admitted
    /// them, so they do not count toward the size limit.
    pub copies: usize,
    /// No record has an earlier timestamp. The value is 0 without records.
    pub oldest: u64,
    /// The group's time. Until it is indexed, it is the timestamp of the newest record, or 0 without records.
    pub time: u64,
    /// Records with an earlier timestamp have expired. The value is 0 until the time is indexed.
    pub horizon: u64,
}

impl ReplicaView {
    /// Creates the view of a replica that has applied nothing.
    pub(crate) fn empty(cache: ReadCache) -> ReplicaView {
        ReplicaView {
            engine: EngineView::new(None),
            storage: 0,
            scope: Arc::default(),
            occupied: Arc::default(),
            key_counts: KeyCounts::default(),
            applied: Hashed::default(),
            highest: 0,
            resolved: 0,
            compacted: 0,
            history_floor: 0,
            pins_broken_below: 0,
            locks: ReadBlockers::default(),
            moves: Arc::default(),
            taken: 0,
            idempotency: IdempotencyKeys::default(),
            is_following: false,
            last_ingest: (0, 0),
            separates_values: false,
            cache,
        }
    }

    /// Returns the lowest revision for a reader that may, or may not, read below the floor.
    pub fn oldest_readable(&self, below_floor: bool) -> u64 {
        match below_floor {
            true => self.compacted,
            false => self.history_floor,
        }
    }

    /// Whether a move has frozen the home of a request, given its smallest key or its lease key.
    pub fn is_frozen(&self, key: &[u8], rules_version: u64) -> bool {
        self.moves.frozen.values().any(|frozen| {
            let routing = self.scope.routing(rules_version);
            !key.is_empty() && routing.is_ok_and(|routing| routing.has_home(frozen, key))
        })
    }

    /// Whether the group serves a key or has frozen it. Any other stored key is a copy that a move has not yet activated or
    /// deleted.
    pub fn holds(&self, key: &[u8]) -> bool {
        self.scope.routing.as_ref().is_some_and(|routing| {
            let (vnode, moves) = (routing.vnode(key), &self.moves);
            let mut held = [&self.scope.owned, &moves.closed]
                .into_iter()
                .chain(moves.frozen.values());
            held.any(|keys| keys.contains(vnode, key))
        })
    }

    /// Returns the log position of the last applied entry.
    pub fn position(&self) -> shard::Position {
        shard::Position {
            term: self.applied.term,
            index: self.applied.index,
            ..shard::Position::default()
        }
    }

    /// Returns the part of the read cache that is valid for this view.
    pub fn records(&self) -> CachedRecords<'_> {
        CachedRecords(&self.cache, &self.engine)
    }
}
