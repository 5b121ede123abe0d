//! State machine steps for vnodes that move to or from another group.
//!
//! ```text
//!   source:       owned ──Freeze──▶ frozen ──Purge──▶ left          frozen ──Thaw──▶ owned
//!   destination:  Adopt ──▶ arriving ──Content…──▶ complete ──Take──▶ owned
//! ```
//!
//! The same steps move key ranges of a vnode when a directory is split or merged.
//!
//! Content is accepted in order and only from the sender that adopted last, which fences off delayed parts from earlier
//! senders. *Take* gets its revision from the oracle like a write. That revision is above every change in the source
//! group, and revisions granted to this group earlier are rejected from then on.

use bytes::Bytes;
use caucus_api::shard::{
    Adopt, Command, Content, Freeze, Lease, MovedRequest, PreparedTxn, Problem, Purge, Put,
    RequestId,
};
use caucus_api::{CommandBody, ProblemKind};
use caucus_engine::{Direction, Error, Reader, Space, keys};
use caucus_planted as planted;
use caucus_raft::{Position, Txn};
use caucus_ring::{Vnode, VnodeRanges};
use prost::Message;

use super::GroupState;
use crate::changes;
use crate::dedup::{DedupStatus, Forgotten};
use crate::leases::{self, LeaseChanges};
use crate::moving_keys::MovingKeys;
use crate::record::{
    self, ARRIVING, Arrival, ArrivalsRecord, DedupItem, DedupRecord, FROZEN, LEFT, META_ARRIVALS,
    OWNED, corrupt,
};
use crate::scope::Routing;
use crate::verdict::{WriteRejection, WriteVerdict};

/// The maximum number of records that one entry removes.
const CLEARED_MAX: usize = 2000;
/// The limit for key ranges, if the entry names none.
const RANGE_CLEARED_MAX: usize = 200;
/// The value of the next part number while the vnodes are still being cleared and no content is accepted.
const NO_ROOM: u64 = u64::MAX;

/// The result of a move step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveStep {
    /// The step is complete, now or earlier.
    Done,
    /// The step is partly done or blocked by a transaction, and must be repeated.
    More,
    /// The step does not match the current state.
    Refused,
}

impl GroupState {
    pub(super) fn load_arrivals(&mut self, state: &caucus_raft::StateView) -> Result<(), Error> {
        self.arrivals = arrivals(&**state.engine(), state.storage())?;
        Ok(())
    }

    fn store_arrivals(&mut self, txn: &mut Txn) {
        let key = keys::meta(txn.storage(), META_ARRIVALS);
        txn.put(key, self.arrivals.encode_to_vec());
        self.is_urgent = true;
    }

    /// Returns the moves that this group takes part in.
    pub(super) fn pending(&self) -> crate::LocalMoves {
        let arrivals = self.arrivals.arrivals.iter();
        crate::LocalMoves {
            arriving: arrivals.map(|arrival| arrival.number).collect(),
            dropped: self.vnodes.dropped(),
            frozen: self.vnodes.frozen(),
            closed: self.vnodes.closed(u64::MAX),
        }
    }

    /// Rejects a put that depends on a lease's home which this group does not serve. Only the serving home may report a
    /// lease as missing, so the sender waits or looks up the home again.
    pub(super) fn lacks_lease(&self, routing: &Routing, put: &Put) -> Option<WriteRejection> {
        if put.lease == 0 {
            return None;
        }
        let home = routing.ring.lease_vnode(put.lease);
        // Reject even a put that names an OPEN record from before the lease was homed here. The lease would accept the
        // key until it has left, and its new home would not know of the key.
        if self.vnodes.are_leases_frozen(home) {
            return Some(WriteRejection::Moved);
        }
        if self.vnodes.owned().has_leases(home) || !leases::is_at_home_here(put) {
            return None;
        }
        let kind = ProblemKind::LeaseNotOpen as i32;
        let not_open = WriteRejection::Problem(Problem { operation: 0, kind });
        if !self.batch_rules.only_home_denies_leases() {
            return (self.arrivals.taken > 0 || self.arrivals.left > 0).then_some(not_open);
        }
        // Between Flip and Take, the put is only early. `Moved` lets it wait under the same request ID.
        let (state, number) = self.vnodes.state(home, b"");
        let mut arrivals = self.arrivals.arrivals.iter();
        match state == ARRIVING && arrivals.any(|it| it.number == number && it.is_complete) {
            true => Some(WriteRejection::Moved),
            false => Some(not_open),
        }
    }

    /// Clears the vnodes of an incoming move, or passes its unfinished copy on to a new sender.
    pub(super) fn adopt(&mut self, txn: &mut Txn, adopt: &Adopt) -> Result<MoveStep, Error> {
        let Ok(vnodes) = VnodeRanges::from_packed(&adopt.vnodes) else {
            return Ok(MoveStep::Refused);
        };
        if self.routing.is_none() || self.vnodes.is_any_here(&vnodes) {
            return Ok(MoveStep::Refused);
        }
        let requested = (adopt.r#move, adopt.sender);
        let known = self.arrivals.arrivals.iter();
        let last = known.map(|known| (known.number, known.sender, known.next));
        let last = last.max().unwrap_or_default();
        if adopt.r#move <= self.arrivals.taken || (last.0, last.1) > requested {
            return Ok(MoveStep::Refused);
        }
        if (last.0, last.1) == requested && last.2 != NO_ROOM {
            return Ok(MoveStep::Done);
        }
        if let [known] = &mut self.arrivals.arrivals[..]
            && adopt.resumes
            && known.number == adopt.r#move
            && !known.checkpoint.is_empty()
        {
            (known.sender, known.next) = (adopt.sender, 0);
            self.store_arrivals(txn);
            return Ok(MoveStep::Done);
        }
        // Only one incoming move runs at a time, so the leftovers of an earlier one are discarded.
        let mut gone = vnodes.clone();
        for known in &self.arrivals.arrivals {
            gone.union_with(&VnodeRanges::from_packed(&known.vnodes).unwrap_or_default());
        }
        self.assert_not_served(&gone, "Adopt");
        self.vnodes.set(&gone, LEFT, adopt.r#move);
        self.vnodes.set(&vnodes, ARRIVING, adopt.r#move);
        let is_clear = self.clear(txn, &gone, None)?;
        let vnodes = match is_clear {
            true => adopt.vnodes.clone(),
            false => gone.to_packed().into(),
        };
        self.arrivals.arrivals.clear();
        self.arrivals.arrivals.push(Arrival {
            number: adopt.r#move,
            vnodes,
            sender: adopt.sender,
            // No content is accepted until the vnodes are clear.
            next: if is_clear { 0 } else { NO_ROOM },
            ..Arrival::default()
        });
        self.store_arrivals(txn);
        self.rescoped = true;
        Ok(if is_clear {
            MoveStep::Done
        } else {
            MoveStep::More
        })
    }

    /// Imports one part of the vnodes' contents.
    pub(super) fn content(
        &mut self,
        txn: &mut Txn,
        at: Position,
        content: &Content,
    ) -> Result<MoveStep, Error> {
        let mut arrivals = self.arrivals.arrivals.iter_mut();
        let arrival = arrivals.find(|arrival| arrival.number == content.r#move);
        let of_sender = arrival.filter(|arrival| {
            let is_its = arrival.sender == content.sender && arrival.next != NO_ROOM;
            is_its || planted::is(planted::CONTENT_NOT_FENCED)
        });
        let Some(arrival) = of_sender.filter(|arrival| arrival.next >= content.number) else {
            return Ok(MoveStep::Refused);
        };
        if arrival.next > content.number {
            // A duplicate part.
            return Ok(MoveStep::Done);
        }
        arrival.next = content.number + 1;
        arrival.is_complete = content.complete;
        arrival.checkpoint = Bytes::copy_from_slice(&content.checkpoint);
        arrival.compacted = arrival.compacted.max(content.compacted);
        arrival.history_floor = arrival.history_floor.max(content.history_floor);
        let omitted = omitted_through(content, self.compacted);
        arrival.omitted_through = arrival.omitted_through.max(omitted);
        let vnodes = VnodeRanges::from_packed(&arrival.vnodes).unwrap_or_default();
        self.store_arrivals(txn);
        let Some(routing) = self.routing.clone() else {
            return Ok(MoveStep::Refused);
        };
        self.assert_not_served(&vnodes, "Content");
        self.cleared = None;
        let compacted = self.compacted;
        let mut effects = self.effects(txn);
        for moved in &content.keys {
            let vnode = routing.vnode(&moved.key);
            if vnodes.contains(vnode, &moved.key) {
                effects.import(vnode, &moved.key, &moved.record, &moved.packed_value)?;
            }
        }
        for past in &content.past {
            let vnode = routing.vnode(&past.key);
            // Include the records that the compacted revision itself replaced, because a watch may start there.
            if past.until >= compacted && vnodes.contains(vnode, &past.key) {
                let place = (vnode, &past.key[..], past.until);
                effects.import_history(place, &past.record, &past.packed_value)?;
            }
        }
        let moved = content.changes.iter();
        changes::import(txn, moved.filter(|c| c.revision >= self.compacted))?;
        for moved in &content.leases {
            let vnode = routing.ring.lease_vnode(moved.id);
            let lease = moved.lease.clone().unwrap_or_default();
            self.import_lease(txn, vnode, moved.id, &lease)?;
        }
        self.import_requests(txn, at, content, &vnodes)?;
        Ok(MoveStep::Done)
    }

    /// Stores a lease without activating it: the group does not own the lease yet and must not track its TTL.
    fn import_lease(
        &mut self,
        txn: &mut Txn,
        vnode: Vnode,
        id: u64,
        lease: &Lease,
    ) -> Result<(), Error> {
        let at = keys::lease(txn.storage(), vnode.0, id);
        let stored = Bytes::from(lease.encode_to_vec());
        let before = txn.get(&at)?;
        let name = &at[size_of_val(&txn.storage())..];
        let share = |stored: &Bytes| record::hash(name, stored);
        let (old, new) = (before.as_ref().map_or(0, share), share(&stored));
        self.vnodes.changed(vnode, 0, old, new);
        txn.put(at, stored);
        Ok(())
    }

    /// Imports de-duplication state, so that requests executed in the source group do not execute again here.
    fn import_requests(
        &mut self,
        txn: &mut Txn,
        at: Position,
        content: &Content,
        moving: &VnodeRanges,
    ) -> Result<(), Error> {
        let mut forgotten = Forgotten::default();
        for progress in &content.sessions {
            if let Some(record) = self.dedup.progress(progress, &mut forgotten) {
                txn.put(
                    keys::session(txn.storage(), progress.session),
                    record.encode_to_vec(),
                );
            }
        }
        self.dedup.raise_floor(content.request_floor);
        let (named, others): (Vec<&MovedRequest>, Vec<_>) = content
            .requests
            .iter()
            .partition(|request| request.fingerprint != 0);
        self.idempotent.advance(content.time_ms);
        for request in named {
            let is_copy = moving.is_partial(Vnode(request.vnode as u16));
            self.idempotent.import(txn, request, is_copy)?;
        }
        self.idempotent.close_chunk(txn);
        let items = others.into_iter().map(|request| DedupItem {
            session: request.session,
            sequence: request.sequence,
            vnode: request.vnode,
            outcome: request.outcome.unwrap_or_default(),
            results: request.results.clone(),
        });
        // Skip finished requests: a restarted replica would evict them, and a running replica would not.
        let new_items = items.filter(|item| {
            let id = RequestId {
                session: item.session,
                sequence: item.sequence,
                stamp: u64::MAX,
            };
            self.dedup.look_up(&id) == DedupStatus::Fresh
        });
        let executed = DedupRecord {
            items: new_items.collect(),
        };
        if !executed.items.is_empty() {
            let key = keys::dedup(txn.storage(), at.index);
            txn.put(key, executed.encode_to_vec());
            self.dedup.record(at.index, &executed);
        }
        self.dedup.limit(&mut forgotten);
        forgotten.remove(txn);
        Ok(())
    }

    /// Takes ownership of the vnodes of a move.
    pub(super) fn take(
        &mut self,
        txn: &mut Txn,
        number: u64,
        revision: u64,
    ) -> Result<WriteVerdict, Error> {
        if number <= self.arrivals.taken {
            return Ok(WriteVerdict::Stepped);
        }
        let mut arrivals = self.arrivals.arrivals.iter();
        let complete = arrivals.position(|known| known.number == number && known.is_complete);
        let Some(place) = complete else {
            return Ok(WriteVerdict::Refused(WriteRejection::Aborted));
        };
        if revision <= self.highest {
            return Ok(WriteVerdict::Refused(WriteRejection::Overtaken));
        }
        let arrival = self.arrivals.arrivals.remove(place);
        let vnodes = VnodeRanges::from_packed(&arrival.vnodes).unwrap_or_default();
        self.assert_not_served(&vnodes, "Take");
        self.arrivals.taken = number;
        self.store_arrivals(txn);
        self.vnodes.set(&vnodes, OWNED, number);
        self.rescoped = true;
        if !planted::is(planted::TAKE_WITHOUT_NEW_REVISION) {
            self.highest = revision;
        }
        self.raise_compacted(arrival.compacted, arrival.history_floor);
        // Pinned readers and watches may continue below the compacted revision, as far as the copy is complete.
        let omitted = arrival.omitted_through.unwrap_or(u64::MAX);
        let complete_from = self.compacted.min(omitted.saturating_add(1));
        changes::import_removed(txn, self.published.removal_gate(), complete_from)?;
        // The in-memory change feed lacks the changes of the new vnodes.
        self.resets_feed = !planted::is(planted::RING_KEPT_AT_TAKE);
        let mut changes = LeaseChanges::default();
        for vnode in vnodes.homes().iter() {
            let range = keys::vnode_range(txn.storage(), keys::state_kind::LEASE, vnode.0);
            for (key, stored) in some(txn, &range, usize::MAX)? {
                let id = keys::parse_lease(txn.storage(), &key);
                let (_, id) = id.ok_or_else(|| corrupt("the key of a lease"))?;
                let lease = Lease::decode(stored).map_err(|_| corrupt("a lease"))?;
                self.published.leases().set(id, Some(lease));
                // The lease is homed here from this point. Drop its OPEN record, which would otherwise allow attaches
                // after the lease ends.
                changes.open.insert(id, None);
            }
        }
        if let Some(routing) = self.routing.clone() {
            self.effects(txn).install_leases(&routing, changes);
        }
        Ok(WriteVerdict::Stepped)
    }

    /// Freezes vnodes. Prepared transactions on them run to completion, and the step returns `More` until then.
    pub(super) fn freeze(&mut self, freeze: &Freeze) -> MoveStep {
        match VnodeRanges::from_packed(&freeze.vnodes) {
            Ok(vnodes) => self.stop_serving(&vnodes, FROZEN, freeze.r#move),
            Err(_) => MoveStep::Refused,
        }
    }

    /// Stops serving vnodes by putting them into `state`, for a move or a change of the routing rules.
    pub(super) fn stop_serving(
        &mut self,
        vnodes: &VnodeRanges,
        state: u32,
        number: u64,
    ) -> MoveStep {
        let Some(routing) = &self.routing else {
            return MoveStep::Refused;
        };
        let is_still = self.vnodes.are(vnodes, state, number);
        if !is_still && !vnodes.is_subset(self.vnodes.owned()) {
            return MoveStep::Refused;
        }
        let moving = MovingKeys { vnodes, routing };
        let touches = |attempt: &PreparedTxn| moving.are_held_by(attempt);
        let is_hasty = planted::is(planted::RANGE_FROZEN_UNDER_TXN) && vnodes.homes().is_empty();
        let is_busy = self.attempts.undecided().any(touches) && !is_hasty;
        if !is_still {
            self.vnodes.set(vnodes, state, number);
            self.rescoped = true;
        }
        match is_busy {
            true => MoveStep::More,
            false => MoveStep::Done,
        }
    }

    /// Unfreezes the vnodes of a move.
    pub(super) fn thaw(&mut self, number: u64) -> MoveStep {
        let frozen = self.vnodes.frozen().remove(&number).unwrap_or_default();
        self.vnodes.set(&frozen, OWNED, number);
        self.rescoped = true;
        MoveStep::Done
    }

    /// Deletes the next records of a move, whether outgoing or incoming. The first entry evicts all its leases from memory.
    pub(super) fn purge(&mut self, txn: &mut Txn, purge: &Purge) -> Result<MoveStep, Error> {
        let vnodes = self.vnodes.of_move(purge.r#move);
        if !self.vnodes.are(&vnodes, LEFT, purge.r#move)
            && let Some(routing) = &self.routing
        {
            let has_left = |id: u64| vnodes.has_leases(routing.ring.lease_vnode(id));
            self.published.leases().evict(has_left);
        }
        self.drop_moved_vnodes(txn, purge.r#move, Some(purge.records_max))
    }

    /// Gives up the vnodes of a move, and clears them up to the limit of one entry.
    pub(super) fn drop_moved_vnodes(
        &mut self,
        txn: &mut Txn,
        number: u64,
        records_max: Option<u32>,
    ) -> Result<MoveStep, Error> {
        let vnodes = self.vnodes.of_move(number);
        self.assert_not_served(&vnodes, "Purge");
        let is_first = !self.vnodes.are(&vnodes, LEFT, number);
        // A new scope discards the caches of readers, so only the first entry of the deletion publishes one.
        self.rescoped |= is_first || self.arrivals.arrivals.iter().any(|it| it.number == number);
        self.arrivals
            .arrivals
            .retain(|arrival| arrival.number != number);
        self.arrivals.left = self.arrivals.left.max(number);
        self.store_arrivals(txn);
        self.vnodes.set(&vnodes, LEFT, number);
        Ok(match self.clear(txn, &vnodes, records_max)? {
            true => MoveStep::Done,
            false => MoveStep::More,
        })
    }

    /// Removes the contents of vnodes, up to the limit of one entry, and returns whether they are empty. History stays
    /// until compaction: it is valid wherever the vnodes are, and each replica removes it independently.
    pub(super) fn clear(
        &mut self,
        txn: &mut Txn,
        vnodes: &VnodeRanges,
        records_max: Option<u32>,
    ) -> Result<bool, Error> {
        let Some(routing) = self.routing.clone() else {
            return Ok(true);
        };
        let storage = txn.storage();
        let mut room = match records_max {
            Some(max) => (max as usize).clamp(1, CLEARED_MAX),
            None if vnodes.homes().is_empty() => RANGE_CLEARED_MAX,
            None => CLEARED_MAX,
        };
        // The order is part of the replicated behavior: each vnode loses its keys and then its leases.
        for vnode in vnodes.vnodes().iter() {
            for (start, end) in vnodes.ranges(vnode) {
                room -= self.clear_keys(txn, vnodes, (vnode, start, end), room)?;
            }
            let range = keys::vnode_range(storage, keys::state_kind::LEASE, vnode.0);
            let found = some(txn, &range, if vnodes.has_leases(vnode) { room } else { 0 })?;
            room -= found.len();
            let mut gone = LeaseChanges::default();
            for (key, stored) in found {
                let id = keys::parse_lease(storage, &key);
                let (_, id) = id.ok_or_else(|| corrupt("the key of a lease"))?;
                // A lease that this group does not own may not be in memory.
                let lease = Lease::decode(stored).map_err(|_| corrupt("a lease"))?;
                self.published.leases().set(id, Some(lease));
                gone.home.insert(id, None);
            }
            self.effects(txn).install_leases(&routing, gone);
            if room == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes up to `max` keys from one range of `all`, and returns their number.
    fn clear_keys(
        &mut self,
        txn: &mut Txn,
        all: &VnodeRanges,
        (vnode, start, end): (Vnode, &[u8], &[u8]),
        max: usize,
    ) -> Result<usize, Error> {
        let storage = txn.storage();
        let mut range = keys::current_between(storage, vnode.0, start, end);
        if let Some((_, from)) = self.cleared.as_ref().filter(|(of, _)| of == all) {
            range.start = range.start.max(from.clone());
        }
        if !self.vnodes.has_keys(vnode) || range.is_empty() {
            return Ok(0);
        }
        let found = some(txn, &range, max)?;
        let mut effects = self.effects(txn);
        for (at, stored) in &found {
            let key = keys::parse_current(storage, at);
            let (_, key) = key.ok_or_else(|| corrupt("the key of a record"))?;
            effects.purge((vnode, key, at.clone()), stored.clone())?;
        }
        if let Some((at, _)) = found.last() {
            self.cleared = Some((all.clone(), at.clone()));
        }
        Ok(found.len())
    }
}

/// Returns the highest revision of a change that the sender has omitted or that the import of this part discards, or
/// `None` if the sender reports no omissions.
fn omitted_through(content: &Content, compacted: u64) -> Option<u64> {
    let by_sender = content.omitted_through?;
    let past = content.past.iter().map(|it| it.until);
    let revisions = past.chain(content.changes.iter().map(|it| it.revision));
    let discarded = revisions.filter(|revision| *revision < compacted);
    Some(discarded.fold(by_sender, u64::max))
}

fn arrivals(reader: &dyn Reader, storage: keys::StorageId) -> Result<ArrivalsRecord, Error> {
    let stored = reader.get(Space::State, &keys::meta(storage, META_ARRIVALS))?;
    let record = ArrivalsRecord::decode(stored.unwrap_or_default());
    record.map_err(|_| corrupt("the arrivals record"))
}

/// Returns the last move in which the group lost vnodes in the state that a reader sees, or 0 if none.
pub fn last_left(reader: &dyn Reader, storage: keys::StorageId) -> Result<u64, Error> {
    arrivals(reader, storage).map(|record| record.left)
}

/// Returns the checkpoint of the copy that an Adopt has started or kept, or `None` if its sender has been replaced.
pub fn copy_checkpoint(
    reader: &dyn Reader,
    storage: keys::StorageId,
    adopt: &Adopt,
) -> Result<Option<Bytes>, Error> {
    let mut known = arrivals(reader, storage)?.arrivals.into_iter();
    let own = known.find(|it| (it.number, it.sender) == (adopt.r#move, adopt.sender));
    Ok(own.map(|it| it.checkpoint))
}

/// Returns the first `max` records of a range.
pub(super) fn some(
    txn: &Txn,
    range: &std::ops::Range<Bytes>,
    max: usize,
) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let mut scan = txn.scan(Space::State, &range.start, &range.end, Direction::Forward)?;
    let mut found = Vec::new();
    while found.len() < max
        && let Some(next) = scan.next()?
    {
        found.push(next);
    }
    Ok(found)
}

/// Planted bug: followers skip unknown commands, as a faulty older release would.
pub(super) fn skips_unknown(command: &Command, is_leader: bool) -> bool {
    let is_new = matches!(
        command.command,
        Some(CommandBody::Adopt(_) | CommandBody::Content(_) | CommandBody::Purge(_))
    );
    planted::is(planted::UNKNOWN_ENTRY_SKIPPED) && is_new && !is_leader
}
