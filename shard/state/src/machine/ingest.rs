//! Physical replication from another store: the state machine's steps in follower mode (router/protocols/follower-mode.md).
//!
//! ```text
//!   Begin ─▶ Clear… ─▶ Load… ─▶ complete ──frontier──▶ the copy is visible
//!        ╰─▶ Stage… ───────────────────────frontier──▶ the changes are applied ─▶ … ─▶ End
//! ```
//!
//! A batch of the source's changes commits like a cross-group transaction. Stage is its Prepare, and locks its keys. The
//! catalog's frontier is the decision, which each later step reports. A copy locks all keys.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::IngestStep;
use caucus_api::shard::{CopiedKeys, CopiedRequests, Ingest, LeaseUpdates, StagedChanges, TxnDone};
use caucus_engine::{Direction, Error, Reader, Space, keys};
use caucus_planted as planted;
use caucus_raft::{StateView, Txn};
use caucus_ring::Vnode;
use prost::Message;

use super::moves::MoveStep;
use super::{GroupState, REPLACED_MAX};
use crate::changes;
use crate::leases::LeaseChanges;
use crate::record::{META_INGEST, META_STAGED, corrupt};
use crate::scope::Routing;
use crate::txn::{COPY_LOCK, ReadBlocker, ReadWriteSet};
use crate::values;

/// The progress of the drivers in one group.
#[derive(Clone, Copy, PartialEq, Message)]
struct IngestRecord {
    #[prost(uint64, tag = "1")]
    driver: u64,
    /// The number of the driver's last step.
    #[prost(uint64, tag = "2")]
    number: u64,
    /// Set from Begin to End.
    #[prost(bool, tag = "3")]
    is_following: bool,
    /// The highest frontier that a driver has reported.
    #[prost(uint64, tag = "4")]
    frontier: u64,
    /// The revision of the copy in progress, or 0.
    #[prost(uint64, tag = "5")]
    copy: u64,
    #[prost(bool, tag = "6")]
    is_cleared: bool,
    #[prost(bool, tag = "7")]
    is_copy_complete: bool,
}

/// The part of a group's state that only the steps of this module change.
#[derive(Default)]
pub(super) struct IngestState {
    record: IngestRecord,
    staged: Option<StagedChanges>,
    /// The lock of the copy or of the staged changes.
    pub(super) lock: Option<ReadBlocker>,
    /// Whether the current round has applied a step.
    pub(super) has_changed: bool,
}

impl IngestState {
    pub(super) fn last_step(&self) -> (u64, u64) {
        (self.record.driver, self.record.number)
    }

    pub(super) fn is_following(&self) -> bool {
        self.record.is_following
    }
}

impl GroupState {
    pub(super) fn load_ingest(&mut self, state: &StateView) -> Result<(), Error> {
        let record = state.get(&keys::meta(state.storage(), META_INGEST))?;
        let record = IngestRecord::decode(record.unwrap_or_default());
        let staged = state.get(&keys::meta(state.storage(), META_STAGED))?;
        let staged = staged.map(StagedChanges::decode).transpose();
        self.ingest = IngestState {
            record: record.map_err(|_| corrupt("the ingest record"))?,
            staged: staged.map_err(|_| corrupt("the staged changes"))?,
            lock: None,
            has_changed: true,
        };
        let gate = self.published.removal_gate();
        gate.set_copying(self.ingest.record.copy > 0);
        Ok(())
    }

    /// Derives the lock from the applied steps, and tells the removal of history whether the group copies.
    pub(super) fn update_ingest_lock(&mut self) {
        let state = &mut self.ingest;
        if !std::mem::take(&mut state.has_changed) {
            return;
        }
        let mut keys = ReadWriteSet::default();
        let id = if state.record.copy > 0 {
            // No key is empty, and the readiness probe reads the range below the first possible one.
            keys.range(&Bytes::from_static(b"\0"), &Bytes::new(), true);
            Some(COPY_LOCK)
        } else {
            let changes = state.staged.iter().flat_map(|staged| &staged.changes);
            changes.for_each(|change| keys.key(&change.key, true));
            state.staged.as_ref().map(|it| COPY_LOCK | it.through)
        };
        // A copy may be made at the frontier itself, so its lock covers all revisions.
        let floor = match state.record.copy {
            0 => state.record.frontier,
            _ => 0,
        };
        let (old, set) = (state.lock.as_ref().map(|it| it.holder), Arc::new(keys));
        state.lock = id.map(|holder| ReadBlocker { holder, floor, set });
        // Only a copy waits for a step of removal.
        if id == Some(COPY_LOCK) || old == Some(COPY_LOCK) {
            let gate = self.published.removal_gate();
            gate.set_copying(state.record.copy > 0);
        }
    }

    /// Applies one step of a driver, unless a later step or a later driver has come first.
    pub(super) fn ingest(&mut self, txn: &mut Txn, ingest: Ingest) -> Result<MoveStep, Error> {
        let Some(routing) = self.routing.clone() else {
            return Ok(MoveStep::Refused);
        };
        let (known, step) = (self.ingest.record, &ingest.step);
        let takes_over = matches!(step, Some(IngestStep::Begin(_) | IngestStep::End(_)));
        let is_current = ingest.driver == known.driver && known.is_following;
        let order = (ingest.driver, ingest.number).cmp(&(known.driver, known.number));
        if order.is_lt() || !(takes_over || is_current) {
            return Ok(MoveStep::Refused);
        }
        let is_clear = matches!(step, Some(IngestStep::Clear(_)));
        let is_begin = matches!(step, Some(IngestStep::Begin(_)));
        if order.is_gt() {
            self.apply_ingest(txn, &routing, ingest)?;
            self.ingest.has_changed = true;
            let record = self.ingest.record.encode_to_vec();
            txn.put(keys::meta(txn.storage(), META_INGEST), record);
        }
        // A prepared transaction of the cluster's own clients may still commit below the frontier.
        let is_pending = is_begin && self.attempts.undecided().next().is_some()
            || is_clear && !self.ingest.record.is_cleared;
        Ok(match is_pending {
            true => MoveStep::More,
            false => MoveStep::Done,
        })
    }

    fn apply_ingest(
        &mut self,
        txn: &mut Txn,
        routing: &Routing,
        ingest: Ingest,
    ) -> Result<(), Error> {
        let record = &mut self.ingest.record;
        caucus_sync::invariant!(
            (ingest.driver, ingest.number) > (record.driver, record.number),
            "the steps of the drivers must apply once and in order (router/protocols/follower-mode.md)"
        );
        (record.driver, record.number) = (ingest.driver, ingest.number);
        record.frontier = record.frontier.max(ingest.frontier);
        self.commit_decided(txn, routing, ingest.frontier)?;
        match ingest.step {
            None => {}
            Some(IngestStep::Begin(_)) => self.begin_following(txn, routing),
            Some(IngestStep::Stage(changes)) => self.stage(txn, changes),
            Some(IngestStep::Clear(revision)) => self.clear_for_copy(txn, revision)?,
            Some(IngestStep::Load(keys)) => self.load_copied(txn, routing, &keys)?,
            Some(IngestStep::Leases(updates)) => self.update_leases(txn, routing, updates),
            Some(IngestStep::Requests(copied)) => self.copy_requests(txn, &copied)?,
            Some(IngestStep::End(_)) => self.ingest.record.is_following = false,
        }
        if planted::is(planted::STAGED_CHANGES_VISIBLE) && self.ingest.staged.is_some() {
            self.commit_decided(txn, routing, u64::MAX)?;
        }
        Ok(())
    }

    /// Makes the copy or the staged changes visible if the frontier covers them.
    fn commit_decided(
        &mut self,
        txn: &mut Txn,
        routing: &Routing,
        frontier: u64,
    ) -> Result<(), Error> {
        let record = &mut self.ingest.record;
        if record.is_copy_complete && record.copy <= frontier {
            let revision = std::mem::take(&mut record.copy);
            record.is_copy_complete = false;
            self.highest = self.highest.max(revision);
            self.discard_history(txn, revision)?;
            // The copy has passed through neither the read cache nor the change feed.
            (self.rescoped, self.resets_feed) = (true, true);
        }
        let Some(staged) = self.ingest.staged.take_if(|it| it.through <= frontier) else {
            return Ok(());
        };
        caucus_sync::invariant!(
            planted::any() || staged.through <= self.ingest.record.frontier,
            "a staged batch must commit only when the frontier covers it (router/protocols/follower-mode.md)"
        );
        txn.delete(keys::meta(txn.storage(), META_STAGED));
        let (view, changed_before) = (self.published.clone(), self.changes.len());
        let mut mutes_feed = false;
        self.replaced = 0;
        for change in &staged.changes {
            // Watchers read such a batch from the history, so that its commit loads no further replaced values.
            if self.replaced > REPLACED_MAX && view.is_watched() {
                view.set_watched(false);
                mutes_feed = true;
            }
            let key = (routing.vnode(&change.key), &change.key);
            let place = (change.revision, change.event_order);
            self.effects(txn)
                .replace(key, change.record.as_ref(), place)?;
        }
        if mutes_feed {
            view.set_watched(true);
        }
        let first = staged.changes.first().map_or(0, |change| change.revision);
        let last = staged.changes.last().map_or(0, |change| change.revision);
        self.highest = self.highest.max(last);
        let applied = &self.changes[changed_before..];
        changes::index(
            txn,
            first..last.saturating_add(1),
            applied,
            Vec::new(),
            false,
        )
    }

    fn begin_following(&mut self, txn: &mut Txn, routing: &Routing) {
        if self.ingest.staged.take().is_some() {
            txn.delete(keys::meta(txn.storage(), META_STAGED));
        }
        let record = &mut self.ingest.record;
        // An undecided copy keeps its lock until the next one replaces it.
        (record.is_following, record.is_copy_complete) = (true, false);
        record.is_cleared = false;
        // The leases will change without this group's OPEN records.
        let mut changes = LeaseChanges::default();
        let opened = self.published.leases().all_opened();
        changes.open.extend(opened.into_iter().map(|id| (id, None)));
        self.effects(txn).install_leases(routing, changes);
    }

    fn stage(&mut self, txn: &mut Txn, part: StagedChanges) {
        let staged = self.ingest.staged.get_or_insert_default();
        staged.through = part.through;
        staged.changes.extend(part.changes);
        let key = keys::meta(txn.storage(), META_STAGED);
        txn.put(key, staged.encode_to_vec());
    }

    fn clear_for_copy(&mut self, txn: &mut Txn, revision: u64) -> Result<(), Error> {
        caucus_sync::invariant!(
            self.ingest.record.is_following,
            "a copy must delete keys only between Begin and End (router/protocols/follower-mode.md)"
        );
        self.ingest.record.copy = revision;
        // A compacted revision counts as granted, so it must not pass the frontier.
        self.discard_history(txn, self.ingest.record.frontier)?;
        // The removal of history must stop before this entry reaches the engine.
        self.ingest.has_changed = true;
        self.update_ingest_lock();
        let owned = self.vnodes.owned().clone();
        self.ingest.record.is_cleared = self.clear(txn, &owned, None)?;
        Ok(())
    }

    /// Makes the history unreadable up to a revision, including the changes of that revision itself.
    fn discard_history(&mut self, txn: &mut Txn, revision: u64) -> Result<(), Error> {
        self.raise_compacted(revision, revision);
        self.is_urgent = true;
        changes::import_removed(
            txn,
            self.published.removal_gate(),
            revision.saturating_add(1),
        )
    }

    fn load_copied(
        &mut self,
        txn: &mut Txn,
        routing: &Routing,
        copied: &CopiedKeys,
    ) -> Result<(), Error> {
        self.cleared = None;
        self.ingest.record.is_copy_complete = copied.complete;
        for item in &copied.items {
            let (vnode, key) = (routing.vnode(&item.key), &item.key);
            if self.highest > 0 {
                let revision = values::summary(&item.record)?.mod_revision;
                drop_replaced_twin(txn, (vnode, key), revision)?;
            }
            self.effects(txn)
                .import(vnode, key, &item.record, &item.packed_value)?;
        }
        Ok(())
    }

    fn copy_requests(&mut self, txn: &mut Txn, copied: &CopiedRequests) -> Result<(), Error> {
        if copied.replaces {
            self.idempotent.clear(txn)?;
        }
        self.idempotent.advance(copied.time_ms);
        for request in &copied.requests {
            // A retry would report unreadable results as a corruption of this replica.
            if TxnDone::decode(request.results.clone()).is_ok() {
                self.idempotent.import(txn, request, true)?;
            }
        }
        self.idempotent.close_chunk(txn);
        Ok(())
    }

    fn update_leases(&mut self, txn: &mut Txn, routing: &Routing, updates: LeaseUpdates) {
        let mut changes = LeaseChanges::default();
        let leases = updates.leases.into_iter();
        changes.home.extend(leases.map(|it| (it.id, it.lease)));
        self.effects(txn).install_leases(routing, changes);
    }
}

/// Deletes the history record that stands for the same version as a copied record. It exists if this cluster has replaced
/// the version and the source has not, and its compaction would delete the separately stored value that the two share.
///
/// Replicas may differ in this deletion: the record is unreadable and unhashed, and each replica compacts on its own.
fn drop_replaced_twin(
    txn: &mut Txn,
    (vnode, key): (Vnode, &[u8]),
    mod_revision: u64,
) -> Result<(), Error> {
    let start = keys::history(txn.storage(), vnode.0, key, mod_revision.saturating_add(1));
    let end = keys::history_range(txn.storage(), vnode.0, key).end;
    // After an earlier copy, the versions in the history need not be in order.
    let (mut scan, mut twins) = (
        txn.scan(Space::State, &start, &end, Direction::Forward)?,
        Vec::new(),
    );
    while let Some((at, stored)) = scan.next()? {
        if values::summary(&stored)?.mod_revision == mod_revision {
            twins.push(at);
        }
    }
    drop(scan);
    for at in twins {
        txn.delete(at);
    }
    Ok(())
}
