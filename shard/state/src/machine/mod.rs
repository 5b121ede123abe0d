//! The single entry point that applies commands to a group's state.

pub(crate) mod ingest;
mod invariants;
pub mod layout;
pub(crate) mod moves;
pub(crate) mod offline;
mod publish;
pub(crate) mod replay;
mod requests;
pub mod rules;
mod settle;
mod transact;

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::limits::TXN_BYTES_MAX;
use caucus_api::shard::{Batch, Bootstrap, Command, Compact, Problem, Write};
use caucus_api::{CommandBody, ProblemKind, WriteAction};
use caucus_engine::{Engine, keys};
use caucus_planted as planted;
use caucus_raft::{Position, Reply, StateMachine, StateView, Txn};
use caucus_ring::{VnodeRanges, VnodeSet};
use prost::Message;

use self::replay::BatchRules;
use crate::changes;
use crate::dedup::{self, Dedup, Forgotten, ITEMS_MAX};
use crate::feed::FeedChange;
use crate::idempotency::IdempotencyTable;
use crate::leases::LeaseChanges;
use crate::ownership::Ownership;
use crate::packing::PackedValues;
use crate::prepared::TxnTable;
use crate::published::PublishedState;
use crate::read_cache::{NodeReadCache, ReadCache};
use crate::record::{
    self, ArrivalsRecord, GroupRecord, META_GROUP, META_POSITION, PositionRecord, corrupt,
};
use crate::replica_view::ReplicaView;
use crate::scope::Routing;
use crate::txn::{apply_cost, revision_count};
use crate::verdict::{AppliedBatch, WriteRejection, WriteVerdict};
use crate::write::Effects;
use crate::write_cache::WriteCache;

/// Once an entry has moved this many bytes into the history, its remaining writes are deferred to another entry. A
/// small request can replace a lot of data, which all replicas hold in memory at once.
const REPLACED_MAX: usize = 16 << 20;

/// The state machine of one replica of a data group.
pub struct GroupState {
    published: Arc<PublishedState>,
    /// `None` until the state is opened.
    engine: Option<Arc<dyn Engine>>,
    storage: keys::StorageId,
    routing: Option<Routing>,
    /// The id of this group.
    group: u32,
    vnodes: Ownership,
    /// The vnodes that may hold keys or history. The set shrinks only when the state is reloaded.
    occupied: Arc<VnodeSet>,
    separates_values: bool,
    cache: WriteCache,
    attempts: TxnTable,
    dedup: Dedup,
    idempotent: IdempotencyTable,
    /// Incoming vnode moves.
    arrivals: ArrivalsRecord,
    /// The keys that a move is clearing, and the engine key below which they are gone, to avoid rescanning tombstones.
    cleared: Option<(VnodeRanges, Bytes)>,
    ingest: ingest::IngestState,
    packed: PackedValues,
    /// Whether the state has gained changes that have not passed through the feed.
    resets_feed: bool,
    highest: u64,
    /// The compacted revision. Records replaced up to it are not retained.
    compacted: u64,
    /// The revision below which clients cannot read; at least `compacted`.
    history_floor: u64,
    /// The revision below which no pin keeps history; at most `compacted`.
    pins_broken_below: u64,
    /// Whether this round has raised `compacted` or the floor, or has advanced a move.
    is_urgent: bool,
    /// Whether the scope must be published with the next position.
    rescoped: bool,
    /// The index of the last command of this round.
    round_end: u64,
    dedup_items_max: usize,
    /// The changes of this round, in log order.
    changes: Vec<FeedChange>,
    /// Whether readers have ever filled the read cache. Other replicas skip its invalidation.
    is_cached: bool,
    /// The bytes that the current entry has moved into the history.
    replaced: usize,
    /// The maximum bytes that a transaction in the current entry may read and replace.
    room: usize,
    batch_rules: BatchRules,
    /// The wall clock time of the current batch, if it has one.
    unix_ms: Option<u64>,
    /// Whether a local caller is waiting for the entry's result.
    needs_response: bool,
    /// The cost of the current write's reads on this replica.
    scanned_bytes: u64,
}

/// The first revision of a batch whose writes have none (shard/protocols/transactions.md).
pub const NO_REVISION: u64 = 0;

impl GroupState {
    /// Creates an empty state machine and its read side.
    pub fn new() -> (GroupState, Arc<PublishedState>) {
        GroupState::with_read_cache(ReadCache::default())
    }

    /// Like [`new`](Self::new), but the read side uses the read cache of its node.
    pub fn with_cache(cache: Arc<NodeReadCache>) -> (GroupState, Arc<PublishedState>) {
        GroupState::with_read_cache(ReadCache::new(cache))
    }

    fn compact(&mut self, compact: Compact) {
        let removed = match compact.keeps_history {
            true => 0,
            false => compact.revision,
        };
        self.raise_compacted(removed, compact.revision);
        if compact.breaks_pins {
            self.pins_broken_below = self.pins_broken_below.max(removed);
        }
        self.is_urgent = true;
    }

    /// Raises the compacted revision and the history floor.
    fn raise_compacted(&mut self, compacted: u64, floor: u64) {
        self.compacted = self.compacted.max(compacted);
        self.history_floor = self.history_floor.max(floor).max(self.compacted);
    }

    fn with_read_cache(cache: ReadCache) -> (GroupState, Arc<PublishedState>) {
        let published = Arc::new(PublishedState::new(ReplicaView::empty(cache)));
        let state = GroupState {
            published: published.clone(),
            engine: None,
            storage: 0,
            routing: None,
            group: 0,
            vnodes: Ownership::default(),
            occupied: Arc::default(),
            separates_values: false,
            cache: WriteCache::default(),
            attempts: TxnTable::default(),
            dedup: Dedup::new(0, ITEMS_MAX),
            idempotent: IdempotencyTable::new(published.requests.clone()),
            arrivals: ArrivalsRecord::default(),
            cleared: None,
            ingest: ingest::IngestState::default(),
            packed: PackedValues::default(),
            resets_feed: false,
            highest: 0,
            compacted: 0,
            history_floor: 0,
            pins_broken_below: 0,
            is_urgent: false,
            rescoped: false,
            round_end: 0,
            dedup_items_max: ITEMS_MAX,
            changes: Vec::new(),
            is_cached: false,
            replaced: 0,
            room: TXN_BYTES_MAX,
            batch_rules: BatchRules::default(),
            unix_ms: None,
            needs_response: true,
            scanned_bytes: 0,
        };
        (state, published)
    }

    /// Sets the capacity of the de-duplication table, for tests of eviction.
    #[must_use]
    pub fn with_dedup_items_max(mut self, items: usize) -> GroupState {
        self.dedup_items_max = items;
        self.dedup = Dedup::new(0, items);
        self
    }

    fn bootstrap(&mut self, txn: &mut Txn, bootstrap: &Bootstrap) {
        if self.routing.is_some() {
            // Two leaders may both have proposed the bootstrap; the first one wins.
            return;
        }
        let Ok(owned) = VnodeSet::from_packed(&bootstrap.owned) else {
            return;
        };
        let Some(routing) = Routing::decode(bootstrap.vnodes, &bootstrap.rules) else {
            return;
        };
        self.routing = Some(routing);
        self.group = bootstrap.group;
        self.vnodes.set(&owned.into(), record::OWNED, 0);
        self.rescoped = true;
        let record = GroupRecord {
            cluster_id: bootstrap.cluster_id.clone(),
            group: bootstrap.group,
            vnodes: bootstrap.vnodes,
            rules: bootstrap.rules.clone(),
        };
        txn.put(
            keys::meta(txn.storage(), META_GROUP),
            record.encode_to_vec(),
        );
    }

    /// Sets the limits, the rules and the clock for the writes of a batch.
    fn set_batch_rules(&mut self, batch: &Batch) {
        self.replaced = 0;
        self.batch_rules = BatchRules::of(batch);
        let has_time = self.batch_rules.sets_mtime() && batch.unix_ms > 0;
        self.unix_ms = has_time.then_some(batch.unix_ms);
        self.room = match usize::try_from(batch.replace_max) {
            Ok(max @ 1..TXN_BYTES_MAX) => max,
            Ok(_) | Err(_) => TXN_BYTES_MAX,
        };
    }

    fn batch(
        &mut self,
        txn: &mut Txn,
        at: Position,
        batch: &Batch,
    ) -> Result<AppliedBatch, caucus_engine::Error> {
        let mut forgotten = Forgotten::default();
        for progress in &batch.progress {
            if let Some(record) = self.dedup.progress(progress, &mut forgotten) {
                let key = keys::session(txn.storage(), progress.session);
                txn.put(key, record.encode_to_vec());
            }
        }
        self.idempotent.advance(batch.time_ms);
        self.idempotent
            .expire(txn, batch.forget_before_ms, batch.writes.len())?;
        self.idempotent.prefetch(txn, &batch.writes)?;
        self.dedup.reserve(batch.writes.len());
        let changed_before = self.changes.len();
        self.set_batch_rules(batch);
        let mut verdicts = Vec::with_capacity(batch.writes.len());
        let mut scanned_bytes = Vec::new();
        let mut block_end = batch.first_revision;
        let entry_bytes: usize = batch.writes.iter().map(Bytes::len).sum();
        for bytes in &batch.writes {
            let mut write = self.packed.decode_unpinned(bytes, entry_bytes);
            verdicts.push(match &mut write {
                Some(write) => {
                    let start = self.write_start(block_end);
                    let verdict = self.write(txn, at, write, block_end)?;
                    self.assert_applied(start, write, &verdict);
                    self.with_stored_results(txn, write, verdict)?
                }
                None => WriteVerdict::Refused(WriteRejection::Malformed),
            });
            let scanned = std::mem::take(&mut self.scanned_bytes);
            if scanned > 0 && self.needs_response {
                scanned_bytes.push((verdicts.len() - 1, apply_cost(scanned)));
            }
            if batch.first_revision != NO_REVISION {
                let count = write.as_ref().map_or(1, revision_count);
                block_end = block_end.saturating_add(count.into());
            }
        }
        self.idempotent.close_chunk(txn);
        self.packed.clear();
        changes::index(
            txn,
            batch.first_revision..block_end,
            &self.changes[changed_before..],
            self.attempts.take_commits(),
            !self.arrivals.arrivals.is_empty() || self.arrivals.taken > 0,
        )?;
        if let Some(executed) = self.dedup.close(at.index) {
            txn.create(
                keys::dedup(txn.storage(), at.index),
                executed.encode_to_vec(),
            );
        }
        self.dedup.limit(&mut forgotten);
        forgotten.remove(txn);
        Ok(AppliedBatch {
            verdicts,
            scanned_bytes,
            highest: self.highest,
            at,
            first: batch.first_revision,
        })
    }

    /// Applies one write. The order of the checks follows shard/protocols/sequencer.md.
    fn write(
        &mut self,
        txn: &mut Txn,
        at: Position,
        write: &mut Write,
        revision: u64,
    ) -> Result<WriteVerdict, caucus_engine::Error> {
        let Some(action) = &write.action else {
            return Err(unknown(at, "unknown write action"));
        };
        if self.routing.is_none() {
            return Ok(WriteVerdict::Refused(WriteRejection::Moved));
        }
        let begins = matches!(
            action,
            WriteAction::Put(_)
                | WriteAction::Delete(_)
                | WriteAction::Txn(_)
                | WriteAction::Own(_)
                | WriteAction::Settle(_)
        );
        if begins && self.replaced >= REPLACED_MAX.min(self.room) {
            return Ok(WriteVerdict::Refused(WriteRejection::Later));
        }
        match action {
            WriteAction::Txn(tree) => self.transact(txn, write, tree, revision),
            WriteAction::Own(tree) => self.own(txn, write, tree, revision),
            WriteAction::Prepare(_) => self.prepare(txn, write, revision),
            WriteAction::Decide(decide) => self.decide(txn, decide, revision),
            WriteAction::Settle(settle) => self.settle(txn, write, settle, revision),
            WriteAction::Commit(commit) => self.commit(txn, commit),
            WriteAction::Abort(abort) => Ok(self.abort(txn, abort.attempt)),
            WriteAction::Forget(forget) => Ok(self.forget(txn, forget)),
            WriteAction::Take(take) => self.take(txn, take.r#move, revision),
            WriteAction::Put(_) | WriteAction::Delete(_) => self.write_key(txn, write, revision),
        }
    }

    fn write_key(
        &mut self,
        txn: &mut Txn,
        write: &Write,
        revision: u64,
    ) -> Result<WriteVerdict, caucus_engine::Error> {
        let Some(routing) = &self.routing else {
            return Ok(WriteVerdict::Refused(WriteRejection::Moved));
        };
        if write.rules_version != routing.rules.version() {
            return Ok(WriteVerdict::Refused(WriteRejection::Rules));
        }
        let vnode = routing.vnode(&write.key);
        if !self.vnodes.owned().contains(vnode, &write.key) {
            return Ok(WriteVerdict::Refused(WriteRejection::Moved));
        }
        if let Some(WriteAction::Put(put)) = &write.action
            && let Some(refusal) = self.lacks_lease(routing, put)
        {
            return self.unless_duplicate(txn, write, refusal);
        }
        let id = write.id.unwrap_or_default();
        if let Some(verdict) = self.seen(txn, &id, write.fingerprint)? {
            return Ok(verdict);
        }
        if revision <= self.highest && !planted::is(planted::OVERTAKEN_IS_APPLIED) {
            return Ok(WriteVerdict::Refused(WriteRejection::Overtaken));
        }
        if let Some(holder) = self.attempts.conflicting_holder_of_key(&write.key) {
            return Ok(WriteVerdict::Refused(WriteRejection::Locked(holder)));
        }
        let lease_grant = match &write.action {
            Some(WriteAction::Put(put)) => {
                match LeaseChanges::default().may_attach(self.published.leases(), put) {
                    Ok(grant) => grant,
                    Err(kind) => {
                        let kind = kind as i32;
                        let problem = Problem { operation: 0, kind };
                        return Ok(WriteVerdict::Refused(WriteRejection::Problem(problem)));
                    }
                }
            }
            _ => 0,
        };
        if self.effects(txn).is_kept(vnode, write)? {
            let kind = ProblemKind::Znode as i32;
            let problem = Problem { operation: 0, kind };
            return Ok(WriteVerdict::Refused(WriteRejection::Problem(problem)));
        }
        let outcome = self
            .effects(txn)
            .execute(vnode, write, revision, lease_grant)?;
        self.highest = revision;
        self.remember(txn, &id, write.fingerprint, (vnode, outcome, Bytes::new()))?;
        Ok(WriteVerdict::Done(outcome))
    }

    fn effects<'a>(&'a mut self, txn: &'a mut Txn) -> Effects<'a> {
        Effects {
            txn,
            vnodes: &mut self.vnodes,
            occupied: &mut self.occupied,
            separates_values: self.separates_values,
            cache: &mut self.cache,
            published: &self.published,
            packed: &self.packed,
            changes: &mut self.changes,
            replaced: &mut self.replaced,
            unix_ms: self.unix_ms,
        }
    }
}

/// Returns the error for an entry from a newer release, the only kind of undecodable entry that a leader proposes. The
/// replica must stop, because skipping the entry would make its state diverge.
fn unknown(at: Position, what: &str) -> caucus_engine::Error {
    let index = at.index;
    caucus_engine::Error::Format {
        context: format!(
            "log entry {index} was written by a newer release ({what}); start this node with that release"
        ),
    }
}

impl StateMachine for GroupState {
    fn open(&mut self, state: &StateView) -> Result<(), caucus_engine::Error> {
        let storage = state.storage();
        (self.engine, self.storage) = (Some(state.engine().clone()), storage);
        self.routing = match state.get(&keys::meta(storage, META_GROUP))? {
            Some(bytes) => {
                let record = GroupRecord::decode(bytes).map_err(|_| corrupt("the group record"))?;
                self.group = record.group;
                let routing = Routing::decode(record.vnodes, &record.rules);
                Some(routing.ok_or_else(|| corrupt("the routing rules"))?)
            }
            None => None,
        };
        let position = record::position(&**state.engine(), storage)?;
        self.highest = position.highest;
        (self.compacted, self.history_floor) = (0, 0);
        self.raise_compacted(position.compacted, position.history_floor);
        self.pins_broken_below = position.pins_broken_below;
        self.vnodes = Ownership::load(state)?;
        self.load_layout(state)?;
        self.cache = WriteCache::default();
        self.cleared = None;
        self.attempts = TxnTable::load(state, self.published.prepared())?;
        let mut occupied = self.vnodes.occupied();
        occupied.union_with(&Ownership::with_history(state)?);
        self.occupied = Arc::new(occupied);
        self.dedup = dedup::load(state, position.floor, self.dedup_items_max)?;
        self.published
            .leases()
            .load(state, |vnode| self.vnodes.is_here(vnode, b""))?;
        self.load_arrivals(state)?;
        self.load_ingest(state)?;
        self.idempotent.load(state, position.idempotency)?;
        (self.rescoped, self.resets_feed) = (true, true);
        self.changes.clear();
        Ok(())
    }

    fn apply(
        &mut self,
        txn: &mut Txn,
        at: Position,
        command: Bytes,
        wanted: bool,
    ) -> Result<Reply, caucus_engine::Error> {
        self.round_end = at.index;
        self.needs_response = wanted;
        let command = Command::decode(command).map_err(|error| unknown(at, &error.to_string()))?;
        if moves::skips_unknown(&command, wanted) {
            return Ok(Reply::none());
        }
        if !matches!(
            command.command,
            Some(CommandBody::Batch(_) | CommandBody::Compact(_))
        ) {
            // The other commands add, remove or rewrite vnodes. They are rare, so drop the whole directory cache.
            self.cache.forget_directories();
        }
        match command.command {
            Some(CommandBody::Bootstrap(bootstrap)) => {
                self.bootstrap(txn, &bootstrap);
                Ok(Reply::none())
            }
            Some(CommandBody::Batch(batch)) => {
                let applied = self.batch(txn, at, &batch)?;
                Ok(match wanted {
                    true => Reply::new(applied),
                    false => Reply::none(),
                })
            }
            Some(CommandBody::Compact(compact)) => {
                self.compact(compact);
                Ok(Reply::none())
            }
            Some(CommandBody::Adopt(adopt)) => Ok(Reply::new(self.adopt(txn, &adopt)?)),
            Some(CommandBody::Content(content)) => Ok(Reply::new(self.content(txn, at, &content)?)),
            Some(CommandBody::Freeze(freeze)) => Ok(Reply::new(self.freeze(&freeze))),
            Some(CommandBody::Thaw(number)) => Ok(Reply::new(self.thaw(number))),
            Some(CommandBody::LetGo(number)) => Ok(Reply::new(self.let_go(txn, number)?)),
            Some(CommandBody::Purge(purge)) => Ok(Reply::new(self.purge(txn, &purge)?)),
            Some(CommandBody::Close(close)) => Ok(Reply::new(self.close(&close))),
            Some(CommandBody::Rules(rules)) => Ok(Reply::new(self.set_rules(txn, &rules)?)),
            Some(CommandBody::Convert(step)) => self.convert(txn, &step).map(|()| Reply::none()),
            Some(CommandBody::Ingest(step)) => Ok(Reply::new(self.ingest(txn, step)?)),
            None => Err(unknown(at, "unknown command type")),
        }
    }

    /// Whether followers must apply this round promptly. Each replica removes compacted records independently, so its
    /// state must record the compaction first. A step of a move would otherwise delay the next entry.
    fn is_followed(&self) -> bool {
        self.is_urgent || self.rescoped
    }

    fn finish(&mut self, txn: &mut Txn) -> Result<(), caucus_engine::Error> {
        self.is_urgent = false;
        self.vnodes.write(txn, self.round_end);
        self.attempts.flush(txn, self.published.prepared());
        let position = PositionRecord {
            highest: self.highest,
            floor: self.dedup.floor(),
            compacted: self.compacted,
            pins_broken_below: self.pins_broken_below,
            idempotency: self.idempotent.state(),
            value_bytes: self.vnodes.total_value_bytes(),
            history_floor: match self.history_floor > self.compacted {
                true => self.history_floor,
                false => 0,
            },
        };
        txn.put(
            keys::meta(txn.storage(), META_POSITION),
            position.encode_to_vec(),
        );
        self.freeze_view();
        Ok(())
    }

    fn published(&mut self, at: Position) {
        self.publish(at);
    }

    fn write_failed(&mut self) {
        self.thaw_view();
    }
}
