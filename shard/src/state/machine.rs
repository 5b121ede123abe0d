//! The one door: a command is applied here or nowhere.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::limits::TXN_BYTES_MAX;
use caucus_api::shard::{
    self, Answer, Batch, Bootstrap, Command, Outcome, Part, Problem, RequestId, TxnDone, Write,
};
use caucus_api::{CommandBody, ProblemKind, WriteAction};
use caucus_engine::keys;
use caucus_planted as planted;
use caucus_raft::{Position, Reply, StateMachine, StateView, Txn};
use caucus_ring::{Ring, Rules, Vnode, VnodeSet, wire};
use prost::Message;

use super::changes;
use super::dedup::{self, Dedup, Forgotten, ITEMS_MAX, Known};
use super::idempotency_keys::{IdempotencyTable, Name};
use super::known_records::Successors;
use super::leases::LeaseChanges;
use super::ownership::Ownership;
use super::packing::PackedValues;
use super::prepared::TxnTable;
use super::record::{
    self, ArrivalsRecord, DedupItem, GroupRecord, META_GROUP, META_POSITION, PositionRecord,
    corrupt,
};
use super::record_cache::RecordCache;
use super::replica_view::{ReplicaView, Routing, Scope};
use super::txn::Holder;
use super::write::Effects;
use crate::watch::Change;

/// The answer to a batch: one verdict for each write, in order.
#[derive(Debug, Clone, PartialEq)]
pub struct Applied {
    /// The verdicts.
    pub verdicts: Vec<Verdict>,
    /// The highest revision applied in the group, with this batch.
    pub highest: u64,
    /// Its entry.
    pub at: Position,
    /// The revision of its first write.
    pub first: u64,
}

impl Applied {
    /// The place in the log of a write that was executed at a revision; `None`: that was before this batch.
    pub(crate) fn position(&self, revision: u64) -> Option<shard::Position> {
        (revision >= self.first).then(|| shard::Position {
            term: self.at.term,
            index: self.at.index,
            ..shard::Position::default()
        })
    }
}

/// The fate of one write.
#[derive(Debug, Clone, PartialEq)]
pub enum Verdict {
    /// It was executed, now or when it came first.
    Done(Outcome),
    /// A transaction was executed now. One that was executed before is `Done`.
    Txn(TxnDone),
    /// A transaction over groups is prepared here.
    Prepared {
        /// Its name.
        attempt: u64,
        /// The revision of the request's first attempt.
        priority: u64,
        /// The findings of this group.
        part: Part,
    },
    /// A transaction over groups is committed here, now or before.
    Committed {
        /// Its revision.
        revision: u64,
        /// Its way through the tree.
        path: Vec<bool>,
        /// This group's part of the answers; `None` if it was committed before, or they can't be had.
        answers: Option<Vec<Answer>>,
    },
    /// A step of a transaction over groups is done or had nothing to do.
    Stepped,
    /// It left no trace.
    Refused(Refusal),
}

/// A reason to leave no trace of a write.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Refusal {
    /// The group doesn't own the key's vnode.
    Moved,
    /// The group doesn't know any more whether it executed this id.
    Expired,
    /// A revision at or above its own is applied: it needs a new one.
    Overtaken,
    /// It was sent under other routing rules.
    Rules,
    /// It can't be read.
    Malformed,
    /// A prepared transaction is in the way: it needs a new revision when that has ended.
    Locked(Holder),
    /// The attempt doesn't stand prepared any more.
    Aborted,
    /// An operation asks for what can't be.
    Problem(Problem),
    /// Too many transactions stand prepared.
    Full,
    /// Its client gave its name to another request before.
    NameTaken,
    /// The entry has replaced so much that it needs another one, and a new revision.
    Later,
}

/// Once an entry has put so many bytes into the history, its other writes come with another one: a small request can
/// replace much, and all replicas hold it in memory at once.
const REPLACED_MAX: usize = 16 << 20;

/// The state machine of one replica of a data group.
pub struct GroupState {
    pub(super) published: Arc<ReplicaView>,
    pub(super) routing: Option<Routing>,
    /// This group.
    pub(super) group: u32,
    pub(super) vnodes: Ownership,
    pub(super) cache: RecordCache,
    pub(super) attempts: TxnTable,
    pub(super) dedup: Dedup,
    pub(super) idempotent: IdempotencyTable,
    /// Moves that bring vnodes here.
    pub(super) arrivals: ArrivalsRecord,
    /// The vnode that a move is clearing, and the engine key below which it is empty. This spares a scan of the tombstones.
    pub(super) cleared: Option<(Vnode, Bytes)>,
    packed: PackedValues,
    /// It has got vnodes in this round.
    pub(super) retaken: bool,
    /// Of the entry that is being applied, in ms.
    time: u64,
    pub(super) highest: u64,
    /// Replaced records aren't kept up to here.
    pub(super) compacted: u64,
    /// It has risen since it was written.
    compacts: bool,
    /// Whether the scope must be published with the next position.
    pub(super) rescoped: bool,
    /// The index of the last command of this round.
    round_end: u64,
    dedup_items_max: usize,
    /// By this round, in the order of the log.
    changes: Vec<Change>,
    successors: Successors,
    /// Bytes that the entry has put into the history.
    replaced: usize,
    /// Bytes that a transaction of the entry may read and replace.
    pub(super) room: usize,
    /// Somebody here waits for what the entry answers.
    pub(super) is_asked: bool,
}

impl GroupState {
    /// A state machine with nothing in it, and its read side.
    pub fn new() -> (GroupState, Arc<ReplicaView>) {
        let published = Arc::new(ReplicaView::default());
        let state = GroupState {
            published: published.clone(),
            routing: None,
            group: 0,
            vnodes: Ownership::default(),
            cache: RecordCache::default(),
            attempts: TxnTable::default(),
            dedup: Dedup::new(0, ITEMS_MAX),
            idempotent: IdempotencyTable::default(),
            arrivals: ArrivalsRecord::default(),
            cleared: None,
            packed: PackedValues::default(),
            retaken: false,
            time: 0,
            highest: 0,
            compacted: 0,
            compacts: false,
            rescoped: false,
            round_end: 0,
            dedup_items_max: ITEMS_MAX,
            changes: Vec::new(),
            successors: Successors::default(),
            replaced: 0,
            room: TXN_BYTES_MAX,
            is_asked: true,
        };
        (state, published)
    }

    /// Remembers at most so many outcomes; for tests of what happens then.
    #[must_use]
    pub fn with_dedup_items_max(mut self, items: usize) -> GroupState {
        self.dedup_items_max = items;
        self.dedup = Dedup::new(0, items);
        self
    }

    fn bootstrap(&mut self, txn: &mut Txn, bootstrap: &Bootstrap) {
        if self.routing.is_some() {
            // Two leaders may both have proposed it; the first counts.
            return;
        }
        let Ok(owned) = VnodeSet::from_packed(&bootstrap.owned) else {
            return;
        };
        let Some(routing) = routing(bootstrap.vnodes, &bootstrap.rules) else {
            return;
        };
        self.routing = Some(routing);
        self.group = bootstrap.group;
        self.vnodes.begin(&owned);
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

    fn batch(
        &mut self,
        txn: &mut Txn,
        at: Position,
        batch: &Batch,
    ) -> Result<Applied, caucus_engine::Error> {
        let mut forgotten = Forgotten::default();
        for progress in &batch.progress {
            if let Some(record) = self.dedup.progress(progress, &mut forgotten) {
                let key = keys::session(txn.storage(), progress.session);
                txn.put(key, record.encode_to_vec());
            }
        }
        // A leader that hadn't applied all of its log may lag behind.
        self.time = batch.time_ms.max(self.idempotent.names().newest);
        self.idempotent.forget(txn, batch.forget_before_ms);
        let changed_before = self.changes.len();
        self.replaced = 0;
        self.room = match usize::try_from(batch.replace_max) {
            Ok(max @ 1..TXN_BYTES_MAX) => max,
            Ok(_) | Err(_) => TXN_BYTES_MAX,
        };
        let mut verdicts = Vec::with_capacity(batch.writes.len());
        for (offset, bytes) in batch.writes.iter().enumerate() {
            let revision = batch.first_revision.saturating_add(offset as u64);
            verdicts.push(self.write(txn, at, bytes, revision)?);
        }
        self.packed.clear();
        let block_end = batch
            .first_revision
            .saturating_add(batch.writes.len() as u64);
        changes::index(
            txn,
            batch.first_revision..block_end,
            &self.changes[changed_before..],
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
        Ok(Applied {
            verdicts,
            highest: self.highest,
            at,
            first: batch.first_revision,
        })
    }

    /// The order of the questions is that of protocols.md §2.
    fn write(
        &mut self,
        txn: &mut Txn,
        at: Position,
        bytes: &Bytes,
        revision: u64,
    ) -> Result<Verdict, caucus_engine::Error> {
        let Some(write) = self.packed.decode(bytes) else {
            return Ok(Verdict::Refused(Refusal::Malformed));
        };
        let Some(action) = &write.action else {
            return Err(unknown(at, "a write without a known action"));
        };
        if self.routing.is_none() {
            return Ok(Verdict::Refused(Refusal::Moved));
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
            return Ok(Verdict::Refused(Refusal::Later));
        }
        match action {
            WriteAction::Txn(tree) => self.transact(txn, &write, tree, revision),
            WriteAction::Own(tree) => self.own(txn, &write, tree, revision),
            WriteAction::Prepare(prepare) => self.prepare(txn, &write, prepare, revision),
            WriteAction::Decide(decide) => self.decide(txn, decide, revision),
            WriteAction::Settle(settle) => self.settle(txn, &write, settle, revision),
            WriteAction::Commit(commit) => self.commit(txn, commit),
            WriteAction::Abort(abort) => Ok(self.abort(txn, abort.attempt)),
            WriteAction::Forget(forget) => Ok(self.forget(txn, forget)),
            WriteAction::Take(take) => self.take(txn, take.r#move, revision),
            WriteAction::Put(_) | WriteAction::Delete(_) => self.write_key(txn, &write, revision),
        }
    }

    fn write_key(
        &mut self,
        txn: &mut Txn,
        write: &Write,
        revision: u64,
    ) -> Result<Verdict, caucus_engine::Error> {
        let Some(routing) = &self.routing else {
            return Ok(Verdict::Refused(Refusal::Moved));
        };
        if write.rules_version != routing.rules.version() {
            return Ok(Verdict::Refused(Refusal::Rules));
        }
        let vnode = routing.vnode(&write.key);
        if !self.vnodes.owns(vnode) {
            return Ok(Verdict::Refused(Refusal::Moved));
        }
        if let Some(WriteAction::Put(put)) = &write.action
            && let Some(refusal) = self.lacks_lease(routing, put)
        {
            return Ok(Verdict::Refused(refusal));
        }
        let id = write.id.unwrap_or_default();
        if let Some(verdict) = self.seen(&id, write.fingerprint) {
            return Ok(verdict);
        }
        if revision <= self.highest && !planted::is(planted::OVERTAKEN_IS_APPLIED) {
            return Ok(Verdict::Refused(Refusal::Overtaken));
        }
        if let Some(holder) = self.attempts.in_the_way_of_key(&write.key) {
            return Ok(Verdict::Refused(Refusal::Locked(holder)));
        }
        let lease_grant = match &write.action {
            Some(WriteAction::Put(put)) => {
                match LeaseChanges::default().may_attach(self.published.leases(), put) {
                    Ok(grant) => grant,
                    Err(kind) => {
                        let kind = kind as i32;
                        let problem = Problem { operation: 0, kind };
                        return Ok(Verdict::Refused(Refusal::Problem(problem)));
                    }
                }
            }
            _ => 0,
        };
        if self.effects(txn).is_kept(vnode, write)? {
            let kind = ProblemKind::Znode as i32;
            let problem = Problem { operation: 0, kind };
            return Ok(Verdict::Refused(Refusal::Problem(problem)));
        }
        let outcome = self
            .effects(txn)
            .execute(vnode, write, revision, lease_grant)?;
        self.highest = revision;
        self.remember(txn, &id, write.fingerprint, (vnode, outcome));
        Ok(Verdict::Done(outcome))
    }

    /// The verdict on a request's id, if it isn't fresh.
    pub(super) fn seen(&self, id: &RequestId, fingerprint: u64) -> Option<Verdict> {
        if fingerprint != 0 {
            return match self.idempotent.look_up(id, fingerprint) {
                Name::Fresh => None,
                Name::Done(outcome) => Some(Verdict::Done(outcome)),
                Name::Clash => Some(Verdict::Refused(Refusal::NameTaken)),
            };
        }
        match self.dedup.look_up(id) {
            Known::Done(outcome) => Some(Verdict::Done(outcome)),
            Known::Expired => Some(Verdict::Refused(Refusal::Expired)),
            Known::Fresh => None,
        }
    }

    /// Keeps what an id did, at its home.
    pub(super) fn remember(
        &mut self,
        txn: &mut Txn,
        id: &RequestId,
        fingerprint: u64,
        done: (Vnode, Outcome),
    ) {
        match fingerprint {
            0 => self.dedup.note(self.round_end, item(id, done.0, done.1)),
            print => self.idempotent.record(txn, self.time, id, print, done),
        }
    }

    pub(super) fn effects<'a>(&'a mut self, txn: &'a mut Txn) -> Effects<'a> {
        Effects {
            txn,
            vnodes: &mut self.vnodes,
            cache: &mut self.cache,
            published: &self.published,
            packed: &self.packed,
            changes: &mut self.changes,
            replaced: &mut self.replaced,
        }
    }
}

/// An entry of a newer release. No leader proposes anything else that can't be read, and a replica that passed over it would
/// have a state that no other one has: so it stops.
fn unknown(at: Position, what: &str) -> caucus_engine::Error {
    let index = at.index;
    caucus_engine::Error::Format {
        context: format!(
            "entry {index} of the log is of a newer release ({what}): start this node with that release"
        ),
    }
}

/// The memory of an executed id.
fn item(id: &RequestId, home: Vnode, outcome: Outcome) -> DedupItem {
    DedupItem {
        session: id.session,
        sequence: id.sequence,
        vnode: u32::from(home.0),
        outcome,
    }
}

pub(super) fn routing(vnodes: u32, rules: &Bytes) -> Option<Routing> {
    let rules = Rules::try_from(wire::Rules::decode(rules.clone()).ok()?).ok()?;
    Some(Routing {
        ring: Ring::shared(vnodes).ok()?,
        rules: Arc::new(rules),
    })
}

impl StateMachine for GroupState {
    fn open(&mut self, state: &StateView) -> Result<(), caucus_engine::Error> {
        let storage = state.storage();
        self.routing = match state.get(&keys::meta(storage, META_GROUP))? {
            Some(bytes) => {
                let record = GroupRecord::decode(bytes).map_err(|_| corrupt("the group record"))?;
                self.group = record.group;
                let routing = routing(record.vnodes, &record.rules);
                Some(routing.ok_or_else(|| corrupt("the routing rules"))?)
            }
            None => None,
        };
        let position = record::position(&**state.engine(), storage)?;
        self.highest = position.highest;
        self.compacted = position.compacted;
        self.published.set_compacted(position.compacted);
        self.vnodes = Ownership::load(state)?;
        self.load_layout(state)?;
        self.cache = RecordCache::default();
        self.cleared = None;
        self.attempts = TxnTable::load(state, self.published.prepared())?;
        let mut occupied = self.vnodes.occupied();
        occupied.union_with(&Ownership::with_history(state)?);
        self.published.set_occupied(occupied);
        self.dedup = dedup::load(state, position.floor, self.dedup_items_max)?;
        self.published
            .leases()
            .load(state, |vnode| self.vnodes.is_here(vnode))?;
        self.load_arrivals(state)?;
        self.idempotent = IdempotencyTable::load(state)?;
        self.published.set_names(self.idempotent.names());
        self.rescoped = true;
        self.changes.clear();
        let resolved = self.attempts.resolved(self.highest);
        self.published.feed().begin(resolved, self.highest);
        self.published.set_storage(storage);
        self.published.records().begin_anew(storage);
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
        self.is_asked = wanted;
        let command = Command::decode(command).map_err(|error| unknown(at, &error.to_string()))?;
        if super::moves::skips_unknown(&command, wanted) {
            return Ok(Reply::none());
        }
        if !matches!(
            command.command,
            Some(CommandBody::Batch(_) | CommandBody::Compact(_))
        ) {
            // Vnodes come, go and change: rare, and no matter to be clever about.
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
                self.compacted = self.compacted.max(compact.revision);
                self.compacts = true;
                self.published.set_compacted(self.compacted);
                Ok(Reply::none())
            }
            Some(CommandBody::Adopt(adopt)) => Ok(Reply::new(self.adopt(txn, &adopt)?)),
            Some(CommandBody::Content(content)) => Ok(Reply::new(self.content(txn, at, &content)?)),
            Some(CommandBody::Freeze(freeze)) => Ok(Reply::new(self.freeze(&freeze))),
            Some(CommandBody::Thaw(number)) => Ok(Reply::new(self.thaw(number))),
            Some(CommandBody::LetGo(number)) => Ok(Reply::new(self.let_go(txn, number)?)),
            Some(CommandBody::Close(close)) => Ok(Reply::new(self.close(&close))),
            Some(CommandBody::Rules(rules)) => Ok(Reply::new(self.set_rules(txn, &rules)?)),
            Some(CommandBody::Convert(step)) => self.convert(txn, &step).map(|()| Reply::none()),
            None => Err(unknown(at, "a command without a known kind")),
        }
    }

    /// Each replica removes by itself what is let go of. Its state must say so first.
    fn is_followed(&self) -> bool {
        self.compacts || self.rescoped
    }

    fn finish(&mut self, txn: &mut Txn) -> Result<(), caucus_engine::Error> {
        self.compacts = false;
        self.vnodes.write(txn, self.round_end);
        let position = PositionRecord {
            highest: self.highest,
            floor: self.dedup.floor(),
            compacted: self.compacted,
            value_bytes: self.vnodes.total_value_bytes(),
        };
        txn.put(
            keys::meta(txn.storage(), META_POSITION),
            position.encode_to_vec(),
        );
        self.successors = self.published.records().begin(&self.changes);
        Ok(())
    }

    fn published(&mut self, at: Position) {
        let records = self.published.records();
        records.end(std::mem::take(&mut self.successors));
        if std::mem::take(&mut self.rescoped) {
            // Before anybody reads keys that have come.
            records.begin_anew(self.published.storage());
            self.published.set_scope(Scope {
                routing: self.routing.clone(),
                owned: self.vnodes.owned(),
            });
            self.published
                .set_moves(self.arrivals.taken, self.under_way());
            self.published.feed().nudge();
        }
        self.published
            .set_position(at, self.highest, self.vnodes.total());
        let resolved = self.attempts.resolved(self.highest);
        self.published.feed().push(self.changes.drain(..), resolved);
        if std::mem::take(&mut self.retaken) {
            self.published.feed().begin(resolved, self.highest);
        }
        // Only now: who waits for a lock to be gone says then that nothing follows below a revision.
        self.attempts.publish(self.published.prepared());
        self.published.set_names(self.idempotent.names());
    }
}
